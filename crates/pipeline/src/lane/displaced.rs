//! Takes the requests and subscriptions out of a lane whose stream has broken, because they may belong to another shard by now.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use mortarmq_calls::{Request, Unsent};
use mortarmq_types::TopicIncarnation;

use super::subscription::Subscription;
use super::{Lane, Pending, Pull, releases};

/// A subscription that is in no lane.
#[derive(Debug)]
pub(crate) struct Displaced {
    subscription: Subscription,
    /// The pull that the subscription's resume ends, if any.
    pulls: Option<VecDeque<Pull>>,
    /// The pipeline's own requests for the subscription, such as releases.
    queued: Vec<Pending>,
}

impl Displaced {
    pub(crate) const fn topic(&self) -> TopicIncarnation {
        self.subscription.topic()
    }

    pub(crate) const fn has_pull(&self) -> bool {
        self.pulls.is_some()
    }

    /// Queues the release of deliveries that the adapter did not write, until the subscription is in a lane again.
    pub(crate) fn release(&mut self, id: u16, unsent: &[Unsent]) {
        self.queued.extend(releases(id, unsent));
    }
}

impl Lane {
    /// Moves the lane's subscriptions to `displaced`, and returns the client's unanswered requests in order.
    pub(crate) fn evacuate(&mut self, displaced: &mut BTreeMap<u16, Displaced>) -> Vec<Request> {
        for (id, subscription) in take(&mut self.subscriptions) {
            displaced.insert(id, Displaced { subscription, pulls: self.pulls.remove(&id), queued: Vec::new() });
        }

        let mut requests = Vec::new();
        for pending in take(&mut self.queued) {
            if !pending.is_internal {
                requests.push(pending.request);
            } else if let Some(owner) = pending.request.subscription().and_then(|id| displaced.get_mut(&id)) {
                owner.queued.push(pending);
            }
        }
        requests
    }

    /// Resumes a displaced subscription in this lane.
    pub(crate) fn adopt(&mut self, id: u16, displaced: Displaced) {
        self.subscriptions.insert(id, displaced.subscription);
        self.pulls.extend(displaced.pulls.map(|pulls| (id, pulls)));
        self.queued.extend(displaced.queued);
        self.send_resumes(vec![id]);
    }
}
