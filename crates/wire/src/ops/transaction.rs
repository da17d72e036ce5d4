//! TXN: acks deliveries of one subscription and publishes records to one topic, atomically.

use bytes::BytesMut;
use mortarmq_types::{Partition, ProducerId, ProducerSeq};

use super::publish::check_producer;
use super::publish_batch::{PublishBatch, PublishBatchOk, check_batch_count, read_batch_count, write_batch};
use super::settle::{ItemCode, Settle, SettleItem, SettleKind};
use crate::decode::Reader;
use crate::encode::FrameWriter;
use crate::faults::{DecodeError, EncodeError};
use crate::frame::MAX_BATCH_ITEMS;
use crate::list::List;
use crate::op::Op;

/// The request. It has at most 1024 items and records together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction<'a> {
    /// The deliveries. Every item must be an ack.
    pub acks: Settle<'a>,
    /// The records. They must have a producer ID and sequence numbers.
    pub batch: PublishBatch<'a>,
}

impl<'a> Transaction<'a> {
    /// Decodes the payload; every item and record is checked.
    ///
    /// # Errors
    /// Fails for the same reasons as SETTLE and PUB_BATCH, or if it breaks a rule of this type's fields.
    pub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let subscription_id = reader.u16("subscription_id")?;
        let item_count = read_batch_count(&mut reader, "TXN item count")?;
        let items: List<'_, SettleItem<'_>> = List::read(&mut reader, usize::from(item_count))?;
        if let Some(item) = items.iter().find(|item| item.kind != SettleKind::Ack) {
            return Err(DecodeError::UnknownValue { field: "TXN item kind", found: item.kind as u64, allowed: "0" });
        }
        let (topic_id, partition) = (reader.u16("topic_id")?, Partition::new(reader.u16("partition")?));
        let producer_id = ProducerId::new(reader.u64("producer_id")?);
        let first_producer_seq = ProducerSeq::new(reader.u64("first_producer_seq")?);
        let count = read_batch_count(&mut reader, "TXN record count")?;
        if usize::from(item_count + count) > MAX_BATCH_ITEMS {
            return Err(DecodeError::BatchCount { field: TOTAL, found: item_count + count });
        }
        let records = List::read(&mut reader, usize::from(count))?;
        check_producer(producer_id, first_producer_seq, count)?;
        if producer_id == ProducerId::ZERO {
            let problem = "TXN requires both";
            return Err(DecodeError::ProducerSeqInvalid { producer_id: 0, producer_seq: 0, count, problem });
        }
        let batch = PublishBatch { topic_id, partition, producer_id, first_producer_seq, records };
        Ok(Self { acks: Settle { subscription_id, items }, batch })
    }

    /// Appends the complete frame to `out`.
    ///
    /// # Errors
    /// Fails if a count is out of range, an idempotency key is invalid, or the frame is too large; `out` is unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let Self { acks, batch } = self;
        let mut writer = FrameWriter::frame(out, Op::Transaction);
        check_batch_count(&mut writer, TOTAL, acks.items.len() + batch.records.len());
        writer.u16(acks.subscription_id);
        write_batch(&mut writer, "TXN item count", &acks.items);
        writer.u16(batch.topic_id);
        writer.u16(batch.partition.get());
        writer.u64(batch.producer_id.get());
        writer.u64(batch.first_producer_seq.get());
        write_batch(&mut writer, "TXN record count", &batch.records);
        writer.finish()
    }
}

/// The OK result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionOk<'a> {
    /// One code per item. All are [`ItemCode::OK`], because any other result fails the whole request.
    pub codes: List<'a, ItemCode>,
    /// The results of the records, and the log position of the transaction.
    pub batch: PublishBatchOk<'a>,
}

impl<'a> TransactionOk<'a> {
    /// Decodes the result. The caller supplies the counts, because the result does not contain them.
    ///
    /// # Errors
    /// Fails if the result is truncated or a flag is unknown.
    pub fn decode(result: &'a [u8], item_count: usize, record_count: usize) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(result);
        let codes = List::read(&mut reader, item_count)?;
        let records = List::read(&mut reader, record_count)?;
        Ok(Self { codes, batch: PublishBatchOk { records, position: reader.position()? } })
    }

    /// Appends the complete OK frame to `out`.
    ///
    /// # Errors
    /// Fails if there are more than 1024 codes and records; `out` is unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let mut writer = FrameWriter::ok(out, Op::Transaction);
        check_batch_count(&mut writer, TOTAL, self.codes.len() + self.batch.records.len());
        self.codes.write(&mut writer);
        self.batch.records.write(&mut writer);
        writer.position(self.batch.position);
        writer.finish()
    }
}

const TOTAL: &str = "TXN count of items and records";
