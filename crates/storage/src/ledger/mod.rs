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

use bytes::Bytes;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

pub(crate) use indexes::Indexes;
pub(crate) use reader::{read_page, visit};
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
