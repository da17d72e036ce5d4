//! Hooks that report a client's operations for a history that is checked later. Recording is off unless the options enable it;
//! when off, it costs one check of an empty `Option` per message.
//!
//! The call time is taken before anything is sent and the return time after the response arrives, so a checker may assume that
//! the broker acted between the two. Each event is reported before the task that waits for it is woken.
//!
//! # Source
//! docs/reference/history-format.md.

use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::{Position, ProducerId, ProducerSeq};
use mortarmq_wire::Outcome;
use mortarmq_wire::ops::SettleKind;

use crate::delivery::Delivery;
use crate::engine::Item;
use crate::message::Message;
use crate::producer::Published;

/// Receives a client's events.
pub(crate) trait Observer: Send + Sync + std::fmt::Debug {
    /// The current time on the history's clock, in nanoseconds.
    fn now_ns(&self) -> u64;

    /// Extracts the message's ID. Messages without one are not recorded.
    fn message_id(&self, headers: &mut dyn Iterator<Item = (&[u8], &[u8])>, value: &[u8]) -> Option<Arc<str>>;

    /// Hashes a payload, so that the checker can detect a changed value.
    fn hash(&self, value: &[u8]) -> String;

    fn observe(&self, event: &Event);
}

/// An operation that has completed or been abandoned.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) client: Arc<str>,
    /// The topic for a publish; `topic/group` for all other events.
    pub(crate) place: Arc<str>,
    pub(crate) call_ns: u64,
    /// `None` if the operation's outcome is unknown.
    pub(crate) ret_ns: Option<u64>,
    /// The log position in the response, if it has one.
    pub(crate) position: Option<Position>,
    /// The transaction that it is part of.
    pub(crate) txn: Option<String>,
    pub(crate) what: What,
}

#[derive(Debug)]
pub(crate) enum What {
    Published {
        note: PublishNote,
        producer_id: ProducerId,
        producer_seq: ProducerSeq,
        result: Result<Published, Outcome>,
    },
    Delivered(Box<DeliveryNote>),
    Settled {
        msg: Arc<str>,
        delivery_id: u64,
        kind: SettleKind,
        lease_ms: u32,
        result: Result<(), Outcome>,
    },
    Left {
        result: Result<(), Outcome>,
    },
    Revoked,
}

/// Details of a publish, kept until its response arrives.
#[derive(Clone, Debug)]
pub(crate) struct PublishNote {
    /// The message's index in its batch.
    at: usize,
    /// The call time of the current attempt.
    pub(crate) call_ns: u64,
    pub(crate) msg: Arc<str>,
    pub(crate) key: Bytes,
    pub(crate) hash: String,
    pub(crate) delay_ms: u64,
}

/// The recorded details of a delivery.
#[derive(Debug)]
pub(crate) struct DeliveryNote {
    pub(crate) msg: Arc<str>,
    pub(crate) key: Bytes,
    pub(crate) hash: String,
    pub(crate) partition: u16,
    pub(crate) seq: u64,
    pub(crate) delivery_id: u64,
    pub(crate) attempt: u32,
    pub(crate) cause: mortarmq_types::Cause,
    pub(crate) previous: Option<u64>,
    pub(crate) lease_ms: u32,
    /// For a dead letter, the consumer group that it came from.
    pub(crate) origin: Option<String>,
}

/// A client's observer, and the client's name in the history.
#[derive(Clone, Debug)]
pub(crate) struct Observed {
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) name: String,
}

impl Observed {
    /// Creates the recorder for one producer or consumer.
    pub(crate) fn event_builder(&self, id: u32, place: &str) -> EventBuilder {
        let client = format!("{}-{id}", self.name).into();
        EventBuilder { observer: Arc::clone(&self.observer), client, place: place.into() }
    }
}

/// Builds the events of one producer or consumer.
#[derive(Clone, Debug)]
pub(crate) struct EventBuilder {
    observer: Arc<dyn Observer>,
    client: Arc<str>,
    place: Arc<str>,
}

impl EventBuilder {
    pub(crate) fn now_ns(&self) -> u64 {
        self.observer.now_ns()
    }

    pub(crate) fn message_id(&self, delivery: &Delivery) -> Option<Arc<str>> {
        let mut headers = delivery.headers.iter().map(|(name, value)| (&name[..], &value[..]));
        self.observer.message_id(&mut headers, &delivery.value)
    }

    /// Notes the call of messages that are about to be sent.
    pub(crate) fn calls(&self, messages: &[Message<'_>]) -> Vec<PublishNote> {
        let call_ns = self.now_ns();
        let note = |(at, message): (usize, &Message<'_>)| {
            let msg = self.observer.message_id(&mut message.headers.iter().copied(), message.value)?;
            Some(PublishNote {
                at,
                call_ns,
                msg,
                key: Bytes::copy_from_slice(message.key),
                hash: self.observer.hash(message.value),
                delay_ms: message.delay_ms.unwrap_or_default(),
            })
        };
        messages.iter().enumerate().filter_map(note).collect()
    }

    /// Builds the events for the result of one publish request, whose sequence numbers start at `first`.
    pub(crate) fn published(
        &self,
        notes: Vec<PublishNote>,
        producer_id: u64,
        first: u64,
        result: Result<&[Published], Outcome>,
    ) -> Vec<ObservedEvent> {
        let ret_ns = self.returned(result.map(drop));
        let event = |note: PublishNote| {
            let result = result.map(|published| published[note.at]);
            let position = result.ok().map(|it| Position { epoch: it.epoch, commit_index: it.commit_index });
            let producer_seq = ProducerSeq::new(first + note.at as u64);
            let (call_ns, producer_id) = (note.call_ns, ProducerId::new(producer_id));
            self.told(call_ns, ret_ns, position, What::Published { note, producer_id, producer_seq, result })
        };
        notes.into_iter().map(event).collect()
    }

    /// Builds the event for a delivery that was requested at `call_ns`.
    pub(crate) fn delivered(&self, call_ns: u64, delivery: &Delivery) -> Option<ObservedEvent> {
        // Use the last match: the broker appends its header after the message's own, which may have the same name.
        let died_on = delivery.headers.iter().rfind(|(name, _)| name == DIED_ON.as_bytes());
        let origin = died_on.map(|(_, path)| String::from_utf8_lossy(path).into_owned());
        let note = DeliveryNote {
            msg: delivery.msg.clone()?,
            key: delivery.key.clone(),
            hash: self.observer.hash(&delivery.value),
            partition: delivery.partition.get(),
            seq: delivery.seq.get(),
            delivery_id: delivery.delivery_id.get(),
            attempt: delivery.attempt.get(),
            cause: delivery.cause,
            previous: delivery.previous.map(mortarmq_types::DeliveryId::get),
            lease_ms: delivery.lease_ms,
            origin: origin.filter(|_| self.place.starts_with(DEAD_LETTERS)),
        };
        let what = What::Delivered(Box::new(note));
        Some(self.told(call_ns, Some(self.now_ns()), Some(delivery.position), what))
    }

    /// Builds the event for the result of a settle.
    pub(crate) fn settled(
        &self,
        item: &Item,
        position: Option<Position>,
        result: Result<(), Outcome>,
    ) -> Option<ObservedEvent> {
        let what = What::Settled {
            msg: item.msg.clone()?,
            delivery_id: item.delivery_id.get(),
            kind: item.kind,
            lease_ms: item.lease_ms,
            result,
        };
        Some(self.told(item.call_ns, self.returned(result), position, what))
    }

    /// Builds the event for a consumer that has left its group, or may have.
    pub(crate) fn left(&self, call_ns: u64, position: Option<Position>, result: Result<(), Outcome>) -> ObservedEvent {
        self.told(call_ns, self.returned(result), position, What::Left { result })
    }

    /// Builds the event for a consumer that may lose a partition at any time after `call_ns`.
    pub(crate) fn revoked(&self, call_ns: u64) -> ObservedEvent {
        self.told(call_ns, None, None, What::Revoked)
    }

    /// Builds the event for a join with an unknown outcome. The member that it may have created never receives anything
    /// and is lost in the end. It has a name of its own, so that its loss explains no lease of this consumer.
    pub(crate) fn abandoned_join(&self, call_ns: u64) -> ObservedEvent {
        let member = Self { client: format!("abandoned-{}", self.client).into(), ..self.clone() };
        member.left(call_ns, None, Err(Outcome::Unknown))
    }

    /// The return time. A call with an unknown outcome has none, because it may still take effect after its response.
    fn returned(&self, result: Result<(), Outcome>) -> Option<u64> {
        (result != Err(Outcome::Unknown)).then(|| self.now_ns())
    }

    fn told(&self, call_ns: u64, ret_ns: Option<u64>, position: Option<Position>, what: What) -> ObservedEvent {
        let (client, place) = (Arc::clone(&self.client), Arc::clone(&self.place));
        ObservedEvent {
            observer: Arc::clone(&self.observer),
            event: Event { client, place, call_ns, ret_ns, position, txn: None, what },
        }
    }
}

/// An event and the observer to report it to.
#[derive(Debug)]
pub(crate) struct ObservedEvent {
    observer: Arc<dyn Observer>,
    event: Event,
}

impl ObservedEvent {
    pub(crate) fn set_transaction(&mut self, txn: &str) {
        self.event.txn = Some(txn.to_owned());
    }

    pub(crate) fn tell(&self) {
        self.observer.observe(&self.event);
    }
}

/// The header that names the consumer group a dead letter came from.
const DIED_ON: &str = "mortarmq-dlq-path";
/// The name prefix of dead-letter topics.
const DEAD_LETTERS: &str = "$dlq.";
