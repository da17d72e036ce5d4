//! Commands on single dead letters, and their encoding.
//!
//! Apply never reads a record, so a redrive command carries the envelope fields of its dead letters.

use super::field::{Omitted, Truncated, fields};
use super::{ITEMS_MAX, STEPS_MAX};
use mortarmq_types::{DeliveryId, GroupId, KeyHash, Partition, Seq, TopicIncarnation};

/// Returns dead letters to the groups in which they failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redrive {
    /// The dead-letter topic.
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The dead letters, at most [`STEPS_MAX`]. Each is validated separately.
    pub letters: Vec<DeadLetter>,
}

/// A dead letter and the fields read from its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Its sequence in the dead-letter topic.
    pub seq: Seq,
    /// The group in which the message failed.
    pub group: GroupId,
    /// The message's sequence in the source topic.
    pub origin: Seq,
    /// The delivery that ended in dead-lettering.
    pub delivery: DeliveryId,
    /// The hash of its key.
    pub key_hash: KeyHash,
    /// The size of its key, headers and value in bytes, excluding the envelope.
    pub size_bytes: u32,
    /// The part of that size that is not its body. It must be 0 before apply version 4.
    pub metadata_bytes: u32,
}

/// Drops individual dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropDead {
    /// The dead-letter topic.
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The dead letters, at most [`STEPS_MAX`]. Each is validated separately.
    pub seqs: Vec<Seq>,
}

impl Redrive {
    /// Whether it needs the encoding of apply version 4.
    pub(super) fn is_sized(&self) -> bool {
        self.letters.iter().any(|letter| letter.metadata_bytes > 0)
    }
}

fields!(Redrive { topic, partition, letters as Truncated });
fields!(DeadLetter { seq, group, origin, delivery, key_hash, size_bytes, metadata_bytes as Omitted });
fields!(DropDead { topic, partition, seqs as Truncated });

const _: () = assert!(ITEMS_MAX == STEPS_MAX as usize, "the limit of a list bounds the steps of these commands");
