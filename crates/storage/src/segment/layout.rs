//! Segment and index file formats, and the header they share with ledger files. All integers are little-endian.
//!
//! **Every file** starts with a 32-byte header:
//!
//! | offset | field | meaning, or the fault it detects |
//! |---|---|---|
//! | 0 | magic | `MMQS` segment, `MMQI` index, `MMLQ` ledger |
//! | 4 | version u16, header_bytes u16 | |
//! | 8 | topic u64 | the topic's incarnation; a file from an earlier incarnation is rejected |
//! | 16 | number u64 | the first sequence, or a ledger file's number; a renamed file is rejected |
//! | 24 | partition u16, zero u16 | |
//! | 28 | crc u32 | CRC32C of the above |
//!
//! **A segment** continues with records, each a 44-byte position header followed by the record's unmodified bytes:
//!
//! | offset | field | meaning |
//! |---|---|---|
//! | 0 | record_bytes u32 | length of the record, which follows the header |
//! | 4 | crc u32 | CRC32C of topic, partition and all other fields; detects a record copied to another location |
//! | 8 | seq u64, commit_index u64, epoch u64, published_at u64 | |
//! | 40 | record_crc u32 | the record's own trailing checksum; detects an intact record under another record's header |
//!
//! **An index** continues with one 24-byte entry per record of the segment of the same name, in order:
//!
//! | offset | field | meaning |
//! |---|---|---|
//! | 0 | key_hash u64 | 0 if there is no key |
//! | 8 | payload_bytes u32 | |
//! | 12 | offset u32 | offset of the record's position header in the segment |
//! | 16 | expires_at u48 | milliseconds, 0 for never |
//! | 22 | check u16 | low 16 bits of the CRC32C of topic, partition, seq and the above |

use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use mortarmq_types::{CommitIndex, Epoch, KeyHash, MoveId, Partition, Seq, TopicIncarnation, WallTime};

use super::{IndexEntry, Key, SegmentRecord};

/// The topics' directory in the data directory.
pub(crate) const TOPICS_DIR: &str = "topics";
/// The length of the header at the start of every file.
pub(crate) const FILE_HEADER_BYTES: usize = 32;
/// The length of a position header.
pub(super) const POSITION_BYTES: usize = 44;
/// The length of an index entry.
pub(crate) const INDEX_ENTRY_BYTES: usize = 24;
/// The version written, and the only one read.
pub(super) const VERSION: u16 = 1;

/// The type of a partition file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Records.
    Segment,
    /// The index of the segment of the same number.
    Index,
    /// Deliveries and settles.
    Ledger,
}

impl Kind {
    const fn magic(self) -> &'static [u8; 4] {
        match self {
            Self::Segment => b"MMQS",
            Self::Index => b"MMQI",
            Self::Ledger => b"MMLQ",
        }
    }
}

/// Identifies a file, and determines its path and header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileIdentity {
    pub(crate) topic: TopicIncarnation,
    /// The move that brought the topic to this shard; 0 if it was created here.
    pub(crate) arrival: MoveId,
    pub(crate) partition: Partition,
    pub(crate) kind: Kind,
    /// The first sequence of a segment or index, the number of a ledger file.
    pub(crate) number: u64,
}

/// The result of checking a file header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderCheck {
    Good,
    UnknownVersion(u16),
    Damaged(&'static str),
}

impl FileIdentity {
    pub(crate) const fn new((topic, partition): Key, arrival: MoveId, kind: Kind, number: u64) -> Self {
        Self { topic, arrival, partition, kind, number }
    }

    /// The file of another kind under the same number.
    pub(crate) fn of_kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    /// The directory of the file's partition, under the topics directory.
    pub(super) fn folder(&self, topics: &Path) -> PathBuf {
        topics.join(directory_name(self.topic, self.arrival)).join(self.partition.to_string())
    }

    /// The file's path.
    pub(super) fn path(&self, topics: &Path) -> PathBuf {
        self.folder(topics).join(self.name())
    }

    fn name(&self) -> String {
        let number = self.number;
        match self.kind {
            Kind::Segment => format!("{number:020}.segment"),
            Kind::Index => format!("{number:020}.index"),
            Kind::Ledger => format!("{number:04}.ledger"),
        }
    }

    /// The file's path in the data directory, as a checkpoint lists it.
    pub(crate) fn relative_path(&self) -> String {
        format!("{TOPICS_DIR}/{}/{}/{}", directory_name(self.topic, self.arrival), self.partition, self.name())
    }

    /// The inverse of [`Self::relative_path`]. Returns `None` for any other path.
    pub(crate) fn of_relative_path(path: &str) -> Option<Self> {
        let mut parts = path.strip_prefix(TOPICS_DIR)?.strip_prefix('/')?.splitn(3, '/');
        let (topic, partition, name) = (parts.next()?, parts.next()?, parts.next()?);
        let (number, kind) = name.split_once('.')?;
        let kind = match kind {
            "segment" => Kind::Segment,
            "index" => Kind::Index,
            "ledger" => Kind::Ledger,
            _ => return None,
        };
        let (topic, arrival) = parse_directory_name(topic)?;
        let partition = Partition::new(partition.parse().ok()?);
        let identity = Self { topic, arrival, partition, kind, number: number.parse().ok()? };
        (identity.relative_path() == path).then_some(identity)
    }

    /// Whether this is a file name that [`Self::path`] produces.
    pub(super) fn is_file_name(name: &str) -> bool {
        let Some((digits, kind)) = name.split_once('.') else { return false };
        matches!(kind, "segment" | "index" | "ledger") && digits.bytes().all(|digit| digit.is_ascii_digit())
    }

    /// Encodes the file's header.
    pub(super) fn header(&self) -> [u8; FILE_HEADER_BYTES] {
        let mut header = [0; FILE_HEADER_BYTES];
        let mut rest = &mut header[..];
        rest.put_slice(self.kind.magic());
        rest.put_u16_le(VERSION);
        rest.put_u16_le(FILE_HEADER_BYTES as u16);
        rest.put_u64_le(self.topic.get());
        rest.put_u64_le(self.number);
        rest.put_u16_le(self.partition.get());
        let crc = crc32c::crc32c(&header[..28]);
        header[28..].copy_from_slice(&crc.to_le_bytes());
        header
    }

    /// Compares a header with the one this file must have.
    pub(super) fn check(&self, header: &[u8; FILE_HEADER_BYTES]) -> HeaderCheck {
        if *header == self.header() {
            return HeaderCheck::Good;
        }
        let (fields, mut crc) = header.split_at(28);
        if !fields.starts_with(self.kind.magic()) || crc.get_u32_le() != crc32c::crc32c(fields) {
            return HeaderCheck::Damaged("the file header fails its checksum");
        }
        let version = (&fields[4..6]).get_u16_le();
        if version != VERSION {
            return HeaderCheck::UnknownVersion(version);
        }
        HeaderCheck::Damaged("the header names a different file")
    }
}

/// The name of a topic's directory. Each arrival has its own, because a checkpoint may still list the files of an earlier stay.
pub(super) fn directory_name(topic: TopicIncarnation, arrival: MoveId) -> String {
    if arrival == MoveId::ZERO { topic.to_hex() } else { format!("{}.{arrival}", topic.to_hex()) }
}

/// The inverse of [`directory_name`]. Returns `None` for any other name.
pub(super) fn parse_directory_name(name: &str) -> Option<(TopicIncarnation, MoveId)> {
    let (topic, arrival) = name.split_once('.').unwrap_or((name, "0"));
    let topic = TopicIncarnation::new(u64::from_str_radix(topic, 16).ok()?);
    let arrival = MoveId::new(arrival.parse().ok()?);

    (directory_name(topic, arrival) == name).then_some((topic, arrival))
}

/// A CRC32C that also covers the topic and partition that the bytes belong to.
pub(crate) fn crc_in_partition<const BYTES: usize>(
    topic: TopicIncarnation,
    partition: Partition,
    bytes: &[u8; BYTES],
) -> u32 {
    /// One contiguous, word-aligned buffer: unaligned data is checksummed byte by byte.
    #[repr(align(8))]
    struct Covered([u8; PLACE_BYTES + POSITION_BYTES]);
    const PLACE_BYTES: usize = 10;
    const { assert!(BYTES <= POSITION_BYTES) };
    let mut covered = Covered([0; _]);
    covered.0[..8].copy_from_slice(&topic.get().to_le_bytes());
    covered.0[8..PLACE_BYTES].copy_from_slice(&partition.get().to_le_bytes());
    covered.0[PLACE_BYTES..PLACE_BYTES + BYTES].copy_from_slice(bytes);
    crc32c::crc32c(&covered.0[..PLACE_BYTES + BYTES])
}

/// The header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PositionHeader {
    pub(super) record_bytes: u32,
    pub(super) seq: Seq,
    pub(super) commit_index: CommitIndex,
    pub(super) epoch: Epoch,
    pub(super) published_at: WallTime,
    /// The record's trailing four-byte checksum, which ties this header to that record.
    pub(super) record_crc: u32,
}

impl PositionHeader {
    pub(super) fn encode(&self, topic: TopicIncarnation, partition: Partition) -> [u8; POSITION_BYTES] {
        let mut header = [0; POSITION_BYTES];
        let mut rest = &mut header[..];
        rest.put_u32_le(self.record_bytes);
        rest.put_u32_le(0);
        for field in [self.seq.get(), self.commit_index.get(), self.epoch.get(), self.published_at.get()] {
            rest.put_u64_le(field);
        }
        rest.put_u32_le(self.record_crc);
        let crc = crc_in_partition(topic, partition, &header);
        header[4..8].copy_from_slice(&crc.to_le_bytes());
        header
    }

    /// Parses a header. Returns `None` if it fails its checksum.
    pub(super) fn parse(mut header: &[u8], topic: TopicIncarnation, partition: Partition) -> Option<Self> {
        let original = header.get(..POSITION_BYTES)?;
        let record_bytes = header.get_u32_le();
        header.advance(4);
        let mut next = || header.get_u64_le();
        let parsed = Self {
            record_bytes,
            seq: Seq::new(next()),
            commit_index: CommitIndex::new(next()),
            epoch: Epoch::new(next()),
            published_at: WallTime::new(next()),
            record_crc: header.get_u32_le(),
        };
        (parsed.encode(topic, partition) == original).then_some(parsed)
    }
}

/// An index entry and the offset of its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexRow {
    pub(super) entry: IndexEntry,
    pub(super) offset: u32,
}

impl IndexRow {
    pub(super) fn of(record: &SegmentRecord, offset: u32) -> Self {
        let entry = IndexEntry {
            seq: record.seq,
            key_hash: record.key_hash,
            payload_bytes: record.payload_bytes,
            expires_at_ms: record.expires_at_ms.min(MAX_EXPIRY_MS),
        };
        Self { entry, offset }
    }

    pub(super) fn encode(&self, topic: TopicIncarnation, partition: Partition) -> [u8; INDEX_ENTRY_BYTES] {
        let mut line = [0; INDEX_ENTRY_BYTES];
        line[..8].copy_from_slice(&self.entry.key_hash.get().to_le_bytes());
        line[8..12].copy_from_slice(&self.entry.payload_bytes.to_le_bytes());
        line[12..16].copy_from_slice(&self.offset.to_le_bytes());
        line[16..22].copy_from_slice(&self.entry.expires_at_ms.to_le_bytes()[..6]);
        let mut covered = [0; 30];
        covered[..8].copy_from_slice(&self.entry.seq.get().to_le_bytes());
        covered[8..].copy_from_slice(&line[..22]);
        let check = crc_in_partition(topic, partition, &covered);
        line[22..].copy_from_slice(&check.to_le_bytes()[..2]);
        line
    }

    /// Parses the stored entry of `seq`. Returns `None` if it is damaged.
    pub(super) fn parse(line: &[u8], seq: Seq, topic: TopicIncarnation, partition: Partition) -> Option<Self> {
        // One zeroed entry in 65,536 passes the checksum, but no stored record starts at offset 0.
        Self::parse_received(line, seq, topic, partition).filter(|row| row.offset != 0)
    }

    /// Parses an entry from a peer, whose offset is 0 if the peer has not written the record yet.
    pub(super) fn parse_received(line: &[u8], seq: Seq, topic: TopicIncarnation, partition: Partition) -> Option<Self> {
        let mut fields = line;
        let (key_hash, payload_bytes) = (KeyHash::new(fields.get_u64_le()), fields.get_u32_le());
        let (offset, expires_at_ms) = (fields.get_u32_le(), fields.get_uint_le(6));
        let parsed = Self { entry: IndexEntry { seq, key_hash, payload_bytes, expires_at_ms }, offset };
        (parsed.encode(topic, partition) == line).then_some(parsed)
    }
}

/// Expiry is kept in 48 bits: 8,900 years of milliseconds.
const MAX_EXPIRY_MS: u64 = (1 << 48) - 1;

/// A record's trailing checksum; 0 if the record is too short to have one.
pub(super) fn closing_crc(record: &[u8]) -> u32 {
    record.last_chunk::<4>().map_or(0, |crc| u32::from_le_bytes(*crc))
}

/// Returns the reason why a record must not be served, if any. It must end with the CRC32C of its preceding bytes, and that
/// checksum must match the one in its position header.
pub(super) fn record_fault(record: &[u8], position: &PositionHeader) -> Option<&'static str> {
    let is_sound =
        record.split_last_chunk::<4>().is_some_and(|(bytes, crc)| crc32c::crc32c(bytes).to_le_bytes() == *crc);
    if !is_sound {
        return Some("it fails its checksum");
    }
    (closing_crc(record) != position.record_crc).then_some("another record stands under its position")
}
