//! The commands `ChangeJob` and `SignalJob`, and their encoding.

use bytes::Bytes;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::field::{fields, variants};

/// Cancels or reschedules one message in one group. Needs apply version 3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeJob {
    pub topic: TopicIncarnation,
    /// The group's name. The group `default` is created if it is missing.
    pub group: String,
    pub partition: Partition,
    pub seq: Seq,
    /// The change.
    pub action: JobAction,
    /// A random id that makes a repeat of the request harmless; 0 for none.
    pub request_id: u64,
}

/// Stores a signal for one message in one group. Needs apply version 6.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignalJob {
    pub topic: TopicIncarnation,
    /// As in [`ChangeJob`].
    pub group: String,
    pub partition: Partition,
    pub seq: Seq,
    /// An encoded [`Signal`](crate::ledger::Signal). A text field could not hold 1 MiB.
    pub detail: Bytes,
}

/// A change to one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum JobAction {
    /// Drops the message.
    Cancel,
    /// Gives the message a new due time.
    Reschedule {
        /// The time from now until it is due.
        delay_ms: u64,
    },
    /// As `Cancel`, but also if the message is leased. It is then dropped when that lease ends. Needs apply version 5.
    CancelRunning,
    /// The cancel of a child. As `Cancel`, but a leased message finishes its run, and is dropped unless that run acks or dead-letters it.
    /// One that has superseded another is a conflict. Needs apply version 6.
    CancelAfterRun,
}

impl JobAction {
    /// The apply version that introduced this action.
    #[must_use]
    pub const fn apply_version(self) -> u32 {
        match self {
            Self::Cancel | Self::Reschedule { .. } => 3,
            Self::CancelRunning => 5,
            Self::CancelAfterRun => 6,
        }
    }
}

fields!(ChangeJob { topic, group, partition, seq, request_id, action });
fields!(SignalJob { topic, group, partition, seq, detail });
variants!(JobAction { 0 => Cancel, 1 => Reschedule { delay_ms }, 2 => CancelRunning, 3 => CancelAfterRun });
