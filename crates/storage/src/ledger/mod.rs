//! The ledger: a partition's history of deliveries and settles, stored separately from the records and read by traces.
//!
//! A ledger file starts with the header common to all partition files (`segment/layout.rs`, magic `MMLQ`), followed by
//! entries. Each entry is a 24-byte header and a payload. All integers are little-endian:
//!
//! | offset | field | meaning, or the fault it detects |
//! |---|---|---|
//! | 0 | payload_bytes u32 | length of the payload, which follows the header |
//! | 4 | count u32 | number of sequences that the payload covers |
//! | 8 | first_seq u64 | the first of those sequences |
//! | 16 | payload_crc u32 | CRC32C of the payload |
//! | 20 | header_crc u32 | CRC32C of topic, partition and the above, so a damaged length cannot misdirect a scan |

mod blocks;
mod indexes;
mod layout;
mod reader;
mod repair;
mod verify;
mod writer;

use std::collections::BTreeSet;

use bytes::Bytes;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use crate::segment::FileIdentity;

pub(crate) use indexes::Indexes;
pub(crate) use reader::{read_entry, read_page, retains, visit};
pub(crate) use repair::{repair, sound_entries};
pub(crate) use verify::{check_entry, intact_entry_bytes, last_payload};
pub(crate) use writer::LedgerTail;

/// A history record to append to the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRecord {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The first sequence that it covers.
    pub first_seq: Seq,
    /// The number of consecutive sequences that it covers.
    pub count: u32,
    /// The events, as the caller encodes them.
    pub payload: Bytes,
}

/// Consecutive entries of a partition's ledger.
#[derive(Debug)]
pub struct LedgerPage {
    /// The entries.
    pub records: Vec<LedgerRecord>,
    /// The position after them: a file's number and an offset.
    pub end: (u64, u64),
    /// The size of all later entries.
    pub remaining_bytes: u64,
}

/// The location of one entry in this node's ledger of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LedgerPlace {
    file: u64,
    start: u64,
    end: u64,
}

/// How far the history of one sequence has been read. The default is its start.
#[derive(Clone, Debug, Default)]
pub struct LedgerCursor {
    last: LedgerPlace,
    /// The files in which entries were visited.
    files: BTreeSet<FileIdentity>,
    entries: u64,
    bytes: u64,
}

impl LedgerCursor {
    /// Returns to the start, but remembers its files, so that the removal of one is still detected.
    pub fn restart(&mut self) {
        *self = Self { files: std::mem::take(&mut self.files), ..Self::default() };
    }

    /// The number of entries before the cursor.
    #[must_use]
    pub const fn visited_entries(&self) -> u64 {
        self.entries
    }

    /// The size of the entries before the cursor.
    #[must_use]
    pub const fn visited_bytes(&self) -> u64 {
        self.bytes
    }

    fn advance(&mut self, file: FileIdentity, place: LedgerPlace) {
        self.last = place;
        self.files.insert(file);
        self.entries += 1;
        self.bytes += place.end - place.start;
    }
}

/// The written extent of a ledger file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LedgerExtent {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// No entry covers a sequence below this one.
    pub(crate) lowest_seq: Seq,
    /// No entry covers this sequence or a higher one.
    pub(crate) end_seq: Seq,
}
