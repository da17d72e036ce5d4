//! The wire format of forwarding messages.
//!
//! Integers are big-endian; a string is a u32 length followed by UTF-8. A message carries its own length and ends with a checksum
//! of all preceding bytes. Publishes are validated command by command, because they enter the log unchanged.
//!
//! | offset | field | meaning, or the fault it guards against |
//! |---|---|---|
//! | 0 | magic `MMQF`, version u16 | another protocol, another version |
//! | 6 | kind u8, flags u8 | kind 1 is requests, 2 is responses; no flags are defined; other values are rejected |
//! | 8 | bytes u32 | total length |
//! | 12 | shard u32 | a message for another shard |
//! | 16 | from u64, to u64 | Raft ids, which differ between incarnations of a node's data |
//! | 32 | incarnation u64, epoch u64 | the stream; guards against messages from an earlier process or leadership |
//! | 48 | number u64 | the first request's number; in responses, the highest accepted |
//! | 56 | answered u64 | the forwarder has all responses up to this number; 0 in responses |
//! | 64 | count u32 | number of requests or responses |
//! | 68 | requests or responses | see below |
//! | end − 4 | crc u32 | CRC32C of all the above |
//!
//! A request is kind u8, then by kind: (1) topic u64, commands u32, their bytes with a u32 length; (2) name, partitions u16,
//! options; (3) name; (4) count u32, names.
//!
//! A response is number u64 and slots u32. Each slot is epoch u64, `commit_index` u64, kind u8, then by kind: (0) code u16,
//! outcome u8, `retry_after_ms` u32, text; (1) topic u64, name, partitions u16, existed u8; (2) existed u8; (3) leader u16,
//! `leader_epoch` u64, count u32, and per topic: topic u64, name, partitions u16, `created_epoch` u64; (4) one publish result:
//! partition u16, sequence u64, deduplicated u8; (5) count u32, publish results.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_calls::Failure;
use mortarmq_shard::{CommandError, PublishRun, Published};
use mortarmq_types::{CommitIndex, Epoch, NodeId, Partition, Position, Seq, ShardId, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome};
use thiserror::Error;

use super::message::{ForwardBody, ForwardMessage, StreamId};
use crate::api::reply::{Reply, Response};
use crate::api::request::Request;
use crate::api::views::metadata::{MetadataView, TopicMetadata};

/// A forwarding message could not be decoded. The caller must drop it; anything important is retransmitted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ForwardBytesError {
    /// The length differs from the length field, or is below the minimum.
    #[error("forwarding message has {found} bytes, expected {expected}")]
    Length {
        /// The actual length.
        found: usize,
        /// The expected length.
        expected: u64,
    },
    /// The magic number is wrong.
    #[error("forwarding message has magic number {found:08x}, expected MMQF")]
    Magic {
        /// The first four bytes.
        found: u32,
    },
    /// A version that this build does not know (P11).
    #[error("forwarding message has version {found}; this build reads version {VERSION}")]
    UnknownVersion {
        /// The version found.
        found: u16,
    },
    /// The checksum does not match.
    #[error("forwarding message fails its checksum")]
    Checksum,
    /// A field has a value that this version does not define.
    #[error("forwarding message has unknown {field} {found}")]
    Unknown {
        /// The field.
        field: &'static str,
        /// The value found.
        found: u64,
    },
    /// The fields do not add up to the message length, although the checksum matches.
    #[error("forwarding message has fields that do not add up to its length")]
    Pieces,
    /// A string is not valid UTF-8.
    #[error("forwarding message contains invalid UTF-8")]
    Text,
    /// A publish command is malformed.
    #[error("forwarding message contains a malformed publish")]
    Publish(#[source] CommandError),
}

impl ForwardMessage {
    /// Whether `bytes` start with the magic number of a forwarding message.
    #[must_use]
    pub fn is_one(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC.to_be_bytes())
    }

    /// Appends the encoded message to `out`.
    ///
    /// # Panics
    /// If the message holds a kind of request that is never forwarded, or a response to one.
    pub fn encode(&self, shard: ShardId, out: &mut BytesMut) {
        let begin = out.len();
        let (kind, number, answered, count) = match &self.body {
            ForwardBody::Ask { first, answered, requests } => (KIND_ASK, *first, *answered, requests.len()),
            ForwardBody::Answers { taken, answers } => (KIND_ANSWERS, *taken, 0, answers.len()),
        };
        out.put_u32(MAGIC);
        out.put_u16(VERSION);
        out.put_u8(kind);
        out.put_u8(0);
        out.put_u32(0);
        out.put_u32(shard.get());
        for number in [self.from, self.to, self.stream.incarnation, self.stream.epoch.get(), number, answered] {
            out.put_u64(number);
        }
        put_count(out, count);
        match &self.body {
            ForwardBody::Ask { requests, .. } => requests.iter().for_each(|request| put_request(out, request)),
            ForwardBody::Answers { answers, .. } => {
                for (number, replies) in answers {
                    out.put_u64(*number);
                    put_count(out, replies.len());
                    replies.iter().for_each(|reply| put_reply(out, reply));
                }
            }
        }
        let bytes = u32::try_from(out.len() - begin + CRC_BYTES).expect("a message is a few frames at most");
        out[begin + LENGTH_AT..begin + LENGTH_AT + 4].copy_from_slice(&bytes.to_be_bytes());
        let crc = crc32c::crc32c(&out[begin..]);
        out.put_u32(crc);
    }

    /// Decodes a message that spans exactly `bytes`.
    ///
    /// # Errors
    /// [`ForwardBytesError`] for any input that [`ForwardMessage::encode`] does not produce.
    /// # Source
    /// P11: the content of a publish goes into the log.
    pub fn decode(bytes: Bytes) -> Result<(ShardId, Self), ForwardBytesError> {
        let mut fields = Fields(open(bytes)?);
        fields.0.advance(KIND_AT);
        let kind = fields.u8()?;
        let flags = fields.u8()?;
        if flags != 0 {
            return Err(ForwardBytesError::Unknown { field: "flags", found: u64::from(flags) });
        }
        fields.u32()?;
        let shard = ShardId::new(fields.u32()?);
        let (from, to) = (fields.u64()?, fields.u64()?);
        let stream = StreamId { incarnation: fields.u64()?, epoch: Epoch::new(fields.u64()?) };
        let (number, answered) = (fields.u64()?, fields.u64()?);
        let body = match kind {
            // The upper bound keeps the following request numbers from overflowing.
            KIND_ASK if number == 0 || number > NUMBER_MAX => {
                return Err(ForwardBytesError::Unknown { field: "number", found: number });
            }
            KIND_ASK => ForwardBody::Ask { first: number, answered, requests: fields.list(Fields::request)? },
            KIND_ANSWERS if answered == 0 => {
                let answers = fields.list(|fields| Ok((fields.u64()?, fields.list(Fields::reply)?)))?;
                ForwardBody::Answers { taken: number, answers }
            }
            KIND_ANSWERS => return Err(ForwardBytesError::Unknown { field: "answered", found: answered }),
            other => return Err(ForwardBytesError::Unknown { field: "kind", found: u64::from(other) }),
        };
        if fields.0.is_empty() { Ok((shard, Self { from, to, stream, body })) } else { Err(ForwardBytesError::Pieces) }
    }
}

/// Validates magic, version, length and checksum. Returns the bytes without the checksum.
fn open(mut bytes: Bytes) -> Result<Bytes, ForwardBytesError> {
    let found = bytes.len();
    let least = HEADER_BYTES + CRC_BYTES;
    if found < least {
        return Err(ForwardBytesError::Length { found, expected: least as u64 });
    }
    let mut head = &bytes[..HEADER_BYTES];
    let (magic, version) = (head.get_u32(), head.get_u16());
    if magic != MAGIC {
        return Err(ForwardBytesError::Magic { found: magic });
    }
    if version != VERSION {
        return Err(ForwardBytesError::UnknownVersion { found: version });
    }
    head.advance(LENGTH_AT - KIND_AT);
    let expected = head.get_u32();
    if expected as usize != found {
        return Err(ForwardBytesError::Length { found, expected: u64::from(expected) });
    }
    let mut crc = bytes.split_off(found - CRC_BYTES);
    if crc.get_u32() != crc32c::crc32c(&bytes) {
        return Err(ForwardBytesError::Checksum);
    }
    Ok(bytes)
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32(u32::try_from(count).expect("counts are bounded by windows"));
}

fn put_text(out: &mut BytesMut, text: &str) {
    put_count(out, text.len());
    out.put_slice(text.as_bytes());
}

fn put_request(out: &mut BytesMut, request: &Request) {
    match request {
        Request::Publish(run) => {
            out.put_u8(REQUEST_PUBLISH);
            out.put_u64(run.topic.get());
            out.put_u32(run.count);
            put_count(out, run.commands.len());
            out.put_slice(&run.commands);
        }
        Request::Declare { name, partitions, options } => {
            out.put_u8(REQUEST_DECLARE);
            put_text(out, name);
            out.put_u16(*partitions);
            put_text(out, options);
        }
        Request::Delete { name } => {
            out.put_u8(REQUEST_DELETE);
            put_text(out, name);
        }
        Request::DeclareOwned { name, partitions, options, owner } => {
            out.put_u8(REQUEST_DECLARE_OWNED);
            put_text(out, name);
            out.put_u16(*partitions);
            put_text(out, options);
            put_text(out, owner);
        }
        Request::DeleteOwned { name, owner } => {
            out.put_u8(REQUEST_DELETE_OWNED);
            put_text(out, name);
            put_text(out, owner);
        }
        Request::Metadata { names } => {
            out.put_u8(REQUEST_METADATA);
            put_count(out, names.len());
            names.iter().for_each(|name| put_text(out, name));
        }
        other @ (Request::Ping
        | Request::Refused(_)
        | Request::Subscribe(_)
        | Request::Credit { .. }
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::SettleGroup { .. }
        | Request::Transaction { .. }
        | Request::Resume(_)
        | Request::ConfirmNotice { .. }
        | Request::Heartbeat { .. }) => panic!("{other:?} is not forwarded"),
    }
}

fn put_reply(out: &mut BytesMut, reply: &Reply) {
    out.put_u64(reply.position.epoch.get());
    out.put_u64(reply.position.commit_index.get());
    match &reply.result {
        Err(failure) => {
            out.put_u8(REPLY_FAILURE);
            out.put_u16(failure.code.number());
            out.put_u8(failure.outcome.number());
            out.put_u32(failure.retry_after_ms);
            put_text(out, &failure.message);
        }
        Ok(Response::Declared { topic, name, partitions, existed }) => {
            out.put_u8(REPLY_DECLARED);
            out.put_u64(topic.get());
            put_text(out, name);
            out.put_u16(*partitions);
            out.put_u8(u8::from(*existed));
        }
        Ok(Response::Deleted { existed }) => {
            out.put_u8(REPLY_DELETED);
            out.put_u8(u8::from(*existed));
        }
        Ok(Response::Metadata(view)) => {
            out.put_u8(REPLY_METADATA);
            out.put_u16(view.leader.get());
            out.put_u64(view.leader_epoch.get());
            put_count(out, view.topics.len());
            for topic in &view.topics {
                out.put_u64(topic.topic.get());
                put_text(out, &topic.name);
                out.put_u16(topic.partitions | if topic.has_priorities { PRIORITIES_BIT } else { 0 });
                out.put_u64(topic.created_epoch.get());
            }
        }
        Ok(Response::Published(published)) => {
            out.put_u8(REPLY_PUBLISHED);
            put_published(out, published);
        }
        Ok(Response::PublishedBatch(published)) => {
            out.put_u8(REPLY_BATCH);
            put_count(out, published.len());
            published.iter().for_each(|published| put_published(out, published));
        }
        Ok(
            other @ (Response::Pong
            | Response::Subscribed { .. }
            | Response::Credit(_)
            | Response::Settled(_)
            | Response::AlreadyAcked { .. }
            | Response::Heartbeat),
        ) => {
            panic!("{other:?} is not a response to a forwarded request")
        }
    }
}

fn put_published(out: &mut BytesMut, published: &Published) {
    out.put_u16(published.partition.get());
    out.put_u64(published.seq.get());
    out.put_u8(u8::from(published.deduplicated));
}

/// A cursor over the remaining bytes.
struct Fields(Bytes);

type Read<T> = Result<T, ForwardBytesError>;

impl Fields {
    fn take(&mut self, count: usize) -> Read<Bytes> {
        if count > self.0.len() { Err(ForwardBytesError::Pieces) } else { Ok(self.0.split_to(count)) }
    }

    fn u8(&mut self) -> Read<u8> {
        Ok(self.take(1)?.get_u8())
    }

    fn u16(&mut self) -> Read<u16> {
        Ok(self.take(2)?.get_u16())
    }

    fn u32(&mut self) -> Read<u32> {
        Ok(self.take(4)?.get_u32())
    }

    fn u64(&mut self) -> Read<u64> {
        Ok(self.take(8)?.get_u64())
    }

    fn flag(&mut self, field: &'static str) -> Read<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(ForwardBytesError::Unknown { field, found: u64::from(other) }),
        }
    }

    fn text(&mut self) -> Read<String> {
        let count = self.u32()? as usize;
        String::from_utf8(self.take(count)?.to_vec()).map_err(|_| ForwardBytesError::Text)
    }

    /// Reads a list. The count is untrusted, so memory is allocated per item, and each item consumes input.
    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Read<T>) -> Read<Vec<T>> {
        let count = self.u32()?;
        let mut list = Vec::new();
        for _ in 0..count {
            list.push(item(self)?);
        }
        Ok(list)
    }

    fn request(&mut self) -> Read<Request> {
        match self.u8()? {
            REQUEST_PUBLISH => {
                let (topic, count) = (TopicIncarnation::new(self.u64()?), self.u32()?);
                let bytes = self.u32()? as usize;
                let run = PublishRun { topic, count, commands: self.take(bytes)? };
                if count == 0 {
                    return Err(ForwardBytesError::Unknown { field: "commands", found: 0 });
                }
                run.check().map_err(ForwardBytesError::Publish)?;
                Ok(Request::Publish(run))
            }
            REQUEST_DECLARE => {
                Ok(Request::Declare { name: self.text()?, partitions: self.u16()?, options: self.text()? })
            }
            REQUEST_DELETE => Ok(Request::Delete { name: self.text()? }),
            REQUEST_DECLARE_OWNED => Ok(Request::DeclareOwned {
                name: self.text()?,
                partitions: self.u16()?,
                options: self.text()?,
                owner: self.text()?,
            }),
            REQUEST_DELETE_OWNED => Ok(Request::DeleteOwned { name: self.text()?, owner: self.text()? }),
            REQUEST_METADATA => Ok(Request::Metadata { names: self.list(Self::text)? }),
            other => Err(ForwardBytesError::Unknown { field: "request", found: u64::from(other) }),
        }
    }

    fn reply(&mut self) -> Read<Reply> {
        let position = Position { epoch: Epoch::new(self.u64()?), commit_index: CommitIndex::new(self.u64()?) };
        let result = match self.u8()? {
            REPLY_FAILURE => Err(self.failure()?),
            REPLY_DECLARED => Ok(Response::Declared {
                topic: TopicIncarnation::new(self.u64()?),
                name: self.text()?,
                partitions: self.u16()?,
                existed: self.flag("existed")?,
            }),
            REPLY_DELETED => Ok(Response::Deleted { existed: self.flag("existed")? }),
            REPLY_METADATA => Ok(Response::Metadata(MetadataView {
                leader: NodeId::new(self.u16()?),
                leader_epoch: Epoch::new(self.u64()?),
                topics: self.list(Self::topic)?,
            })),
            REPLY_PUBLISHED => Ok(Response::Published(self.published()?)),
            REPLY_BATCH => Ok(Response::PublishedBatch(self.list(Self::published)?)),
            other => return Err(ForwardBytesError::Unknown { field: "reply", found: u64::from(other) }),
        };
        Ok(Reply { position, result })
    }

    fn failure(&mut self) -> Read<Failure> {
        let (code, outcome, retry_after_ms) = (self.u16()?, self.u8()?, self.u32()?);
        let unknown = |field, found| ForwardBytesError::Unknown { field, found };
        Ok(Failure {
            code: ErrorCode::from_number(code).ok_or_else(|| unknown("code", u64::from(code)))?,
            outcome: Outcome::from_number(outcome).ok_or_else(|| unknown("outcome", u64::from(outcome)))?,
            message: self.text()?,
            retry_after_ms,
        })
    }

    fn topic(&mut self) -> Read<TopicMetadata> {
        let topic = TopicIncarnation::new(self.u64()?);
        let name = self.text()?;
        let partitions = self.u16()?;
        Ok(TopicMetadata {
            topic,
            name,
            partitions: partitions & !PRIORITIES_BIT,
            has_priorities: partitions & PRIORITIES_BIT != 0,
            created_epoch: Epoch::new(self.u64()?),
        })
    }

    fn published(&mut self) -> Read<Published> {
        Ok(Published {
            partition: Partition::new(self.u16()?),
            seq: Seq::new(self.u64()?),
            deduplicated: self.flag("deduplicated")?,
        })
    }
}

const MAGIC: u32 = u32::from_be_bytes(*b"MMQF");
const VERSION: u16 = 1;
const KIND_AT: usize = 6;
const LENGTH_AT: usize = 8;
const HEADER_BYTES: usize = 68;
const CRC_BYTES: usize = 4;
const KIND_ASK: u8 = 1;
const KIND_ANSWERS: u8 = 2;
/// More requests than any leadership will see.
const NUMBER_MAX: u64 = 1 << 62;

const REQUEST_PUBLISH: u8 = 1;
const REQUEST_DECLARE: u8 = 2;
const REQUEST_DELETE: u8 = 3;
const REQUEST_METADATA: u8 = 4;
const REQUEST_DECLARE_OWNED: u8 = 5;
const REQUEST_DELETE_OWNED: u8 = 6;

const REPLY_FAILURE: u8 = 0;
const REPLY_DECLARED: u8 = 1;
const REPLY_DELETED: u8 = 2;
/// Marks the partition count of a topic with priorities. None exists while the cluster has a node that does not know this bit.
const PRIORITIES_BIT: u16 = 1 << 15;
const REPLY_METADATA: u8 = 3;
const REPLY_PUBLISHED: u8 = 4;
const REPLY_BATCH: u8 = 5;

#[cfg(test)]
mod tests;
