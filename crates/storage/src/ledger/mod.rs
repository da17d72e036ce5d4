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

mod layout;
mod reader;
mod repair;
mod verify;
mod writer;

use bytes::Bytes;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

pub(crate) use reader::read;
pub(crate) use repair::{repair, sound_entries};
pub(crate) use verify::check_entry;
pub(crate) use writer::LedgerTail;

/// A piece of history on its way into the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRecord {
    /// The topic's incarnation.
    pub topic: TopicIncarnation,
    /// The partition.
    pub partition: Partition,
    /// The first sequence it speaks of.
    pub first_seq: Seq,
    /// How many sequences from there on it speaks of.
    pub count: u32,
    /// What happened, as the caller encodes it.
    pub payload: Bytes,
}

/// What of a ledger file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LedgerExtent {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// No entry speaks of a sequence below this one.
    pub(crate) lowest_seq: Seq,
    /// No entry speaks of this sequence or one above it.
    pub(crate) end_seq: Seq,
}
