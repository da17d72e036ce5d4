//! Encoding of publishes. The connection encodes complete commands, and the shard loop only copies them into its batch.
//!
//! A record is encoded once, together with its command. A pipelined connection submits all publishes from one socket read as one
//! [`PublishRun`], which the loop appends with a single copy.

use super::batch::{KIND_PUBLISH, KIND_PUBLISH_BATCH, KIND_ROUTE, close_command, open_command};
use super::codec::{self, CommandError, Fields};
use super::field::Field;
use super::{Command, ITEMS_MAX, NewRoute, Publish, PublishBatch, PublishExtras, PublishRecord, Route, Times};
use crate::exchange::ExchangeError;
use crate::idempotency::IdempotencyKey;
use crate::record::{NewRecord, write_record};
use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::{KeyHash, Partition, ProducerId, ProducerSeq, TopicIncarnation};

/// Encoded publishes of one topic, or encoded routes, in the order in which they were sent.
#[derive(Clone, Debug, serde::Deserialize, serde::Serialize)]
pub struct PublishRun {
    /// The topic of all the publishes; 0 for routes.
    pub topic: TopicIncarnation,
    /// The number of commands.
    pub count: u32,
    /// The concatenated commands, in batch encoding.
    pub commands: Bytes,
}

impl PublishRun {
    /// Whether the run is one batch publish, as a transaction needs.
    #[must_use]
    pub fn is_one_batch(&self) -> bool {
        self.count == 1 && self.commands.get(size_of::<u32>()) == Some(&KIND_PUBLISH_BATCH)
    }

    /// Whether the commands are routes, which need apply version 3.
    #[must_use]
    pub fn is_routes(&self) -> bool {
        self.commands.get(size_of::<u32>()) == Some(&KIND_ROUTE)
    }

    /// Keeps the first `count` commands, and returns the others, if there are any.
    ///
    /// # Panics
    /// If the run is [malformed](Self::check).
    pub fn split_off(&mut self, count: u32) -> Option<Self> {
        if count >= self.count {
            return None;
        }

        let mut fields = Fields::new(self.commands.clone());
        for _ in 0..count {
            fields.long_bytes().expect("a run has as many commands as it counts");
        }
        let rest = Self { topic: self.topic, count: self.count - count, commands: fields.take_rest() };

        self.count = count;
        self.commands.truncate(self.commands.len() - rest.commands.len());
        Some(rest)
    }

    /// Decodes the routes. A run of publishes has none.
    pub fn routes(&self) -> impl Iterator<Item = Route> + use<> {
        let mut fields = Fields::new(self.commands.clone());
        std::iter::from_fn(move || Route::decode_framed(&mut fields).ok())
    }

    /// Decodes the messages, each with the partition that its command requests.
    pub(crate) fn records(&self) -> Vec<(Partition, PublishRecord)> {
        let mut fields = Fields::new(self.commands.clone());
        let mut records = Vec::new();
        loop {
            match fields.long_bytes().and_then(codec::decode) {
                Ok(Command::Publish(publish)) => records.push((publish.requested, publish.record)),
                Ok(Command::PublishBatch(batch)) => {
                    records.extend(batch.records.into_iter().map(|record| (batch.requested, record)));
                }
                _ => return records,
            }
        }
    }

    /// Validates commands encoded by another node: all must be routes, or publishes to the topic. Returns whether every
    /// message has a producer id or an idempotency key, so that retries are deduplicated.
    ///
    /// # Errors
    /// If the bytes differ from what [`PublishRunBuilder`] writes. They must not reach the log (P11).
    pub fn check(&self) -> Result<bool, CommandError> {
        let mut fields = Fields::new(self.commands.clone());
        let mut has_identity = true;
        for _ in 0..self.count {
            let command = fields.long_bytes()?;
            let kind = command.first().copied().unwrap_or_default();
            if (kind == KIND_ROUTE) != self.is_routes() {
                return Err(CommandError::UnknownKind { found: kind });
            }

            let (topic, producer_id, records) = match codec::decode(command)? {
                Command::Route(route) => (TopicIncarnation::ZERO, route.producer_id, vec![route.record]),
                Command::Publish(publish) => (publish.topic, publish.producer_id, vec![publish.record]),
                Command::PublishBatch(batch) => (batch.topic, batch.producer_id, batch.records),
                _ => return Err(CommandError::UnknownKind { found: kind }),
            };
            if topic != self.topic {
                return Err(CommandError::Field { field: "topic", found: topic.get() });
            }
            has_identity &=
                producer_id != ProducerId::ZERO || records.iter().all(|record| record.idempotency_key.is_some());
        }
        if fields.is_empty() { Ok(has_identity) } else { Err(CommandError::TrailingBytes) }
    }
}

/// The sizes of a message, as its publish or route declares them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSizes {
    /// The size of the key, the headers and the value together.
    pub payload_bytes: u32,
    /// The size of the value alone.
    pub value_bytes: u32,
}

impl RecordSizes {
    /// The sizes of a message without a key or headers.
    #[must_use]
    pub const fn of_value(value_bytes: u32) -> Self {
        Self { payload_bytes: value_bytes, value_bytes }
    }
}

/// Encodes publishes into a buffer.
#[derive(Debug, Default)]
pub struct PublishRunBuilder {
    buffer: BytesMut,
    topic: TopicIncarnation,
    count: u32,
}

impl PublishRunBuilder {
    /// Reserves space for `records` records whose bodies total `body_bytes`, so that the run grows without reallocating.
    pub fn reserve(&mut self, records: usize, body_bytes: usize) {
        self.buffer.reserve(records * AROUND_BODY_BYTES + body_bytes);
    }

    /// Adds one publish.
    ///
    /// # Panics
    /// If the builder holds a publish to another topic. The caller must take that run first.
    pub fn add(
        &mut self,
        topic: TopicIncarnation,
        requested: Partition,
        payload_bytes: u32,
        value_bytes: u32,
        record: &NewRecord<'_>,
    ) {
        self.add_timed(topic, requested, RecordSizes { payload_bytes, value_bytes }, record, Times::default());
    }

    /// Adds one publish with its own delay or TTL.
    ///
    /// # Panics
    /// As [`Self::add`].
    pub fn add_timed(
        &mut self,
        topic: TopicIncarnation,
        requested: Partition,
        sizes: RecordSizes,
        record: &NewRecord<'_>,
        times: Times,
    ) {
        self.add_asked(topic, requested, sizes, record, PublishExtras { times, ..PublishExtras::default() });
    }

    /// Like [`Self::add_timed`], with all optional parameters.
    ///
    /// # Panics
    /// As [`Self::add`].
    pub fn add_asked(
        &mut self,
        topic: TopicIncarnation,
        requested: Partition,
        sizes: RecordSizes,
        record: &NewRecord<'_>,
        asked: PublishExtras,
    ) {
        assert!(self.count == 0 || self.topic == topic, "a run holds publishes of one topic");
        self.topic = topic;
        self.count += 1;
        let start = open_command(&mut self.buffer, KIND_PUBLISH);
        put_target(&mut self.buffer, topic, requested, record.producer_id);
        put_record(&mut self.buffer, sizes, record, asked);
        close_command(&mut self.buffer, start);
    }

    /// Adds one batch publish. Each record carries its own producer sequence number.
    ///
    /// # Panics
    /// As [`Self::add`], and for more than [`ITEMS_MAX`] records.
    pub fn add_batch<'a>(
        &mut self,
        topic: TopicIncarnation,
        requested: Partition,
        producer_id: ProducerId,
        records: impl ExactSizeIterator<Item = (u32, u32, NewRecord<'a>)>,
    ) {
        let records = records.map(|(payload_bytes, value_bytes, record)| {
            (RecordSizes { payload_bytes, value_bytes }, record, Times::default())
        });
        self.add_timed_batch(topic, requested, producer_id, records);
    }

    /// Adds one batch publish whose records have their own delay or TTL.
    ///
    /// # Panics
    /// As [`Self::add_batch`].
    pub fn add_timed_batch<'a>(
        &mut self,
        topic: TopicIncarnation,
        requested: Partition,
        producer_id: ProducerId,
        records: impl ExactSizeIterator<Item = (RecordSizes, NewRecord<'a>, Times)>,
    ) {
        let asked = |times| PublishExtras { times, ..PublishExtras::default() };
        let records = records.map(|(sizes, record, times)| (sizes, record, asked(times)));
        self.add_asked_batch(topic, requested, producer_id, records);
    }

    /// Like [`Self::add_timed_batch`], with all optional parameters.
    ///
    /// # Panics
    /// As [`Self::add_batch`].
    pub fn add_asked_batch<'a>(
        &mut self,
        topic: TopicIncarnation,
        requested: Partition,
        producer_id: ProducerId,
        records: impl ExactSizeIterator<Item = (RecordSizes, NewRecord<'a>, PublishExtras)>,
    ) {
        assert!(self.count == 0 || self.topic == topic, "a run holds publishes of one topic");
        let count = u16::try_from(records.len()).expect("ITEMS_MAX fits 16 bits");
        assert!(usize::from(count) <= ITEMS_MAX, "a batch of {count} records was checked when it was decoded");
        self.topic = topic;
        self.count += 1;
        let start = open_command(&mut self.buffer, KIND_PUBLISH_BATCH);
        put_target(&mut self.buffer, topic, requested, producer_id);
        self.buffer.put_u16(count);
        for (sizes, record, asked) in records {
            put_record(&mut self.buffer, sizes, &record, asked);
        }
        close_command(&mut self.buffer, start);
    }

    /// Adds one route. The routes of a run may enter at different exchanges.
    ///
    /// # Errors
    /// If it has too many keys, or a key or the exchange's name is too long. Nothing is added.
    ///
    /// # Panics
    /// If the builder holds a publish. The caller must take that run first.
    pub fn add_route(&mut self, route: &NewRoute<'_>) -> Result<(), ExchangeError> {
        assert!(self.count == 0 || self.topic == TopicIncarnation::ZERO, "a run holds either publishes or routes");
        route.encode(&mut self.buffer)?;

        self.topic = TopicIncarnation::ZERO;
        self.count += 1;
        Ok(())
    }

    /// The topic of the added publishes, if there are any.
    #[must_use]
    pub fn topic(&self) -> Option<TopicIncarnation> {
        (self.count > 0).then_some(self.topic)
    }

    /// Takes the added publishes as a run; `None` if there are none.
    pub fn take(&mut self) -> Option<PublishRun> {
        if self.count == 0 {
            return None;
        }
        let run = PublishRun { topic: self.topic, count: self.count, commands: self.buffer.split().freeze() };
        self.count = 0;
        Some(run)
    }
}

/// The approximate encoding overhead per record, in addition to its body.
const AROUND_BODY_BYTES: usize = 64;

fn put_target(out: &mut BytesMut, topic: TopicIncarnation, requested: Partition, producer_id: ProducerId) {
    out.put_u64(topic.get());
    out.put_u16(requested.get());
    out.put_u64(producer_id.get());
}

/// Layout: producer_seq u64, key_hash u64, content_hash u64, payload_bytes u32, value_bytes u32, record (u32 length), flags
/// u8, then delay_ms u64 if bit 0 is set, ttl_ms u64 if bit 1 is, the idempotency key's hash (16 bytes) if bit 2 is,
/// partition u16 if bit 3 is, schema_version u32 if bit 4 is, and the alternate key's hash if bit 5 is.
/// A delay, TTL or schema version of 0 is omitted.
pub(super) fn put_record(
    out: &mut BytesMut,
    RecordSizes { payload_bytes, value_bytes }: RecordSizes,
    record: &NewRecord<'_>,
    asked: PublishExtras,
) {
    let PublishExtras { times, idempotency_key, alternate_key, partition, schema_version } = asked;
    out.put_u64(record.producer_seq.get());
    let hashes_at = out.len();
    out.put_u64(0);
    out.put_u64(0);
    out.put_u32(payload_bytes);
    out.put_u32(value_bytes);
    let length_at = out.len();
    out.put_u32(0);
    let summary = write_record(out, record);
    out[hashes_at..hashes_at + 8].copy_from_slice(&summary.key_hash.get().to_be_bytes());
    out[hashes_at + 8..hashes_at + 16].copy_from_slice(&summary.content_hash.to_be_bytes());
    out[length_at..length_at + 4].copy_from_slice(&summary.record_bytes.to_be_bytes());
    let given = [(FLAG_DELAY, times.delay_ms), (FLAG_TTL, times.ttl_ms)].into_iter().filter(|(_, ms)| *ms != 0);
    let flags: u8 = given.clone().map(|(flag, _)| flag).sum();
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let of_version_2 = flag(partition.is_some(), FLAG_PARTITION) | flag(schema_version != 0, FLAG_SCHEMA);
    out.put_u8(
        flags
            | flag(idempotency_key.is_some(), FLAG_KEY)
            | of_version_2
            | flag(alternate_key.is_some(), FLAG_ALTERNATE_KEY),
    );
    given.for_each(|(_, ms)| out.put_u64(ms));
    if let Some(key) = idempotency_key {
        out.put_u128(key.get());
    }
    if let Some(partition) = partition {
        out.put_u16(partition.get());
    }
    if schema_version != 0 {
        out.put_u32(schema_version);
    }
    if let Some(key) = alternate_key {
        out.put_u128(key.get());
    }
}

const FLAG_DELAY: u8 = 1;
const FLAG_TTL: u8 = 2;
const FLAG_KEY: u8 = 4;
const FLAG_PARTITION: u8 = 8;
const FLAG_SCHEMA: u8 = 16;
const FLAG_ALTERNATE_KEY: u8 = 32;

impl Field for Publish {
    fn write(&self, _: &mut BytesMut) {
        panic!("a publish is added as a run");
    }

    // Inlining saves a copy of every publish.
    #[inline(always)]
    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        Ok(Self {
            topic: TopicIncarnation::new(fields.u64()?),
            requested: Partition::new(fields.u16()?),
            producer_id: ProducerId::new(fields.u64()?),
            record: decode_record(fields)?,
        })
    }
}

impl Field for PublishBatch {
    fn write(&self, _: &mut BytesMut) {
        panic!("a publish is added as a run");
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let topic = TopicIncarnation::new(fields.u64()?);
        let requested = Partition::new(fields.u16()?);
        let producer_id = ProducerId::new(fields.u64()?);
        let count = usize::from(fields.u16()?);
        if count == 0 || count > ITEMS_MAX {
            return Err(CommandError::Field { field: "records", found: count as u64 });
        }
        let records = (0..count).map(|_| decode_record(fields)).collect::<Result<_, _>>()?;
        Ok(Self { topic, requested, producer_id, records })
    }
}

#[inline]
pub(super) fn decode_record(fields: &mut Fields) -> Result<PublishRecord, CommandError> {
    let (producer_seq, key_hash) = (ProducerSeq::new(fields.u64()?), KeyHash::new(fields.u64()?));
    let (content_hash, payload_bytes, value_bytes) = (fields.u64()?, fields.u32()?, fields.u32()?);
    let record = fields.long_bytes()?;
    let PublishExtras { times, idempotency_key, alternate_key, partition, schema_version } = decode_asked(fields)?;
    Ok(PublishRecord {
        producer_seq,
        key_hash,
        content_hash,
        payload_bytes,
        value_bytes,
        times,
        idempotency_key,
        alternate_key: alternate_key.map(Box::new),
        partition,
        schema_version,
        record,
    })
}

fn decode_asked(fields: &mut Fields) -> Result<PublishExtras, CommandError> {
    let flags = fields.u8()?;
    if flags == 0 {
        return Ok(PublishExtras::default());
    }
    if flags & !(FLAG_DELAY | FLAG_TTL | FLAG_KEY | FLAG_PARTITION | FLAG_SCHEMA | FLAG_ALTERNATE_KEY) != 0 {
        return Err(CommandError::Field { field: "flags", found: u64::from(flags) });
    }
    let mut given = |flag, field| match flags & flag {
        0 => Ok(0),
        _ => match fields.u64()? {
            0 => Err(CommandError::Field { field, found: 0 }),
            ms => Ok(ms),
        },
    };
    let times = Times { delay_ms: given(FLAG_DELAY, "delay_ms")?, ttl_ms: given(FLAG_TTL, "ttl_ms")? };
    let idempotency_key = match flags & FLAG_KEY {
        0 => None,
        _ => Some(IdempotencyKey::new(fields.u128()?)),
    };
    let partition = if flags & FLAG_PARTITION == 0 { None } else { Some(Partition::new(fields.u16()?)) };
    let schema_version = match flags & FLAG_SCHEMA {
        0 => 0,
        _ => Some(fields.u32()?)
            .filter(|version| *version != 0)
            .ok_or(CommandError::Field { field: "schema_version", found: 0 })?,
    };
    let alternate_key = if flags & FLAG_ALTERNATE_KEY == 0 { None } else { Some(IdempotencyKey::new(fields.u128()?)) };
    Ok(PublishExtras { times, idempotency_key, alternate_key, partition, schema_version })
}
