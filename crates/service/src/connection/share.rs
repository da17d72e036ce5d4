//! One connection's use of the receive budget: when it may read, and how much.
//!
//! # Invariants
//! 1. A connection that holds little is read whatever the budget, so acks and heartbeats always arrive.
//! 2. A frame that has memory never waits for more, so connections cannot wait for each other.

use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;

use super::receive_budget::{Account, Claim, ReceiveBudget, Ticket};
use crate::limits::Identity;
use crate::queue::Queue;

/// The part of the receive budget that one connection or HTTP request has. Dropping it frees that part.
///
/// In each turn, a connection reports what it [holds](Self::hold) and [expects](Self::expect). It then either
/// [polls](Self::poll_admitted) before it reads, or [stops waiting](Self::stop_waiting).
pub struct Share {
    budget: Arc<ReceiveBudget>,
    account: Account,
    held_bytes: usize,
    /// The least that was held since the current frame began. More than that shows that a frame was completed.
    least_held_bytes: usize,
    /// The size of the incomplete frame or message; 0 if there is none.
    frame_bytes: usize,
    /// The memory that is set aside for that frame.
    reserved_bytes: usize,
    ticket: Option<Ticket>,
}

impl Queue {
    /// Creates an empty share for a client, which is known by its credential's name or else by its address.
    #[must_use]
    pub fn share(&self, protocol: &'static str, name: Option<&str>, address: IpAddr) -> Share {
        Share::new(Arc::clone(&self.receive_budget), Arc::new((protocol, Identity::new(name, address))))
    }

    /// As [`Self::share`], in the budget for open channels.
    #[must_use]
    pub fn channel_share(&self, protocol: &'static str, name: Option<&str>, address: IpAddr) -> Share {
        Share::new(Arc::clone(&self.channel_budget), Arc::new((protocol, Identity::new(name, address))))
    }
}

impl Share {
    /// The memory that each connection has outside the budget.
    pub const FREE_BYTES: usize = 64 << 10;
    /// More than one read can bring of a frame whose size was unknown.
    pub const FRAME_START_BYTES: usize = 512 << 10;
    /// The minimum bytes per second, after a grace period, of a frame that blocks others. The largest then takes about a minute.
    pub const MIN_BYTES_PER_S: u64 = 256 << 10;

    fn new(budget: Arc<ReceiveBudget>, account: Account) -> Self {
        Self { budget, account, held_bytes: 0, least_held_bytes: 0, frame_bytes: 0, reserved_bytes: 0, ticket: None }
    }

    /// Reports the memory of complete requests and their responses, which is freed without further input.
    pub fn hold(&mut self, bytes: usize) {
        let charged = |bytes: usize| bytes.saturating_sub(Self::FREE_BYTES);
        self.budget.replace(&self.account, charged(self.held_bytes), charged(bytes));

        self.held_bytes = bytes;
        self.least_held_bytes = self.least_held_bytes.min(bytes);
    }

    /// Reports the size of the incomplete frame, and how much of it has arrived. A new frame gives up the memory of the last.
    pub fn expect(&mut self, frame_bytes: usize, received_bytes: usize) {
        let is_successor = self.held_bytes > self.least_held_bytes && received_bytes <= Self::FRAME_START_BYTES;

        if frame_bytes != self.frame_bytes || is_successor {
            self.frame_bytes = frame_bytes;
            self.least_held_bytes = self.held_bytes;
            self.shrink_to(0);
        }
    }

    /// Changes the memory of the incomplete input without waiting, or returns `false`.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        if bytes <= self.reserved_bytes {
            self.shrink_to(bytes);
        } else if !self.budget.try_take(&self.account, bytes - self.reserved_bytes) {
            return false;
        }

        self.reserved_bytes = bytes;
        self.frame_bytes = bytes;
        true
    }

    /// Is ready if the connection may read. A connection that waits for its own requests is not woken from here.
    pub fn poll_admitted(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.held_bytes + self.frame_bytes.max(HEADROOM_BYTES) <= Self::FREE_BYTES {
            self.shrink_to(0);
            self.stop_waiting();
            return Poll::Ready(());
        }

        if self.reserved_bytes > 0 {
            // Other AMQP channels can send requests while a message or a transaction stays incomplete.
            let has_read_ahead = self.held_bytes > self.least_held_bytes + Self::FREE_BYTES;
            return if has_read_ahead && self.is_short() { Poll::Pending } else { Poll::Ready(()) };
        }
        if self.frame_bytes <= Self::FREE_BYTES && self.ticket.is_none() && !self.is_short() {
            return Poll::Ready(());
        }

        let is_alone = self.held_bytes + HEADROOM_BYTES <= Self::FREE_BYTES;
        let claim = if is_alone { Claim::Request } else { Claim::ReadAhead };
        let bytes = self.frame_bytes.max(Self::FREE_BYTES);
        ready!(self.budget.poll_take(context, &self.account, (claim, bytes), &mut self.ticket));

        self.reserved_bytes = bytes;
        Poll::Ready(())
    }

    /// Waits for the memory of a request that is not read frame by frame.
    pub async fn reserve(&mut self, bytes: usize) {
        self.expect(bytes, 0);
        poll_fn(|context| self.poll_admitted(context)).await;
    }

    /// Lets others go first, while the connection would not read anyway.
    pub fn stop_waiting(&mut self) {
        self.budget.leave(&self.account, &mut self.ticket);
    }

    /// Frees the whole share.
    pub fn release(&mut self) {
        self.stop_waiting();
        self.hold(0);
        self.expect(0, 0);
        self.shrink_to(0);
    }

    /// The memory that is set aside for the incomplete input.
    #[must_use]
    pub const fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    /// Whether the connection has memory for a large frame that others may be waiting for.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        self.reserved_bytes > Self::FREE_BYTES && (self.is_short() || self.budget.is_nearly_full())
    }

    /// Returns the room that `input` needs for the next read. `frame_bytes` is the size of the frame that it holds in part.
    ///
    /// A read fills all spare capacity, and small requests take up to ten times their size once they are decoded. So while the budget
    /// is short, the buffer gets little room beyond the current frame.
    pub fn prepare_read(&self, input: &mut BytesMut, frame_bytes: usize) -> usize {
        let is_short = self.is_short();
        if !is_short && frame_bytes <= READ_BYTES {
            return READ_BYTES;
        }

        let room_bytes = frame_bytes.saturating_sub(input.len()) + SMALL_READ_BYTES;
        if is_short && input.len() <= READ_BYTES && input.capacity() - input.len() > 2 * room_bytes {
            *input = BytesMut::from(&input[..]);
        }
        room_bytes
    }

    /// Frees the part of `input` that decoded frames have left, if the budget is short.
    pub fn trim(&self, input: &mut BytesMut) {
        if self.is_short() {
            *input = BytesMut::from(&input[..]);
        }
    }

    fn is_short(&self) -> bool {
        self.budget.is_short(&self.account)
    }

    fn shrink_to(&mut self, bytes: usize) {
        self.budget.replace(&self.account, self.reserved_bytes, bytes);
        self.reserved_bytes = bytes;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.release();
    }
}

/// The size of one read, unless a frame is larger: enough for many small publishes, but cheap for an idle connection.
const READ_BYTES: usize = 64 << 10;
const SMALL_READ_BYTES: usize = 4 << 10;
/// The memory that the requests of a small read may take.
const HEADROOM_BYTES: usize = 8 * SMALL_READ_BYTES;

#[cfg(test)]
mod tests {
    use std::task::Waker;
    use std::time::Duration;

    use super::*;

    const MIB: usize = 1 << 20;

    fn budget() -> Arc<ReceiveBudget> {
        Arc::new(ReceiveBudget::new(32 << 20))
    }

    fn share(budget: &Arc<ReceiveBudget>, name: &str) -> Share {
        Share::new(Arc::clone(budget), Arc::new(("test", Identity::new(Some(name), [127, 0, 0, 1].into()))))
    }

    fn may_read(share: &mut Share, frame_bytes: usize) -> bool {
        share.expect(frame_bytes, 0);
        share.poll_admitted(&Context::from_waker(Waker::noop())).is_ready()
    }

    /// Connections that have each received messages until they had to wait, and got no replies.
    fn blocked(budget: &Arc<ReceiveBudget>, name: &str, message_bytes: usize) -> Vec<Share> {
        let mut shares: Vec<_> = (0..100).map(|_| share(budget, name)).collect();
        for share in &mut shares {
            while may_read(share, message_bytes) {
                share.hold(share.held_bytes + message_bytes);
            }
        }
        shares
    }

    #[test]
    fn rule_9_waiting_publishers_stop_nobody_else() {
        for (message_bytes, limit_bytes) in [(100, 9 * MIB), (60_000, 9 * MIB), (MIB, 17 * MIB)] {
            let budget = budget();
            let shares = blocked(&budget, "anna", message_bytes);

            let held_bytes: usize = shares.iter().map(|share| share.held_bytes).sum();
            assert!(held_bytes <= limit_bytes + 100 * Share::FREE_BYTES, "{held_bytes} in messages of {message_bytes}");
            assert!(may_read(&mut share(&budget, "anna"), Share::FREE_BYTES), "her own consumers can ack");
            assert!(may_read(&mut share(&budget, "ben"), 15 * MIB));
        }
    }

    #[test]
    fn rule_9_read_ahead_leaves_room_for_large_messages() {
        let budget = budget();
        let _shares = blocked(&budget, "anna", 100);

        let mut other = share(&budget, "anna");
        assert_eq!(other.prepare_read(&mut BytesMut::new(), 0), SMALL_READ_BYTES);
        assert!(may_read(&mut other, 15 * MIB));
    }

    #[test]
    fn rule_9_a_begun_frame_completes() {
        let budget = budget();
        let mut begun = share(&budget, "anna");
        assert!(may_read(&mut begun, 2 * MIB) && !begun.is_contended());

        let _shares = blocked(&budget, "anna", MIB);
        assert!(may_read(&mut begun, 2 * MIB) && begun.is_contended());

        begun.hold(2 * MIB);
        assert!(!may_read(&mut begun, 2 * MIB), "the next frame of that size has no memory");
    }

    #[test]
    fn resize_never_waits() {
        let budget = budget();
        let mut open = share(&budget, "anna");

        for (mib, fits) in [(20, true), (25, false), (24, true), (1, true)] {
            assert_eq!(open.try_resize(mib * MIB), fits, "{mib} MiB");
        }
        assert_eq!(open.reserved_bytes(), MIB);
    }

    #[tokio::test]
    async fn waiters_continue_in_turn() {
        let budget = budget();
        let shares = blocked(&budget, "anna", MIB);

        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..5 {
            let mut waiter = share(&budget, "anna");
            tasks.spawn(async move { waiter.reserve(16 * MIB).await });
        }
        tokio::task::yield_now().await;
        assert!(tasks.try_join_next().is_none());

        drop(shares);
        tokio::time::timeout(Duration::from_secs(20), tasks.join_all()).await.expect("each is woken");
        assert!(share(&budget, "anna").try_resize(24 * MIB), "everything was returned");
    }
}
