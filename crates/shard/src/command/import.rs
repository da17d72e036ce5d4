//! A piece of a moving family's data, and its encoding.
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | after, as_of | 2 × 8 | see [`Import`] |
//! | image | 4 + n | |
//! | chunks | the rest | the fields of each [`Chunk`] in order; a list or a byte string starts with its length (4) |

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::{CommitIndex, Epoch, KeyHash, Partition, Seq, TopicIncarnation, WallTime};

use super::codec::{CommandError, Fields};
use super::field::{Encoding, Field, fields};
use crate::family::{Cursor, LedgerOffset};
use crate::placement::NUMBER_MAX;

/// The next piece of a copy. It has only whole entries, so the target's files are valid after each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Import {
    /// The number of pieces before it.
    pub after: u64,
    /// A commit index of the source that none of its entries exceeds.
    pub as_of: CommitIndex,
    /// The next bytes of the image.
    pub image: Bytes,
    /// Its entries, ascending by partition.
    pub chunks: Vec<Chunk>,
}

/// The next entries of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The topic's `retention_bytes`, which bounds the size of its files; 0 for none.
    pub retention_bytes: u64,
    /// The sequence of the first record. If it skips any, retention has dropped all earlier ones.
    pub first_seq: Seq,
    /// The end of its events in the source's ledger.
    pub ledger_end: LedgerOffset,
    /// Consecutive messages.
    pub records: Vec<ImportedRecord>,
    /// Consecutive events of the ledger.
    pub events: Vec<ImportedEvent>,
}

/// A message with its position and its index entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportedRecord {
    pub commit_index: CommitIndex,
    pub epoch: Epoch,
    pub published_at: WallTime,
    pub key_hash: KeyHash,
    pub expires_at_ms: u64,
    pub payload_bytes: u32,
    pub record: Bytes,
}

/// An encoded event, and the sequences that it covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedEvent {
    pub first_seq: Seq,
    pub count: u32,
    pub payload: Bytes,
}

impl Import {
    /// Appends its encoding.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.after);
        out.put_u64(self.as_of.get());
        self.image.write(out);

        for chunk in &self.chunks {
            chunk.write(out);
        }
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// If the bytes are truncated, a number is out of range, or the chunks are not in order.
    pub fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        let fields = &mut Fields::new(bytes);
        let after = Bounded::read(fields, "after")?;
        let as_of = Bounded::read(fields, "as_of")?;
        let image = fields.long_bytes()?;

        let mut chunks: Vec<Chunk> = Vec::new();
        while !fields.is_empty() {
            chunks.push(fields.read("chunk")?);
        }
        if !chunks.is_sorted_by(|one, next| one.key() < next.key()) {
            return Err(CommandError::Field { field: "chunks", found: chunks.len() as u64 });
        }
        Ok(Self { after, as_of, image, chunks })
    }
}

impl Chunk {
    /// Its topic and partition.
    #[must_use]
    pub const fn key(&self) -> (TopicIncarnation, Partition) {
        (self.topic, self.partition)
    }

    /// Where the next chunk of its partition begins.
    #[must_use]
    pub fn end(&self) -> Cursor {
        Cursor { seq: self.first_seq.plus(self.records.len() as u64), ledger: self.ledger_end }
    }

    /// The length of its encoding.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let records = self.records.iter().map(|it| RECORD_FIELDS_BYTES + it.record.len());
        let events = self.events.iter().map(|it| EVENT_FIELDS_BYTES + it.payload.len());
        (CHUNK_FIELDS_BYTES + records.chain(events).sum::<usize>()) as u64
    }
}

/// An import takes the rest of its command.
impl Field for Import {
    fn write(&self, out: &mut BytesMut) {
        self.encode(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        Self::decode(fields.take_rest())
    }
}

fields!(Chunk {
    topic,
    partition,
    retention_bytes,
    first_seq as Bounded,
    ledger_end,
    records as LongList,
    events as LongList,
});
fields!(LedgerOffset { file, offset });
fields!(ImportedRecord { commit_index, epoch, published_at, key_hash, expires_at_ms, payload_bytes, record });
fields!(ImportedEvent { first_seq, count, payload });

/// Stores a u64 that must be below [`NUMBER_MAX`].
struct Bounded;

impl<T: Field + From<u64>> Encoding<T> for Bounded {
    fn write(number: &T, out: &mut BytesMut) {
        number.write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<T, CommandError> {
        match fields.u64()? {
            found @ NUMBER_MAX.. => Err(CommandError::Field { field: name, found }),
            found => Ok(found.into()),
        }
    }
}

/// Stores a list with a u32 count.
struct LongList;

impl<T: Field> Encoding<Vec<T>> for LongList {
    fn write(items: &Vec<T>, out: &mut BytesMut) {
        out.put_u32(items.len() as u32);
        for item in items {
            item.write(out);
        }
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<Vec<T>, CommandError> {
        (0..fields.u32()?).map(|_| fields.read(name)).collect()
    }
}

const CHUNK_FIELDS_BYTES: usize = 50;
const RECORD_FIELDS_BYTES: usize = 48;
const EVENT_FIELDS_BYTES: usize = 16;
