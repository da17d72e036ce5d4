//! The events of a consumer: its deliveries and, in an exclusive group, the partitions that it gains and loses.

use mortarmq_types::Partition;

use crate::delivery::Delivery;
use crate::settle::Home;

/// An event of a consumer, returned by [`Consumer::next_event`](crate::Consumer::next_event).
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A message.
    Delivery(Delivery),
    /// The consumer now owns a partition. This precedes the partition's deliveries.
    Assigned(Ownership),
    /// The consumer must stop using a partition. No delivery of it follows unless it is assigned again.
    Revoked(Revocation),
}

/// A consumer's ownership of one partition of an exclusive group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ownership {
    /// The partition.
    pub partition: Partition,
    /// Identifies the ownership. Each later owner of the partition has a higher epoch, so it can fence writes to another system.
    /// If a partition is assigned again with the same epoch after a reconnect, it has had no other owner.
    /// A group that is deleted and created again starts at 1.
    pub epoch: u64,
}

/// The end of an ownership.
///
/// The partition moves to its next owner once this value is dropped and the partition's deliveries are settled, or at the latest
/// after the group's `session_ms`. Keep it while you save the partition's state.
#[derive(Debug)]
pub struct Revocation {
    /// The ownership that ends.
    pub ownership: Ownership,
    /// Whether it ends because the consumer has lost its connection or session. The broker then does not wait for this value.
    pub is_lost: bool,
    pub(crate) home: Home,
}

impl Drop for Revocation {
    fn drop(&mut self) {
        if let Some(shared) = self.home.shared.upgrade().filter(|_| !self.is_lost) {
            shared.with(|engine| engine.let_go(self.home.subscription, self.ownership));
        }
    }
}
