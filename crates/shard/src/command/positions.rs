//! The commands that move a position in a partition: where a group reads, and where the retained messages start.

use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::field::{Truncated, fields, variants};

/// The position that a seek moves a group to.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum SeekTarget {
    /// The earliest retained message, in all partitions.
    Earliest,
    /// Just after the last message, in all partitions.
    Latest,
    /// These sequences. Unlisted partitions keep their position.
    At(Vec<(Partition, Seq)>),
}

variants!(SeekTarget { 0 => Earliest, 1 => Latest, 2 => At(positions as Truncated) });

/// Removes the oldest messages of a partition, as far as the topic's settings allow when the command is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The upper bound of the trim: this message and all later ones are kept.
    pub below: Seq,
}

fields!(Trim { topic, partition, below });
