//! Compact form of recorded operations: names are interned numbers, message ids and keys are 64-bit hashes.

pub(crate) use mortarmq_history::{Cause, NackTo, OperateAction, OperateKind, Outcome, Visibility};

use crate::model::location::Location;
use crate::model::span::{Span, Timed};

/// The interned name of a group, topic or client.
pub(crate) type Name = u32;
/// The hash of a message id. With ten million ids, the probability of a collision is 3 in a million.
pub(crate) type MsgId = u64;
/// A message's partition and sequence.
pub(crate) type Position = (u32, u64);

/// Whether the cause is a redrive or replay, which resets the attempt count.
pub(crate) fn is_brought_back(cause: Option<Cause>) -> bool {
    matches!(cause, Some(Cause::Redriven | Cause::Replayed))
}

/// A message sent to a topic.
#[derive(Debug, Clone)]
pub(crate) struct Publish {
    pub span: Span,
    /// The span in which it may have been stored. Same as `span`, except that a duplicate was stored at an earlier index,
    /// possibly by an unrecorded attempt, because a forwarding node retries publishes.
    pub stored: Span,
    pub outcome: Outcome,
    pub topic: Name,
    pub key: Option<u64>,
    pub position: Option<Position>,
    /// Producer id and sequence, if both were given and the id is not 0.
    pub identity: Option<(u64, u64)>,
    pub delay_ms: u64,
    pub is_duplicate: bool,
    pub hash: Option<u64>,
    pub txn: Option<u64>,
    pub at: Location,
}

/// A message received in a group.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    pub span: Span,
    pub path: Name,
    pub client: Name,
    pub key: Option<u64>,
    pub position: Option<Position>,
    pub id: Option<u64>,
    pub attempt: Option<u64>,
    pub cause: Option<Cause>,
    pub prev: Option<u64>,
    pub lease_ms: Option<u64>,
    pub hash: Option<u64>,
    pub priority: Option<u8>,
    /// For a dead letter, the group in which the message failed.
    pub origin: Option<Name>,
    pub at: Location,
}

/// A consumer's action on a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettleKind {
    /// Processing succeeded.
    Ack,
    /// Processing did not succeed.
    Nack(NackTo),
    /// Restarts the lease, with this duration in milliseconds.
    Extend(Option<u64>),
}

/// An ack, nack or extend.
#[derive(Debug, Clone)]
pub(crate) struct Settle {
    pub span: Span,
    pub outcome: Outcome,
    pub kind: SettleKind,
    /// Its meaning under a visibility timeout.
    pub visibility: Option<Visibility>,
    pub path: Name,
    pub delivery_id: Option<u64>,
    pub txn: Option<u64>,
    pub at: Location,
}

impl Settle {
    /// Whether it may have taken effect.
    pub(crate) fn may_hold(&self) -> bool {
        self.outcome != Outcome::Refused
    }

    /// Whether it is an ack that may have taken effect.
    pub(crate) fn may_ack(&self) -> bool {
        self.kind == SettleKind::Ack && self.may_hold()
    }

    /// Whether it is a confirmed ack.
    pub(crate) fn is_ok_ack(&self) -> bool {
        self.kind == SettleKind::Ack && self.outcome == Outcome::Ok
    }

    /// Whether it acks the message and not one delivery. Such an ack also succeeds if the message is already gone.
    pub(crate) fn is_message_ack(&self) -> bool {
        self.visibility == Some(Visibility::AckMessage)
    }

    /// Whether it is an extend that may shorten its lease.
    pub(crate) fn may_shorten(&self) -> bool {
        matches!(self.visibility, Some(Visibility::Hide | Visibility::Repeat)) && self.may_hold()
    }

    /// Its effect on a live lease: a hide for 0 ms is a nack.
    pub(crate) fn effect(&self) -> SettleKind {
        match (self.visibility, self.kind) {
            (Some(Visibility::Hide), SettleKind::Extend(Some(0))) => SettleKind::Nack(NackTo::Retry),
            (_, kind) => kind,
        }
    }

    /// Whether it is a confirmed dead-letter nack.
    pub(crate) fn is_ok_kill(&self) -> bool {
        self.kind == SettleKind::Nack(NackTo::Dead) && self.outcome == Outcome::Ok
    }

    /// Whether it is a dead-letter nack that may have taken effect.
    pub(crate) fn may_kill(&self) -> bool {
        self.kind == SettleKind::Nack(NackTo::Dead) && self.may_hold()
    }
}

/// An admin operation, or the end of a consumer.
#[derive(Debug, Clone)]
pub(crate) struct Operate {
    pub span: Span,
    pub outcome: Outcome,
    pub kind: OperateKind,
    /// If set, it replaces the meaning of `kind`.
    pub action: Option<OperateAction>,
    pub path: Option<Name>,
    pub msg: Option<MsgId>,
    pub client: Option<Name>,
    pub at: Location,
}

impl Operate {
    /// Whether it may have taken effect after `first` and before `last`.
    pub(crate) fn may_be_between(&self, first: &Span, last: &Span) -> bool {
        match self.outcome {
            Outcome::Ok => first.may_precede(&self.span) && self.span.may_precede(last),
            // It may take effect at any time after its call, even after its error.
            Outcome::Unknown => self.span.call <= last.ret,
            Outcome::Refused => false,
        }
    }
}

/// A record about one message.
#[derive(Debug, Clone)]
pub(crate) enum Operation {
    /// Sent.
    Publish(Publish),
    /// Received.
    Delivery(Delivery),
    /// Settled or extended.
    Settle(Settle),
}

macro_rules! timed {
    ($($name:ty),*) => {$(
        impl Timed for $name {
            fn span(&self) -> &Span {
                &self.span
            }
            fn location(&self) -> Location {
                self.at
            }
        }
    )*};
}
timed!(Publish, Delivery, Settle, Operate);

impl Timed for Operation {
    fn span(&self) -> &Span {
        match self {
            Self::Publish(publish) => &publish.span,
            Self::Delivery(delivery) => &delivery.span,
            Self::Settle(settle) => &settle.span,
        }
    }

    fn location(&self) -> Location {
        match self {
            Self::Publish(publish) => publish.at,
            Self::Delivery(delivery) => delivery.at,
            Self::Settle(settle) => settle.at,
        }
    }
}
