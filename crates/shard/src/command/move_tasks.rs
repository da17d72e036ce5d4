//! The commands of [move tasks](crate::move_task), and their encoding. All need apply version 2.

use super::ITEMS_MAX;
use super::codec::{CommandError, Fields, put_text};
use crate::move_task::MoveStatus;
use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::{KeyHash, Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// Starts a task that moves the messages which are visible in a topic's queue. A missing queue is created.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct StartMove {
    /// The source.
    pub topic: TopicIncarnation,
    /// See [`MoveTask::destination`](crate::MoveTask::destination).
    pub destination: Option<String>,
    /// The most messages per second; never 0.
    pub rate: Option<u32>,
}

/// Moves the next messages of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveMessages {
    /// The source.
    pub topic: TopicIncarnation,
    /// The task's id.
    pub task: u64,
    /// The partition, which must be the one that the task is at.
    pub partition: Partition,
    /// The task's next position. Messages below it that are not listed stay in the source.
    pub end: Seq,
    /// At most [`ITEMS_MAX`] messages, by ascending sequence.
    pub messages: Vec<MovedMessage>,
}

/// A message of the source, and the record that replaces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovedMessage {
    /// Its sequence in the source.
    pub seq: Seq,
    /// The destination.
    pub to: TopicIncarnation,
    /// The hash of its key.
    pub key_hash: KeyHash,
    /// The size of the new record's key, headers and value.
    pub payload_bytes: u32,
    /// The new record (see [`crate::record`]).
    pub record: Bytes,
}

/// Ends a running task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct EndMove {
    /// The source.
    pub topic: TopicIncarnation,
    /// The task's id.
    pub task: u64,
    /// Its final status.
    pub status: MoveStatus,
}

pub(super) fn put_start(out: &mut BytesMut, start: &StartMove) {
    out.put_u64(start.topic.get());
    put_text(out, start.destination.as_deref().unwrap_or_default());
    out.put_u32(start.rate.unwrap_or(0));
}

pub(super) fn get_start(fields: &mut Fields) -> Result<StartMove, CommandError> {
    Ok(StartMove {
        topic: fields.topic()?,
        destination: Some(fields.text()?).filter(|name| !name.is_empty()),
        rate: Some(fields.u32()?).filter(|rate| *rate != 0),
    })
}

pub(super) fn put_messages(out: &mut BytesMut, command: &MoveMessages) {
    out.put_u64(command.topic.get());
    out.put_u64(command.task);
    out.put_u16(command.partition.get());
    out.put_u64(command.end.get());
    out.put_u16(u16::try_from(command.messages.len()).expect("a command moves at most ITEMS_MAX messages"));
    for message in &command.messages {
        [message.seq.get(), message.to.get(), message.key_hash.get()].into_iter().for_each(|field| out.put_u64(field));
        out.put_u32(message.payload_bytes);
        out.put_u32(u32::try_from(message.record.len()).expect("a record fits in a frame"));
        out.put_slice(&message.record);
    }
}

pub(super) fn get_messages(fields: &mut Fields) -> Result<MoveMessages, CommandError> {
    let (topic, task) = (fields.topic()?, fields.u64()?);
    let (partition, end) = (Partition::new(fields.u16()?), Seq::new(fields.u64()?));
    let message = |fields: &mut Fields| {
        Ok(MovedMessage {
            seq: Seq::new(fields.u64()?),
            to: fields.topic()?,
            key_hash: KeyHash::new(fields.u64()?),
            payload_bytes: fields.u32()?,
            record: fields.long_bytes()?,
        })
    };
    let messages = (0..fields.count("messages", ITEMS_MAX)?).map(|_| message(fields)).collect::<Result<_, _>>()?;
    Ok(MoveMessages { topic, task, partition, end, messages })
}

pub(super) fn put_end(out: &mut BytesMut, end: &EndMove) {
    out.put_u64(end.topic.get());
    out.put_u64(end.task);
    out.put_u8(end.status.number());
}

pub(super) fn get_end(fields: &mut Fields) -> Result<EndMove, CommandError> {
    let (topic, task, number) = (fields.topic()?, fields.u64()?, fields.u8()?);
    let status = MoveStatus::from_number(number).filter(|status| *status != MoveStatus::Running);
    Ok(EndMove {
        topic,
        task,
        status: status.ok_or(CommandError::Field { field: "status", found: u64::from(number) })?,
    })
}
