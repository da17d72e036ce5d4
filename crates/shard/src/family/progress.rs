//! How much of a family its target has imported. It is replicated, so that any leader can continue the copy.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::LastRows;

/// The state of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Progress {
    /// The number of pieces.
    pub pieces: u64,
    /// The size of their chunks, rows and drafts.
    pub copied_bytes: u64,
    /// The size of their parts of the image.
    pub image_bytes: u64,
    /// The partitions that have had a chunk.
    pub cursors: BTreeMap<(TopicIncarnation, Partition), Cursor>,
    /// This follows from the target's copy, so only its reports have it.
    #[serde(default, skip_serializing_if = "Arrived::is_nothing")]
    pub arrived: Box<Arrived>,
}

/// The state that a target has, besides the files. Before apply version 4, it is not reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Arrived {
    pub last_rows: LastRows,
    /// The id of its [draft](super::Draft); 0 for none.
    pub draft_id: u64,
    /// The bytes that it has of that draft.
    pub draft_bytes: u64,
    /// Whether the draft is whole, but not yet decoded.
    pub is_decoding_draft: bool,
    /// Whether the image is whole.
    pub has_image: bool,
}

/// The next entries that a partition needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Cursor {
    /// The next message.
    pub seq: Seq,
    /// The next event.
    pub ledger: LedgerOffset,
}

/// A position in the source's ledger of one partition. Replicas write identical files, so it holds on all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct LedgerOffset {
    /// The number of the file.
    pub file: u64,
    /// The offset in it.
    pub offset: u64,
}

impl Arrived {
    pub(crate) fn is_nothing(&self) -> bool {
        *self == Self::default()
    }
}

impl Progress {
    /// The cursor of any partition.
    #[must_use]
    pub fn cursor(&self, key: (TopicIncarnation, Partition)) -> Cursor {
        self.cursors.get(&key).copied().unwrap_or(Cursor { seq: Seq::FIRST, ledger: LedgerOffset::default() })
    }

    /// Whether the copy of a topic has begun.
    #[must_use]
    pub fn has_topic(&self, topic: TopicIncarnation) -> bool {
        self.cursors.range((topic, Partition::ZERO)..=(topic, Partition::MAX)).next().is_some()
    }

    pub(crate) fn topics(&self) -> BTreeSet<TopicIncarnation> {
        self.cursors.keys().map(|(topic, _)| *topic).collect()
    }
}
