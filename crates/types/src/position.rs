//! Ordered positions: sequences, commit indexes, epochs and delivery ids.

use crate::numbers::{number, step};

number! {
    /// A message's sequence number in its partition, starting at 1. 0 means "none".
    Seq(u64)
}
step!(Seq(u64));

impl Seq {
    /// The sequence number of a partition's first message.
    pub const FIRST: Self = Self::new(1);
}

number! {
    /// The index of a command applied to a shard. Indexes are consecutive and unique.
    ///
    /// Responses include the index of the state they are based on; 0 means that no state was read.
    CommitIndex(u64)
}
step!(CommitIndex(u64));

number! {
    /// The leader epoch (the Raft term), called `leader_epoch` on the wire. It never decreases (P10).
    Epoch(u64)
}

number! {
    /// The ID of one delivery. IDs increase within a shard and are never reused (P10). 0 means "none".
    DeliveryId(u64)
}
step!(DeliveryId(u64));

number! {
    /// The attempt number of a message in a consumer group, starting at 1. Releases do not count.
    Attempt(u32)
}
step!(Attempt(u32));

impl Attempt {
    /// The first attempt.
    pub const FIRST: Self = Self::new(1);
}

number! {
    /// A producer's sequence number for a publish, starting at 1. 0 means "not idempotent".
    ProducerSeq(u64)
}
step!(ProducerSeq(u64));

/// The log position that a response is based on. Clients and checkers use it to order events without clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize, serde::Serialize)]
pub struct Position {
    /// The leader epoch at the time of the response.
    pub epoch: Epoch,
    /// The index of the last command that the response reflects.
    pub commit_index: CommitIndex,
}
