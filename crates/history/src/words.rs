//! The enumerations of the format: fields that take one of a fixed set of values.

use serde::{Deserialize, Serialize};
use strum::{Display, EnumIter, EnumString, IntoStaticStr};

/// The result of a call, as observed by the client.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, EnumIter, EnumString, IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Outcome {
    /// The broker confirmed the operation.
    Ok,
    /// The broker rejected the operation, and it had no effect.
    Refused,
    /// The operation may or may not have taken effect: there was no response, or an inconclusive one.
    Unknown,
}

impl Outcome {
    /// Returns the name in the file.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// The reason that the broker gives for a delivery.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, EnumIter, EnumString, IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Cause {
    /// This is the first delivery of the message to the group.
    First,
    /// The lease of the previous delivery expired.
    LeaseExpired,
    /// The previous delivery was nacked.
    Nacked,
    /// The previous delivery was released or revoked, or an earlier message with the same key that was delivered
    /// together with it returned to the queue.
    Released,
    /// The session of the previous consumer ended.
    ConsumerLost,
    /// An operator redrove the message's dead letter.
    Redriven,
    /// An operator rewound the group.
    Replayed,
}

impl Cause {
    /// Returns the name in the file.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// The action that a nack requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, EnumIter, EnumString)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum NackTo {
    /// Retry the message, or dead-letter it if no attempts remain.
    Retry,
    /// Dead-letter the message.
    Dead,
    /// Return the message to the queue without counting an attempt.
    Release,
}

/// The type of an admin operation or membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Display, EnumIter, EnumString, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum OperateKind {
    /// Dead letters were redriven.
    Redrive,
    /// The group was rewound.
    Replay,
    /// The group's unsettled messages were dropped.
    Purge,
    /// A consumer left or was closed.
    Leave,
    /// A consumer lost a partition.
    Revoke,
    /// The group's topic was attached to its `source` as a child.
    Attach {
        /// How long after its commit a message is copied; 0 for at once.
        delay_ms: u64,
    },
    /// The link from the group's `source` ended.
    Detach,
}

/// The ordering guarantee of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Display, EnumIter, EnumString)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Order {
    /// Messages with the same key are delivered in order.
    Key,
    /// No ordering is checked. Every value other than `key` is parsed as this.
    None,
}

/// The meaning of an ack or an extend under a visibility timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Visibility {
    /// An ack of the message. It succeeds whatever happened since its delivery, and ends any later lease.
    AckMessage,
    /// An ack that may succeed after its lease has ended, but not after a later delivery.
    AckHidden,
    /// An extend that may shorten its lease, or hide the message after the lease has ended. With 0 ms it nacks a live lease.
    Hide,
    /// An extend by a repeated receive. It needs a live lease, and may shorten it.
    Repeat,
}

/// What an `operate` record did instead of its [kind](OperateKind).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OperateAction {
    /// A purge of one message that is not leased. Once it is confirmed, the message is not delivered to the group again.
    Cancel,
    /// A revoke that ends no lease, but changes the due time of one message.
    Reschedule,
    /// A revoke that ends no lease, but pauses the group.
    Pause,
    /// A revoke that ends no lease, but resumes the group.
    Resume,
    /// A revoke that ends no lease, but sets the group's limit on the leases of one key; 0 = none.
    LimitKeys(u32),
    /// A purge that changes nothing. The broker has reported that a later message of the same key superseded this one.
    Superseded,
}

impl OperateAction {
    /// The kind of the records that can have this action.
    #[must_use]
    pub const fn kind(self) -> OperateKind {
        match self {
            Self::Cancel | Self::Superseded => OperateKind::Purge,
            Self::Reschedule | Self::Pause | Self::Resume | Self::LimitKeys(_) => OperateKind::Revoke,
        }
    }

    pub(crate) const fn needs_message(self) -> bool {
        matches!(self, Self::Cancel | Self::Superseded | Self::Reschedule)
    }
}
