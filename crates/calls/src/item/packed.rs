//! Fixed layouts for the outputs that a stream has once per message: deliveries, and the replies to single publishes and routes.
//!
//! An item is a kind byte, the connection and a list that fills the rest. Integers are big-endian.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use mortarmq_shard::record::Record;
use mortarmq_shard::{Published, RouteResult, Routed};
use mortarmq_types::{
    Attempt, Cause, CommitIndex, ConnectionId, DeliveryId, Epoch, MonotonicTime, Partition, Position, ProducerId,
    ProducerSeq, Seq, TopicIncarnation, WallTime,
};

use crate::{Delivery, Reply, Response, StreamOutput, ToFollower};

/// The kinds. As MessagePack they would be integers, which no item is.
pub(super) const DELIVERIES: u8 = 1;
pub(super) const PUBLISHED: u8 = 2;
pub(super) const ROUTED: u8 = 3;

/// Appends an output if it has a fixed layout. Returns whether it did.
pub(super) fn encode(connection: ConnectionId, output: &StreamOutput, out: &mut BytesMut) -> bool {
    match output {
        StreamOutput::Deliveries { subscription, ownership_epoch, messages } => {
            out.reserve(output.delivery_bytes() as usize);
            out.put_u8(DELIVERIES);
            out.put_u64(connection.get());
            out.put_u16(*subscription);
            out.put_u64(*ownership_epoch);

            for message in messages {
                put_delivery(out, message);
            }
            true
        }
        StreamOutput::Replies(replies) => encode_replies(connection, replies, out),
        StreamOutput::Notice { .. } | StreamOutput::PullEnded { .. } => false,
    }
}

/// Appends replies if all are for stored publishes, or all for stored routes.
fn encode_replies(connection: ConnectionId, replies: &[Reply], out: &mut BytesMut) -> bool {
    let are_routed = matches!(replies, [Reply { result: Ok(Response::Routed(_)), .. }, ..]);
    let start = out.len();
    out.put_u8(if are_routed { ROUTED } else { PUBLISHED });
    out.put_u64(connection.get());

    for reply in replies {
        put_position(out, reply.position);
        match reply.result {
            Ok(Response::Published(Published { partition, seq, deduplicated })) if !are_routed => {
                out.put_u16(partition.get());
                out.put_u64(seq.get());
                out.put_u8(deduplicated.into());
            }
            Ok(Response::Routed(Routed { result: RouteResult::Stored { copies }, deduplicated, .. })) if are_routed => {
                out.put_u32(copies);
                out.put_u8(deduplicated.into());
            }
            _ => {
                out.truncate(start);
                return false;
            }
        }
    }
    true
}

pub(super) fn decode_deliveries(bytes: &[u8]) -> io::Result<ToFollower> {
    // A slice of the link's buffer would let a slow client keep the messages of all others in memory.
    let mut input = Bytes::copy_from_slice(bytes);
    let connection = ConnectionId::new(input.try_get_u64()?);
    let subscription = input.try_get_u16()?;
    let ownership_epoch = input.try_get_u64()?;

    let mut messages = Vec::new();
    while input.has_remaining() {
        messages.push(get_delivery(&mut input)?);
    }
    messages.shrink_to_fit();
    Ok(ToFollower::Stream(connection, StreamOutput::Deliveries { subscription, ownership_epoch, messages }))
}

pub(super) fn decode_replies(kind: u8, mut input: &[u8]) -> io::Result<ToFollower> {
    let connection = ConnectionId::new(input.try_get_u64()?);

    let mut replies = Vec::new();
    while input.has_remaining() {
        let position = get_position(&mut input)?;
        let response = if kind == ROUTED {
            let result = RouteResult::Stored { copies: input.try_get_u32()? };
            Response::Routed(Routed { deduplicated: input.try_get_u8()? != 0, ..Routed::first(result) })
        } else {
            Response::Published(Published {
                partition: Partition::new(input.try_get_u16()?),
                seq: Seq::new(input.try_get_u64()?),
                deduplicated: input.try_get_u8()? != 0,
            })
        };
        replies.push(Reply { position, result: Ok(response) });
    }
    Ok(ToFollower::Stream(connection, StreamOutput::Replies(replies)))
}

fn put_delivery(out: &mut BytesMut, message: &Delivery) {
    out.put_u64(message.topic.get());
    out.put_u16(message.partition.get());
    out.put_u64(message.seq.get());
    out.put_u64(message.delivery_id.get());
    out.put_u32(message.attempt.get());
    out.put_u8(message.cause.number());
    out.put_u64(message.previous.get());
    out.put_u64(message.lease_until.get());
    out.put_u64(message.send_before.get());
    out.put_u64(message.published_at.get());
    put_position(out, message.position);
    out.put_u32(message.first_received);

    let record = &message.record;
    out.put_u64(record.producer_id.get());
    out.put_u64(record.producer_seq.get());
    out.put_u8(record.has_headers.into());
    out.put_u32(u32::try_from(record.body().len()).expect("a record fits in a frame"));
    out.put_slice(record.body());
}

fn get_delivery(input: &mut Bytes) -> io::Result<Delivery> {
    Ok(Delivery {
        topic: TopicIncarnation::new(input.try_get_u64()?),
        partition: Partition::new(input.try_get_u16()?),
        seq: Seq::new(input.try_get_u64()?),
        delivery_id: DeliveryId::new(input.try_get_u64()?),
        attempt: Attempt::new(input.try_get_u32()?),
        cause: Cause::from_number(input.try_get_u8()?).ok_or(io::ErrorKind::InvalidData)?,
        previous: DeliveryId::new(input.try_get_u64()?),
        lease_until: MonotonicTime::new(input.try_get_u64()?),
        send_before: MonotonicTime::new(input.try_get_u64()?),
        published_at: WallTime::new(input.try_get_u64()?),
        position: get_position(input)?,
        first_received: input.try_get_u32()?,
        record: get_record(input)?,
        salt: None,
    })
}

fn get_record(input: &mut Bytes) -> io::Result<Record> {
    let producer_id = ProducerId::new(input.try_get_u64()?);
    let producer_seq = ProducerSeq::new(input.try_get_u64()?);
    let has_headers = input.try_get_u8()? != 0;

    let length = input.try_get_u32()? as usize;
    if length > input.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Record::from_verified(producer_id, producer_seq, has_headers, input.split_to(length)))
}

fn put_position(out: &mut BytesMut, position: Position) {
    out.put_u64(position.epoch.get());
    out.put_u64(position.commit_index.get());
}

fn get_position(input: &mut impl bytes::Buf) -> io::Result<Position> {
    Ok(Position { epoch: Epoch::new(input.try_get_u64()?), commit_index: CommitIndex::new(input.try_get_u64()?) })
}
