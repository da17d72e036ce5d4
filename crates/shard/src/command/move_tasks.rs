//! The commands of [move tasks](crate::move_task), and their encoding. All need apply version 2.

use super::codec::{CommandError, Fields};
use super::field::{Encoding, ZeroIsNone, fields};
use crate::move_task::MoveTaskStatus;
use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::{KeyHash, Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// Starts a task that moves the messages which are visible in a topic's queue. A missing queue is created.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct StartMoveTask {
    /// The source.
    pub topic: TopicIncarnation,
    /// See [`MoveTask::destination`](crate::MoveTask::destination).
    pub destination: Option<String>,
    /// The most messages per second; never 0.
    pub rate: Option<u32>,
}

/// Moves the next messages of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveTaskPage {
    /// The source.
    pub topic: TopicIncarnation,
    /// The task's id.
    pub task: u64,
    /// The partition, which must be the one that the task is at.
    pub partition: Partition,
    /// The task's next position. Messages below it that are not listed stay in the source.
    pub end: Seq,
    /// At most [`ITEMS_MAX`](super::ITEMS_MAX) messages, by ascending sequence.
    pub messages: Vec<MoveTaskMessage>,
}

/// A message of the source, and the record that replaces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveTaskMessage {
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
pub struct EndMoveTask {
    /// The source.
    pub topic: TopicIncarnation,
    /// The task's id.
    pub task: u64,
    /// Its final status.
    pub status: MoveTaskStatus,
}

fields!(StartMoveTask { topic, destination as ZeroIsNone, rate as ZeroIsNone });
fields!(MoveTaskPage { topic, task, partition, end, messages });
fields!(MoveTaskMessage { seq, to, key_hash, payload_bytes, record });
fields!(EndMoveTask { topic, task, status as NotRunning });

/// Stores the number of a status that ends a task.
struct NotRunning;

impl Encoding<MoveTaskStatus> for NotRunning {
    fn write(status: &MoveTaskStatus, out: &mut BytesMut) {
        out.put_u8(status.number());
    }

    fn read(fields: &mut Fields, name: &'static str) -> Result<MoveTaskStatus, CommandError> {
        let number = fields.u8()?;
        let status = MoveTaskStatus::from_number(number).filter(|status| *status != MoveTaskStatus::Running);
        status.ok_or(CommandError::Field { field: name, found: number.into() })
    }
}
