//! A piece of a moving family's data, and its encoding.
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | after, as_of | 2 × 8 | see [`Import`]; the top bit of `after` is set if `state` follows |
//! | image | 4 + n | |
//! | state | n | from apply version 4 on: the fields of [`StatePiece`] in order |
//! | chunks | the rest | the fields of each [`Chunk`] in order; a list or a byte string starts with its length (4) |

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_delivery::{Delayed, DuePosition, MessageMeta};
use mortarmq_types::{CommitIndex, Epoch, KeyHash, Partition, Seq, TopicIncarnation, WallTime};

use super::codec::{CommandError, Fields};
use super::field::{Encoding, Field, fields};
use crate::family::{Cursor, Entity, LedgerOffset};
use crate::idempotency::{FirstUse, IdempotencyKey, KeyPosition};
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
    /// What a source at apply version 4 adds.
    pub state: Option<StatePiece>,
}

/// The next rows of a family's [tables](crate::family::Tables), and the extent of its copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePiece {
    pub rows: Rows,
    /// The approximate size of all later pieces.
    pub remaining_bytes: u64,
    /// Whether the piece has the last bytes of the image.
    pub ends_image: bool,
    pub draft: DraftPiece,
}

/// The next bytes of a family's [draft](crate::family::Draft).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DraftPiece {
    /// The draft on which these bytes and those of the image build; 0 for none.
    pub id: u64,
    pub bytes: Bytes,
    /// Whether they complete it.
    pub is_last: bool,
}

/// Rows of several tables, in the order of those.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    pub keys: Vec<KeyRows>,
    pub delayed: Vec<DelayedRows>,
}

/// The next idempotency keys of a topic or exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRows {
    pub owner: Entity,
    /// The first key that the source still has.
    pub oldest: KeyPosition,
    pub keys: Vec<(IdempotencyKey, FirstUse)>,
}

/// The next delayed messages of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayedRows {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The first that is due among those that the source still has.
    pub earliest: DuePosition,
    pub messages: Vec<Delayed>,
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
        out.put_u64(self.after | if self.state.is_some() { HAS_STATE } else { 0 });
        out.put_u64(self.as_of.get());
        self.image.write(out);
        if let Some(state) = &self.state {
            state.write(out);
        }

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
        let first = fields.u64()?;
        let after = bounded(first & !HAS_STATE, "after")?;
        let as_of = Bounded::read(fields, "as_of")?;
        let image = fields.long_bytes()?;
        let state = (first & HAS_STATE != 0).then(|| fields.read("state")).transpose()?;

        let mut chunks: Vec<Chunk> = Vec::new();
        while !fields.is_empty() {
            chunks.push(fields.read("chunk")?);
        }
        if !chunks.is_sorted_by(|one, next| one.key() < next.key()) {
            return Err(CommandError::Field { field: "chunks", found: chunks.len() as u64 });
        }
        Ok(Self { after, as_of, image, chunks, state })
    }
}

impl Rows {
    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.delayed.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        self.write(out);
    }

    /// Decodes the output of [`Self::encode`]; `None` for any other bytes.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let fields = &mut Fields::new(bytes);
        fields.read("rows").ok().filter(|_| fields.is_empty())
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
fields!(StatePiece { rows, remaining_bytes, ends_image, draft });
fields!(DraftPiece { id, bytes, is_last });
fields!(Rows { keys as LongList, delayed as LongList });
fields!(KeyRows { owner, oldest, keys as LongList });
fields!(FirstUse { partition, seq, commit_index, place, at });
fields!(DelayedRows { topic, partition, earliest, messages as LongList });
fields!(Delayed { at, fact });
fields!(DuePosition { due, seq as Bounded });
fields!(MessageMeta { key_hash, size_bytes, expires_at_ms });

impl Field for IdempotencyKey {
    fn write(&self, out: &mut BytesMut) {
        out.put_u128(self.get());
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        fields.u128().map(Self::new)
    }
}

/// Stores a u64 that must be below [`NUMBER_MAX`].
struct Bounded;

impl<T: Field + From<u64>> Encoding<T> for Bounded {
    fn write(number: &T, out: &mut BytesMut) {
        number.write(out);
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<T, CommandError> {
        bounded(fields.u64()?, name).map(T::from)
    }
}

const fn bounded(number: u64, field: &'static str) -> Result<u64, CommandError> {
    if number < NUMBER_MAX { Ok(number) } else { Err(CommandError::Field { field, found: number }) }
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

const HAS_STATE: u64 = 1 << 63;
const CHUNK_FIELDS_BYTES: usize = 50;
const RECORD_FIELDS_BYTES: usize = 48;
const EVENT_FIELDS_BYTES: usize = 16;
