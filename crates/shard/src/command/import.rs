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
        put_bytes(out, &self.image);

        for chunk in &self.chunks {
            chunk.encode(out);
        }
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// If the bytes are truncated, a number is out of range, or the chunks are not in order.
    pub fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        let fields = &mut Fields::new(bytes);
        let after = number(fields, "after")?;
        let as_of = number(fields, "as_of")?.into();
        let image = fields.long_bytes()?;

        let mut chunks = Vec::new();
        while !fields.is_empty() {
            chunks.push(Chunk::decode(fields)?);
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

    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.topic.get());
        out.put_u16(self.partition.get());
        for field in [self.retention_bytes, self.first_seq.get(), self.ledger_end.file, self.ledger_end.offset] {
            out.put_u64(field);
        }

        out.put_u32(self.records.len() as u32);
        for it in &self.records {
            for field in [it.commit_index.get(), it.epoch.get(), it.published_at.get(), it.key_hash.get()] {
                out.put_u64(field);
            }
            out.put_u64(it.expires_at_ms);
            out.put_u32(it.payload_bytes);
            put_bytes(out, &it.record);
        }

        out.put_u32(self.events.len() as u32);
        for event in &self.events {
            out.put_u64(event.first_seq.get());
            out.put_u32(event.count);
            put_bytes(out, &event.payload);
        }
    }

    fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        let mut chunk = Self {
            topic: fields.topic()?,
            partition: Partition::new(fields.u16()?),
            retention_bytes: fields.u64()?,
            first_seq: number(fields, "first_seq")?.into(),
            ledger_end: LedgerOffset { file: fields.u64()?, offset: fields.u64()? },
            ..Self::default()
        };

        for _ in 0..fields.u32()? {
            chunk.records.push(ImportedRecord {
                commit_index: fields.u64()?.into(),
                epoch: fields.u64()?.into(),
                published_at: fields.u64()?.into(),
                key_hash: KeyHash::new(fields.u64()?),
                expires_at_ms: fields.u64()?,
                payload_bytes: fields.u32()?,
                record: fields.long_bytes()?,
            });
        }

        for _ in 0..fields.u32()? {
            let first_seq = fields.u64()?.into();
            chunk.events.push(ImportedEvent { first_seq, count: fields.u32()?, payload: fields.long_bytes()? });
        }
        Ok(chunk)
    }
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

fn number(fields: &mut Fields, field: &'static str) -> Result<u64, CommandError> {
    match fields.u64()? {
        found @ NUMBER_MAX.. => Err(CommandError::Field { field, found }),
        found => Ok(found),
    }
}

const CHUNK_FIELDS_BYTES: usize = 50;
const RECORD_FIELDS_BYTES: usize = 48;
const EVENT_FIELDS_BYTES: usize = 16;
