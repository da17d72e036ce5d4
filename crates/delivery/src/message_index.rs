//! The metadata and schedule of a partition, as delivery reads them.

use std::ops::Range;

use mortarmq_types::{ClusterTime, KeyHash, Seq};

use crate::entry::has_expired;

/// The metadata that delivery needs of a message: 24 bytes, never its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageMeta {
    /// The hash of its key, [`KeyHash::NONE`] without one.
    pub key_hash: KeyHash,
    /// Key, headers and value, in bytes.
    pub size_bytes: u32,
    /// When its TTL ends, in milliseconds of cluster time; 0 for never.
    pub expires_at_ms: u64,
}

impl MessageMeta {
    /// Whether its TTL has ended.
    #[must_use]
    pub const fn has_expired(&self, now: ClusterTime) -> bool {
        has_expired(self.expires_at_ms, now)
    }
}

/// A position in a partition's schedule. Messages become due in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DuePosition {
    /// When the message falls due.
    pub due: ClusterTime,
    /// The message.
    pub seq: Seq,
}

/// A delayed message in its partition's schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delayed {
    /// When it falls due, and which it is.
    pub at: DuePosition,
    /// Its metadata.
    pub fact: MessageMeta,
}

/// A partition as a path queries it: its schedule, and the metadata of messages that were never offered (the newest ones, or a
/// range that came with the command).
///
/// The schedule holds every delayed message until it has fallen due for every path. Unless an implementation says
/// otherwise, nothing is delayed.
pub trait MessageIndex {
    /// The metadata of a message; `None` beyond what is known, where the lease then stops.
    fn fact(&self, seq: Seq) -> Option<MessageMeta>;

    /// When a message in the schedule is due; `None` for every other.
    fn due_of(&self, seq: Seq) -> Option<ClusterTime> {
        let _ = seq;
        None
    }

    /// The first message of the schedule after a position.
    fn next_delayed(&self, after: DuePosition) -> Option<Delayed> {
        let _ = after;
        None
    }

    /// The message of the schedule with the lowest sequence among these.
    fn first_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        let _ = among;
        None
    }

    /// The message of the schedule with the highest sequence among these.
    fn last_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        let _ = among;
        None
    }
}
