//! PUB: publishes one record.

use bytes::BytesMut;
use mortarmq_types::{CommitIndex, Epoch, Partition, Position, ProducerId, ProducerSeq, Seq};

use crate::body::{MAX_BODY_LEN, RecordBody};
use crate::decode::Reader;
use crate::encode::{FrameWriter, SizedFrame};
use crate::faults::{DecodeError, EncodeError};
use crate::frame::MAX_FRAME_LEN;
use crate::op::Op;

/// The request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The topic's handle on this connection.
    pub topic_id: u16,
    /// The partition. With [`Partition::ANY`], the broker partitions by key, or round-robin for a record without a key.
    pub partition: Partition,
    /// The producer ID. If it and `producer_seq` are both 0, the publish is not idempotent.
    pub producer_id: ProducerId,
    /// The producer's sequence number for this record.
    pub producer_seq: ProducerSeq,
    /// Key, headers and value.
    pub body: RecordBody<'a>,
    /// The optional fields.
    pub options: PublishOptions<'a>,
}

/// The optional fields of a published record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishOptions<'a> {
    /// The delay before the message can be delivered.
    pub delay_ms: Option<u64>,
    /// The TTL. 0 on the wire selects the topic's TTL and decodes as `None`.
    pub ttl_ms: Option<u64>,
    /// A deduplication key of 1 to 255 bytes. Within the deduplication window, a topic stores one record per key (P3).
    pub idempotency_key: Option<&'a [u8]>,
}

impl<'a> Publish<'a> {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if the payload is malformed, a limit is exceeded, or the producer ID and sequence number are invalid.
    /// # Source
    /// The producer sequence rules in docs/reference/wire-protocol.md.
    #[inline]
    pub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let topic_id = reader.u16("topic_id")?;
        let partition = Partition::new(reader.u16("partition")?);
        let producer_id = ProducerId::new(reader.u64("producer_id")?);
        let producer_seq = ProducerSeq::new(reader.u64("producer_seq")?);
        let (body, options) = read_record(&mut reader)?;
        check_producer(producer_id, producer_seq, 1)?;
        Ok(Self { topic_id, partition, producer_id, producer_seq, body, options })
    }

    /// Appends the complete frame to `out`.
    ///
    /// # Errors
    /// Fails if the idempotency key is empty or exceeds 255 bytes; `out` is unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        out.reserve(MAX_HEAD_LEN + self.body.bytes().len());
        let mut writer = FrameWriter::frame(out, Op::Publish);
        writer.u16(self.topic_id);
        writer.u16(self.partition.get());
        writer.u64(self.producer_id.get());
        writer.u64(self.producer_seq.get());
        write_record(&mut writer, &self.body, &self.options);
        writer.finish()
    }
}

/// The OK result, sent only after the record is on disk on a majority of nodes (P1). That is the only durability level,
/// so the struct has no field for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishOk {
    /// The record's sequence number in its partition.
    pub seq: Seq,
    /// The log position of the publish. Its commit index is called `commit_seq` on the wire.
    pub position: Position,
    /// Whether the record was already stored by an earlier publish, whose result this repeats (P3).
    pub deduplicated: bool,
    /// The partition that holds the record.
    pub partition: Partition,
}

impl PublishOk {
    /// Decodes the result.
    ///
    /// # Errors
    /// Fails if the result is truncated, a flag is unknown, or the durability is not quorum: a client must not mistake
    /// a weaker guarantee for P1.
    #[inline]
    pub fn decode(result: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(result);
        let seq = Seq::new(reader.u64("sequence")?);
        let durability = reader.u8("durability")?;
        if durability != DURABILITY_QUORUM {
            let found = u64::from(durability);
            return Err(DecodeError::UnknownValue { field: "durability", found, allowed: "1 (quorum)" });
        }
        let epoch = Epoch::new(reader.u64("leader_epoch")?);
        let commit_index = CommitIndex::new(reader.u64("commit_seq")?);
        let deduplicated = read_result_flags(&mut reader)?;
        let partition = Partition::new(reader.u16("partition")?);
        Ok(Self { seq, position: Position { epoch, commit_index }, deduplicated, partition })
    }

    /// Appends the complete OK frame to `out`.
    #[inline]
    pub fn encode(&self, out: &mut BytesMut) {
        self.write(&[], out);
    }

    /// As [`Self::encode`], for a connection that has asked for job ids.
    pub fn encode_with_job_id(&self, id: [u8; 16], out: &mut BytesMut) {
        self.write(&id, out);
    }

    /// The job id in a result, if it has one.
    #[must_use]
    pub fn job_id(result: &[u8]) -> Option<[u8; 16]> {
        result.get(RESULT_LEN..)?.first_chunk().copied()
    }

    #[inline]
    fn write(&self, more: &[u8], out: &mut BytesMut) {
        SizedFrame::ok(out, Op::Publish, RESULT_LEN + more.len())
            .u64(self.seq.get())
            .u8(DURABILITY_QUORUM)
            .position(self.position)
            .u8(u8::from(self.deduplicated))
            .u16(self.partition.get())
            .raw(more)
            .finish();
    }
}

/// Reads the fields of PUB from flags on, which PUB_BATCH repeats per record.
#[inline]
pub(super) fn read_record<'a>(reader: &mut Reader<'a>) -> Result<(RecordBody<'a>, PublishOptions<'a>), DecodeError> {
    let flags = reader.flags("PUB flags", KNOWN_FLAGS)?;
    let (body, rest) = RecordBody::parse(reader.rest(), flags & FLAG_HEADERS != 0)?;
    *reader = Reader::new(rest);
    if flags & !FLAG_HEADERS == 0 {
        return Ok((body, PublishOptions::default()));
    }
    let mut options = PublishOptions::default();
    if flags & FLAG_DELAY != 0 {
        options.delay_ms = Some(reader.u64("delay_ms")?);
    }
    if flags & FLAG_TTL != 0 {
        options.ttl_ms = Some(reader.u64("ttl_ms")?).filter(|ttl_ms| *ttl_ms != 0);
    }
    if flags & FLAG_IDEMPOTENCY_KEY != 0 {
        let key = reader.bytes8(IDEMPOTENCY_KEY)?;
        if key.is_empty() {
            return Err(DecodeError::Empty { field: IDEMPOTENCY_KEY });
        }
        options.idempotency_key = Some(key);
    }
    Ok((body, options))
}

/// Writes the fields of PUB from flags on.
#[inline]
pub(super) fn write_record(writer: &mut FrameWriter<'_>, body: &RecordBody<'_>, options: &PublishOptions<'_>) {
    let flag = |is_set: bool, flag: u16| if is_set { flag } else { 0 };
    writer.u16(
        flag(body.has_headers(), FLAG_HEADERS)
            | flag(options.delay_ms.is_some(), FLAG_DELAY)
            | flag(options.ttl_ms.is_some(), FLAG_TTL)
            | flag(options.idempotency_key.is_some(), FLAG_IDEMPOTENCY_KEY),
    );
    writer.raw(body.bytes());
    if let Some(delay_ms) = options.delay_ms {
        writer.u64(delay_ms);
    }
    if let Some(ttl_ms) = options.ttl_ms {
        writer.u64(ttl_ms);
    }
    if let Some(key) = options.idempotency_key {
        if key.is_empty() {
            writer.fail(EncodeError::Empty { field: IDEMPOTENCY_KEY });
        }
        writer.bytes8("idempotency key size in bytes", key);
    }
}

/// Validates a publish of `count` records: the producer ID and sequence number are both 0 or both nonzero, and the
/// sequence number does not overflow.
#[inline]
pub(super) fn check_producer(id: ProducerId, first_seq: ProducerSeq, count: u16) -> Result<(), DecodeError> {
    let problem = match (id.get(), first_seq.get()) {
        (0, 0) => return Ok(()),
        (0, _) | (_, 0) => "only one of the two is 0",
        (_, first_seq) if first_seq.checked_add(u64::from(count)).is_none() => "the sequence number would overflow",
        _ => return Ok(()),
    };
    Err(DecodeError::ProducerSeqInvalid { producer_id: id.get(), producer_seq: first_seq.get(), count, problem })
}

/// Reads result_flags: whether the record is deduplicated.
#[inline]
pub(super) fn read_result_flags(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
    let flags = reader.u8("result_flags")?;
    if flags & !RESULT_DEDUPLICATED != 0 {
        let (found, known) = (u16::from(flags), u16::from(RESULT_DEDUPLICATED));
        return Err(DecodeError::UnknownFlags { field: "result_flags", found, known });
    }
    Ok(flags & RESULT_DEDUPLICATED != 0)
}

/// Set if a headers block follows the key. PUB, PUB_BATCH and MSG use the same bit.
pub(super) const FLAG_HEADERS: u16 = 1;
const FLAG_DELAY: u16 = 1 << 1;
const FLAG_TTL: u16 = 1 << 2;
const FLAG_IDEMPOTENCY_KEY: u16 = 1 << 3;
const KNOWN_FLAGS: u16 = FLAG_HEADERS | FLAG_DELAY | FLAG_TTL | FLAG_IDEMPOTENCY_KEY;
const IDEMPOTENCY_KEY: &str = "idempotency key";
/// The record is on disk on a majority of nodes.
const DURABILITY_QUORUM: u8 = 1;
const RESULT_DEDUPLICATED: u8 = 1;
/// The size of a result without a job id.
const RESULT_LEN: usize = 28;

/// The maximum size of a PUB without its body: length, opcode, topic, partition, producer ID, sequence number, flags
/// and all options.
const MAX_HEAD_LEN: usize = 4 + 1 + 2 + 2 + 8 + 8 + 2 + 8 + 8 + 1 + 255;
// A body within its limits always fits a PUB.
const _: () = assert!(MAX_HEAD_LEN + MAX_BODY_LEN <= MAX_FRAME_LEN);

#[cfg(test)]
mod tests;
