//! Decodes the requests that release 0.2.0 forwards, and encodes their responses.
//!
//! Integers are big-endian. A string or list starts with its length as a u32.
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | magic `MMQF`, version, kind, flags | 4, 2, 1, 1 | kind 1 is requests, and 2 is responses |
//! | length, shard | 4, 4 | the length of the whole message |
//! | from, to, incarnation, epoch | 4 × 8 | see [`Header`] |
//! | number | 8 | the first request's number; in responses, the highest accepted |
//! | acked | 8 | the forwarder has all responses up to this number; 0 in responses |
//! | list | n | requests or responses |
//! | checksum | 4 | CRC32C of all the above |

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use mortarmq_calls::{Reply, Request, Response};
use mortarmq_shard::{PublishRun, Published};
use mortarmq_types::TopicIncarnation;

/// Identifies a forwarder and its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    shard: u32,
    /// The Raft ids.
    pub(super) follower: u64,
    pub(super) leader: u64,
    /// The follower's process.
    incarnation: u64,
    pub(super) epoch: u64,
}

/// Requests, numbered from `first`. An empty list asks for the responses after `acked` again.
#[derive(Debug)]
pub(super) struct Requests {
    pub(super) first: u64,
    pub(super) acked: u64,
    pub(super) requests: Vec<Request>,
}

/// Decodes a message; `None` for anything that 0.2.0 does not send (P11).
pub(super) fn decode(mut input: Bytes) -> Option<(Header, Requests)> {
    let length = input.len();
    if length < EMPTY_BYTES || input.split_off(length - 4).get_u32() != crc32c::crc32c(&input) {
        return None;
    }
    if input.split_to(REQUESTS.len()) != REQUESTS || input.get_u32() as usize != length {
        return None;
    }

    let shard = input.get_u32();
    let [follower, leader, incarnation, epoch, first, acked] = std::array::from_fn(|_| input.get_u64());
    let requests = get_list(&mut input, get_request)?;

    let header = Header { shard, follower, leader, incarnation, epoch };
    input.is_empty().then_some((header, Requests { first, acked, requests }))
}

fn get_request(input: &mut Bytes) -> Option<Request> {
    match input.try_get_u8().ok()? {
        1 => {
            let topic = TopicIncarnation::new(input.try_get_u64().ok()?);
            let run = PublishRun { topic, count: input.try_get_u32().ok()?, commands: get_bytes(input)? };
            // The commands enter the log unchanged.
            (run.count > 0 && run.check().is_ok()).then_some(Request::Publish(run))
        }
        2 => {
            let name = get_text(input)?;
            Some(Request::Declare { name, partitions: input.try_get_u16().ok()?, options: get_text(input)? })
        }
        3 => Some(Request::Delete { name: get_text(input)? }),
        4 => Some(Request::Metadata { names: get_list(input, get_text)? }),
        _ => None,
    }
}

fn get_list<T>(input: &mut Bytes, get_item: fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    (0..input.try_get_u32().ok()?).map(|_| get_item(input)).collect()
}

fn get_bytes(input: &mut Bytes) -> Option<Bytes> {
    let length = input.try_get_u32().ok()? as usize;
    (length <= input.len()).then(|| input.split_to(length))
}

fn get_text(input: &mut Bytes) -> Option<String> {
    String::from_utf8(get_bytes(input)?.to_vec()).ok()
}

/// Encodes a message around `count` encoded responses.
pub(super) fn encode(header: Header, accepted: u64, count: usize, responses: &[u8]) -> Bytes {
    let mut out = BytesMut::from(RESPONSES);
    put_length(&mut out, EMPTY_BYTES + responses.len());
    out.put_u32(header.shard);
    for number in [header.leader, header.follower, header.incarnation, header.epoch, accepted, 0] {
        out.put_u64(number);
    }
    put_length(&mut out, count);
    out.put_slice(responses);

    let checksum = crc32c::crc32c(&out);
    out.put_u32(checksum);
    out.freeze()
}

/// Encodes the replies to one request.
pub(super) fn encode_response(number: u64, replies: impl ExactSizeIterator<Item = Reply>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u64(number);
    put_length(&mut out, replies.len());

    for reply in replies {
        put_reply(&mut out, &reply);
    }
    out.freeze()
}

fn put_reply(out: &mut BytesMut, reply: &Reply) {
    out.put_u64(reply.position.epoch.get());
    out.put_u64(reply.position.commit_index.get());
    match &reply.result {
        Err(failure) => {
            out.put_u8(0);
            out.put_u16(failure.code.number());
            out.put_u8(failure.outcome.number());
            out.put_u32(failure.retry_after_ms);
            put_text(out, &failure.message);
        }
        Ok(Response::Declared { topic, name, partitions, existed }) => {
            out.put_u8(1);
            out.put_u64(topic.get());
            put_text(out, name);
            out.put_u16(*partitions);
            out.put_u8(u8::from(*existed));
        }
        Ok(Response::Deleted { existed }) => {
            out.put_u8(2);
            out.put_u8(u8::from(*existed));
        }
        Ok(Response::Metadata(view)) => {
            out.put_u8(3);
            out.put_u16(view.leader.get());
            out.put_u64(view.leader_epoch.get());
            put_length(out, view.topics.len());
            for topic in &view.topics {
                out.put_u64(topic.topic.get());
                put_text(out, &topic.name);
                out.put_u16(topic.partitions);
                out.put_u64(topic.created_epoch.get());
            }
        }
        Ok(Response::Published(published)) => {
            out.put_u8(4);
            put_published(out, published);
        }
        Ok(Response::PublishedBatch(published)) => {
            out.put_u8(5);
            put_length(out, published.len());
            for message in published {
                put_published(out, message);
            }
        }
        Ok(other) => unreachable!("{other:?} answers no forwarded request"),
    }
}

fn put_published(out: &mut BytesMut, published: &Published) {
    out.put_u16(published.partition.get());
    out.put_u64(published.seq.get());
    out.put_u8(u8::from(published.deduplicated));
}

fn put_text(out: &mut BytesMut, text: &str) {
    put_length(out, text.len());
    out.put_slice(text.as_bytes());
}

fn put_length(out: &mut BytesMut, length: usize) {
    out.put_u32(u32::try_from(length).expect("a message has a few MiB at most"));
}

const REQUESTS: &[u8] = b"MMQF\0\x01\x01\0";
const RESPONSES: &[u8] = b"MMQF\0\x01\x02\0";
/// The length of a message with an empty list.
const EMPTY_BYTES: usize = 72;

#[cfg(test)]
mod tests;
