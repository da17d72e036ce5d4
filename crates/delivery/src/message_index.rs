//! The metadata and schedule of a partition, as delivery reads them.

use std::ops::Range;

use mortarmq_types::{KeyHash, Seq, TopicTime};

use crate::entry::has_expired;

/// The metadata that delivery needs of a message: 24 bytes, never its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageMeta {
    /// The hash of the message's key, [`KeyHash::NONE`] without one.
    pub key_hash: KeyHash,
    /// Key, headers and value, in bytes.
    pub size_bytes: u32,
    /// When the message's TTL ends, in milliseconds of cluster time; 0 for never.
    pub expires_at_ms: u64,
}

impl MessageMeta {
    /// Whether the message's TTL has ended.
    #[must_use]
    pub const fn has_expired(&self, now: TopicTime) -> bool {
        has_expired(self.expires_at_ms, now)
    }
}

/// Whether a message with a key takes part in superseding, as its producer has stated. The discriminant is stored in snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Uniqueness {
    /// The group's `keep_latest` decides.
    #[default]
    Unstated = 0,
    /// The message neither supersedes another nor is superseded.
    Distinct = 1,
    /// The message supersedes the earlier unique ones of its key. While it is leased, its key gets no further lease.
    Unique = 2,
}

/// A position in a partition's schedule. Messages become due in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DuePosition {
    /// When the message becomes due.
    pub due: TopicTime,
    pub seq: Seq,
}

/// A delayed message in its partition's schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delayed {
    /// The message's due time and sequence.
    pub at: DuePosition,
    /// The message's metadata.
    pub fact: MessageMeta,
}

/// A partition as a group queries it: its schedule, and the metadata of messages that were never offered (the newest ones, or a
/// range that came with the command).
///
/// The schedule holds every delayed message until it has fallen due for every group. Unless an implementation says
/// otherwise, nothing is delayed.
pub trait MessageIndex {
    /// The metadata of a message, or `None` if it is not available. A lease call stops there.
    fn fact(&self, seq: Seq) -> Option<MessageMeta>;

    /// The due time of a message, or `None` if it is not in the schedule.
    fn due_of(&self, seq: Seq) -> Option<TopicTime> {
        let _ = seq;
        None
    }

    /// The metadata of a message, or `None` if it is not in the schedule.
    fn scheduled_fact(&self, seq: Seq) -> Option<MessageMeta> {
        let before = DuePosition { due: self.due_of(seq)?, seq: Seq::new(seq.get() - 1) };
        self.next_delayed(before).map(|delayed| delayed.fact)
    }

    /// The first message of the schedule after a position.
    fn next_delayed(&self, after: DuePosition) -> Option<Delayed> {
        let _ = after;
        None
    }

    /// The scheduled message with the lowest sequence in the range.
    fn first_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        let _ = among;
        None
    }

    /// The scheduled message with the highest sequence in the range.
    fn last_delayed(&self, among: Range<Seq>) -> Option<DuePosition> {
        let _ = among;
        None
    }

    /// Whether a message with a key came from another queue, and may thus be older than those before it.
    fn has_returned(&self, seq: Seq) -> bool {
        let _ = seq;
        false
    }

    /// The uniqueness of a message with a key.
    fn uniqueness(&self, seq: Seq) -> Uniqueness {
        let _ = seq;
        Uniqueness::Unstated
    }

    /// Whether messages with one key hash count as having one key. Otherwise they wait for a [`Comparison`](crate::Comparison).
    fn trusts_hashes(&self) -> bool {
        true
    }
}
