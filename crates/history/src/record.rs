//! The records of a history, as Rust types.
//!
//! A record borrows its strings from the line it was parsed from unless they contain escapes, so there is no allocation per line.
//! An absent field and `null` both become `None`.
//!
//! # Units
//! `call`, `ret` and `at` are nanoseconds on a single clock; `*_ms` fields are milliseconds.

use std::borrow::Cow;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::words::{Cause, NackTo, OperateAction, OperateKind, Order, Outcome, Visibility};

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, strum::IntoStaticStr)]
#[serde(tag = "op", rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Record<'a> {
    /// Describes the run and its consumer groups.
    Run(Run<'a>),
    /// A message was published.
    Publish(Publish<'a>),
    /// A message was received.
    Deliver(Deliver<'a>),
    /// A pull that returned no message or never returned. Written as a `deliver` without `msg`; no rule checks it.
    #[serde(rename = "deliver")]
    #[strum(serialize = "deliver")]
    Pull(Pull<'a>),
    /// A delivery was acked.
    Ack(Settle<'a>),
    /// A delivery was nacked, dead-lettered or released.
    Nack(Nack<'a>),
    /// A lease was renewed.
    Extend(Extend<'a>),
    /// An admin operation ran, or a consumer left or lost a partition.
    Operate(Operate<'a>),
    /// The counters of a consumer group were read.
    Scrape(Scrape<'a>),
    /// A fault was injected.
    Fault(Fault<'a>),
    /// The run ended.
    End(End<'a>),
}

/// The description of a run: its consumer groups and their settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Run<'a> {
    /// The format version; see [`VERSION`](crate::VERSION).
    pub v: u32,
    /// The name of the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<Cow<'a, str>>,
    /// The lease duration for groups that do not specify one. Narad has a single value per run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// The consumer groups. A child of two topics is listed twice, once for each `source`.
    pub paths: Vec<PathInfo<'a>>,
}

/// The settings of one consumer group on one topic. The format calls such a group a `path`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PathInfo<'a> {
    /// The name that other records use for the group, usually `TOPIC/GROUP`.
    pub path: Cow<'a, str>,
    /// The topic that the group consumes.
    pub topic: Cow<'a, str>,
    /// The lease duration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// The number of attempts before a message becomes a dead letter; 0 means unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// The ordering guarantee.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
    /// The topic that receives the group's dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dlq: Option<Cow<'a, str>>,
    /// For fan-out, the parent topic that clients publish to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Cow<'a, str>>,
}

/// A publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Publish<'a> {
    /// The name of the producer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Cow<'a, str>>,
    /// The destination topic.
    pub topic: Cow<'a, str>,
    /// A unique message id chosen by the client and carried in the payload.
    pub msg: Cow<'a, str>,
    /// The message key. A missing, `null` or empty key means no key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Cow<'a, str>>,
    /// The time of the call.
    pub call: u64,
    /// The time of the response; `None` if there was no response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ret: Option<u64>,
    /// The result that the client observed; [`Outcome::Unknown`] without `ret`.
    pub outcome: Outcome,
    /// The partition that stored the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The message's sequence number in its partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// The id of the producer stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_id: Option<u64>,
    /// The sequence number in the producer stream. With 0 or `None`, the publish has no producer identity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_seq: Option<u64>,
    /// The requested delivery delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Whether the broker reported the publish as a duplicate of a stored message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dedup: Option<bool>,
    /// A hash of the payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<Cow<'a, str>>,
    /// The commit index that the response is based on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<u64>,
    /// The leader's epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The id of the enclosing transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub txn: Option<Cow<'a, str>>,
}

/// A delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Deliver<'a> {
    /// The name of the consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Cow<'a, str>>,
    /// The consumer group; see [`PathInfo::path`].
    pub path: Cow<'a, str>,
    /// The message id from the payload.
    pub msg: Cow<'a, str>,
    /// The message key. A missing, `null` or empty key means no key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Cow<'a, str>>,
    /// The time of the pull or, for a pushed message, the time when the consumer granted credit.
    pub call: u64,
    /// The time when the message arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ret: Option<u64>,
    /// The partition that stores the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The message's sequence number in its partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// The id that the broker assigned to this delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery_id: Option<u64>,
    /// The attempt number, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// The reason for the delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// The id of the previous delivery of this message to this group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev: Option<u64>,
    /// The lease duration; `None` means the group's lease duration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// A hash of the payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<Cow<'a, str>>,
    /// The commit index that the delivery is based on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<u64>,
    /// The leader's epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// For a dead letter, the consumer group in which the message failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Cow<'a, str>>,
    /// The id of the enclosing transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub txn: Option<Cow<'a, str>>,
    /// The priority, which claims that no higher one was ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
}

/// A pull that is not known to have returned a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Pull<'a> {
    /// The name of the consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Cow<'a, str>>,
    /// The consumer group; see [`PathInfo::path`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<Cow<'a, str>>,
    /// The time of the call.
    pub call: u64,
    /// The time of the empty response; `None` if there was no response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ret: Option<u64>,
}

/// An ack, and the fields that a nack and an extend share with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Settle<'a> {
    /// The name of the consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Cow<'a, str>>,
    /// The consumer group; see [`PathInfo::path`].
    pub path: Cow<'a, str>,
    /// The message id.
    pub msg: Cow<'a, str>,
    /// The delivery being settled. `None` matches any delivery of this message to this group whose `call` precedes this
    /// record's `ret`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery_id: Option<u64>,
    /// The time of the call.
    pub call: u64,
    /// The time of the response; `None` if there was no response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ret: Option<u64>,
    /// The result that the client observed; [`Outcome::Unknown`] without `ret`.
    pub outcome: Outcome,
    /// The commit index that the response is based on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<u64>,
    /// The leader's epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The id of the enclosing transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub txn: Option<Cow<'a, str>>,
    /// The meaning of an ack or an extend under a visibility timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visibility: Option<Visibility>,
}

/// A nack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Nack<'a> {
    /// The delivery being nacked, and the result.
    #[serde(flatten)]
    pub settle: Settle<'a>,
    /// The action requested for the message; [`NackTo::Retry`] if the field is absent.
    pub to: NackTo,
}

/// A lease extension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Extend<'a> {
    /// The delivery being extended, and the result.
    #[serde(flatten)]
    pub settle: Settle<'a>,
    /// The new lease duration, counted from the call; `None` means the delivery's lease duration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
}

/// An admin operation on a consumer group, or a change in the group's membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Operate<'a> {
    /// The client that ran the operation or, for a leave or revoke, the affected consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Cow<'a, str>>,
    /// The type of operation.
    #[serde(flatten, serialize_with = "kind_and_delay")]
    pub kind: OperateKind,
    /// The consumer group; see [`PathInfo::path`].
    pub path: Cow<'a, str>,
    /// The affected message; `None` means the whole group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub msg: Option<Cow<'a, str>>,
    /// The time of the call.
    pub call: u64,
    /// The time of the response; `None` if there was no response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ret: Option<u64>,
    /// The result that the caller observed; [`Outcome::Unknown`] without `ret`.
    pub outcome: Outcome,
    /// The commit index that the response is based on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<u64>,
    /// The leader's epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// If set, it replaces the meaning of `kind`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<OperateAction>,
}

/// The counters of a consumer group, as reported by one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Scrape<'a> {
    /// The consumer group; see [`PathInfo::path`].
    pub path: Cow<'a, str>,
    /// The id or name of the node.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "number_or_text")]
    pub node: Option<Cow<'a, str>>,
    /// The time of the request.
    pub call: u64,
    /// The time of the response; `None` if there was no response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ret: Option<u64>,
    /// The commit index that the counters are based on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<u64>,
    /// The leader's epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The counters.
    #[serde(flatten)]
    pub counters: Counters,
    /// Whether the node marked the counters as possibly out of date. The checker then ignores the time of the scrape.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// The counters of a consumer group: `produced = delivered + dropped + dlq + depth`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counters {
    /// Messages enqueued for the group.
    pub produced: u64,
    /// Messages acked.
    pub delivered: u64,
    /// Messages removed without an ack or a dead letter, for example by a purge.
    pub dropped: u64,
    /// Messages that became dead letters.
    pub dlq: u64,
    /// Messages still unsettled.
    pub depth: u64,
}

/// An injected fault that lasted from `call` to `ret`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fault<'a> {
    /// The type of fault. Any name is accepted, because the checker uses only a fault's timing.
    pub kind: Cow<'a, str>,
    /// The id or name of the affected node.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "number_or_text")]
    pub node: Option<Cow<'a, str>>,
    /// The time when the fault began.
    pub call: u64,
    /// The time when the fault ended; `None` if it lasted until the end of the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ret: Option<u64>,
}

/// The end of the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct End<'a> {
    /// The time when the run ended.
    pub at: u64,
    /// Whether every group was read until it was empty twice, after the last fault.
    pub drained: bool,
    /// The final counters of each group.
    pub balance: Vec<Balance<'a>>,
}

/// The final counters of one consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Balance<'a> {
    /// The consumer group; see [`PathInfo::path`].
    pub path: Cow<'a, str>,
    /// The counters.
    #[serde(flatten)]
    pub counters: Counters,
}

impl Record<'_> {
    /// Returns the value of the record's `op` field.
    #[must_use]
    pub fn op(&self) -> &'static str {
        self.into()
    }

    /// Returns the record's call and return times, or `None` for a `run` record.
    #[must_use]
    pub const fn interval(&self) -> Option<(u64, Option<u64>)> {
        match self {
            Self::Run(_) => None,
            Self::Publish(publish) => Some((publish.call, publish.ret)),
            Self::Deliver(deliver) => Some((deliver.call, deliver.ret)),
            Self::Pull(pull) => Some((pull.call, pull.ret)),
            Self::Ack(settle) | Self::Nack(Nack { settle, .. }) | Self::Extend(Extend { settle, .. }) => {
                Some((settle.call, settle.ret))
            }
            Self::Operate(operate) => Some((operate.call, operate.ret)),
            Self::Scrape(scrape) => Some((scrape.call, scrape.ret)),
            Self::Fault(fault) => Some((fault.call, fault.ret)),
            Self::End(end) => Some((end.at, Some(end.at))),
        }
    }
}

impl Counters {
    /// Returns whether `produced` equals the sum of the other counters.
    #[must_use]
    pub fn balances(&self) -> bool {
        let parts = [self.delivered, self.dropped, self.dlq, self.depth];
        let sum = parts.iter().try_fold(0_u64, |sum, part| sum.checked_add(*part));
        sum == Some(self.produced)
    }
}

fn kind_and_delay<S: Serializer>(kind: &OperateKind, serializer: S) -> Result<S::Ok, S::Error> {
    let mut fields = serializer.serialize_map(None)?;
    fields.serialize_entry("kind", <&str>::from(kind))?;
    if let OperateKind::Attach { delay_ms: delay_ms @ 1.. } = kind {
        fields.serialize_entry("delay_ms", delay_ms)?;
    }
    fields.end()
}

// serde hands a field that may be skipped by reference, whatever its type.
#[allow(clippy::ref_option)]
fn number_or_text<S: Serializer>(value: &Option<Cow<'_, str>>, serializer: S) -> Result<S::Ok, S::Error> {
    let Some(text) = value else { return serializer.serialize_none() };
    match text.parse::<u64>() {
        // A text such as "007" stays one: only what reads back the same becomes a number.
        Ok(number) if number.to_string() == **text => serializer.serialize_u64(number),
        _ => serializer.serialize_str(text),
    }
}
