//! A channel's view of its pipeline.

use std::task::{Poll, ready};

use mortarmq_calls::{Failure, GroupSettles, MemberRequest, SingleSettle};
use mortarmq_service::Pipeline;
use mortarmq_service::pipeline::{Credit, PullTerms};
use mortarmq_shard::NewRoute;

/// The requests that a channel sends to the leader. Each but a pull gets one reply, in order, even if it is refused locally.
pub trait Upstream {
    /// Generates 63 random bits, not all zero.
    ///
    /// # Errors
    /// The source of randomness has failed.
    fn random_id(&mut self) -> Result<u64, Failure>;

    /// Whether a route or a commit may be added. The other requests are bounded by the channel's leases and members.
    fn has_room(&self) -> bool;

    /// Whether routes may go to different shards.
    fn is_sharded(&self) -> bool {
        false
    }

    /// Publishes a message. `Pending` has added nothing, and the channel repeats the call once there is room.
    fn route(&mut self, route: &NewRoute<'_>) -> Poll<()>;

    /// Settles and publishes atomically. The result is that of [`Self::route`].
    fn commit(&mut self, settles: Vec<GroupSettles>, routes: &[NewRoute<'_>]) -> Poll<()>;

    /// Begins, changes or ends a member.
    fn member(&mut self, request: MemberRequest);

    /// Replaces a subscription's window, which has no limit in bytes.
    fn set_credit(&mut self, subscription: u16, messages: u16);

    /// Requests one message, without waiting for a publish.
    fn pull(&mut self, subscription: u16);

    /// Settles up to 1,024 deliveries.
    fn settle(&mut self, subscription: u16, settles: Vec<SingleSettle>);

    /// Renews a session.
    fn heartbeat(&mut self, subscription: u16);

    /// Sends the added requests.
    fn flush(&mut self);
}

impl Upstream for Pipeline {
    fn random_id(&mut self) -> Result<u64, Failure> {
        mortarmq_service::random_id()
    }

    fn has_room(&self) -> bool {
        self.has_room()
    }

    fn is_sharded(&self) -> bool {
        self.is_sharded()
    }

    fn route(&mut self, route: &NewRoute<'_>) -> Poll<()> {
        if let Err(failure) = ready!(self.route(route)) {
            self.refuse(failure);
        }
        Poll::Ready(())
    }

    fn commit(&mut self, settles: Vec<GroupSettles>, routes: &[NewRoute<'_>]) -> Poll<()> {
        if let Err(failure) = ready!(self.commit(settles, routes)) {
            self.refuse(failure);
        }
        Poll::Ready(())
    }

    fn member(&mut self, request: MemberRequest) {
        if let Err(failure) = self.member(request) {
            self.refuse(failure);
        }
    }

    fn set_credit(&mut self, subscription: u16, messages: u16) {
        // The highest value would select the group's setting.
        self.set_credit(subscription, Credit { messages, bytes: u32::MAX - 1 });
    }

    fn pull(&mut self, subscription: u16) {
        self.pull(subscription, PullTerms { max_messages: 1, max_bytes: 0, min_bytes: 0, wait_ms: 0 });
    }

    fn settle(&mut self, subscription: u16, settles: Vec<SingleSettle>) {
        self.settle(subscription, settles);
    }

    fn heartbeat(&mut self, subscription: u16) {
        self.heartbeat(subscription);
    }

    fn flush(&mut self) {
        self.flush();
    }
}
