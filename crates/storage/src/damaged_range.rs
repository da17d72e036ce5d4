//! Identifies a damaged range of a partition's files, so that one node can request intact bytes from another.
//!
//! A range starts at one entry and extends until intact bytes follow. Records are addressed by sequence, not by segment
//! offset: replicas write identical files, but only the identity that a record itself carries is verified.

use mortarmq_types::{MoveId, Partition, Seq, TopicIncarnation};

use crate::segment::{FILE_HEADER_BYTES, FileIdentity, INDEX_ENTRY_BYTES, Kind, TOPICS_DIR};
use crate::verify::Finding;

/// The start of a damaged range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DamagedRange {
    /// Records of a partition, with their index entries.
    Records {
        topic: TopicIncarnation,
        partition: Partition,
        /// The first damaged record.
        seq: Seq,
    },
    /// Entries of a ledger file.
    Ledger {
        topic: TopicIncarnation,
        partition: Partition,
        /// The number of the ledger file.
        number: u64,
        /// The byte offset of the first damaged entry.
        offset: u64,
    },
}

impl DamagedRange {
    /// The topic that it belongs to.
    #[must_use]
    pub const fn topic(&self) -> TopicIncarnation {
        match self {
            Self::Records { topic, .. } | Self::Ledger { topic, .. } => *topic,
        }
    }

    /// The partition that it belongs to.
    #[must_use]
    pub const fn partition(&self) -> Partition {
        match self {
            Self::Records { partition, .. } | Self::Ledger { partition, .. } => *partition,
        }
    }

    /// Identifies the range to another node: the partition's directory and a sequence, or a ledger file and an offset.
    #[must_use]
    pub fn name(&self) -> (String, u64) {
        match *self {
            Self::Records { topic, partition, seq } => {
                (format!("{TOPICS_DIR}/{}/{partition}", topic.to_hex()), seq.get())
            }
            Self::Ledger { topic, partition, number, offset } => {
                (FileIdentity::new((topic, partition), MoveId::ZERO, Kind::Ledger, number).relative_path(), offset)
            }
        }
    }

    /// The inverse of [`Self::name`]. Returns `None` for any other name.
    #[must_use]
    pub fn of_name(file: &str, at: u64) -> Option<Self> {
        let found = match FileIdentity::of_relative_path(file) {
            Some(FileIdentity { topic, partition, kind: Kind::Ledger, number, .. }) => {
                Self::Ledger { topic, partition, number, offset: at }
            }
            Some(_) => return None,
            None => {
                let (topic, partition) = file.strip_prefix(TOPICS_DIR)?.strip_prefix('/')?.split_once('/')?;
                let topic = TopicIncarnation::new(u64::from_str_radix(topic, 16).ok()?);
                Self::Records { topic, partition: Partition::new(partition.parse().ok()?), seq: Seq::new(at) }
            }
        };
        (found.name().0 == file).then_some(found)
    }
}

impl Finding {
    /// The range to request from another node. Returns `None` if this is not damage in a partition file, or if the start of the
    /// range is unknown.
    #[must_use]
    pub fn range(&self) -> Option<DamagedRange> {
        let at = self.at.filter(|_| self.is_damage)?;
        let name = self.path.file_name()?.to_str()?;
        let (topic, partition) = (at.topic, at.partition);
        let identity = FileIdentity::of_relative_path(&format!("{TOPICS_DIR}/{}/{partition}/{name}", topic.to_hex()))?;
        let behind_header = self.offset.checked_sub(FILE_HEADER_BYTES as u64);
        let seq = match (identity.kind, at.seq) {
            (Kind::Ledger, _) => {
                let offset = self.offset.max(FILE_HEADER_BYTES as u64);
                return Some(DamagedRange::Ledger { topic, partition, number: identity.number, offset });
            }
            (_, Some(seq)) => seq,
            (Kind::Index, None) => {
                let line = behind_header.map_or(0, |offset| offset / INDEX_ENTRY_BYTES as u64);
                Seq::new(identity.number.checked_add(line)?)
            }
            // The damage is in the segment's header, or in the checksum of the whole file.
            (Kind::Segment, None) if behind_header.is_none() => Seq::new(identity.number),
            (Kind::Segment, None) => return None,
        };
        Some(DamagedRange::Records { topic, partition, seq })
    }
}

#[cfg(test)]
mod tests {
    use super::DamagedRange;
    use mortarmq_types::{Partition, Seq, TopicIncarnation};

    #[test]
    fn a_stretch_comes_back_from_its_name_and_no_other_name_is_one() {
        let (topic, partition) = (TopicIncarnation::new(0xAB), Partition::new(12));
        let all = [
            DamagedRange::Records { topic, partition, seq: Seq::new(77) },
            DamagedRange::Ledger { topic, partition, number: 3, offset: 4096 },
        ];
        for range in all {
            let (file, at) = range.name();
            assert_eq!(DamagedRange::of_name(&file, at), Some(range), "{file}");
        }
        let strange = [
            "",
            "topics",
            "topics/00000000000000ab",
            "topics/00000000000000AB/12",
            "topics/00000000000000ab/012",
            "topics/00000000000000ab/12/",
            "topics/00000000000000ab/12/00000000000000000001.segment",
            "topics/../identity",
            "identity",
        ];
        strange.into_iter().for_each(|file| assert_eq!(DamagedRange::of_name(file, 1), None, "{file}"));
    }
}
