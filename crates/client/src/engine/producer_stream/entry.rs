//! One request of a producer stream: a publish, a batch or a transaction.

use std::time::Duration;

use mortarmq_types::Position;
use mortarmq_wire::ops::{PublishBatchOk, PublishOk, SettleKind, TransactionOk};
use mortarmq_wire::{DecodeError, Op, Outcome};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::delivery::Delivery;
use crate::engine::effects::{BatchResult, Effects, PublishResult, Weight};
use crate::engine::settles::Item;
use crate::producer::Published;
use crate::recording::{EventBuilder, PublishNote};

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) number: u64,
    pub(super) count: u16,
    pub(super) frame_len: usize,
    pub(super) weight: Weight,
    pub(super) is_in_flight: bool,
    /// Whether an attempt got no response, or one with outcome `unknown`.
    pub(super) may_be_stored: bool,
    /// `None` once the publish has a final result.
    pub(super) reply: Option<Reply>,
    /// Details for the history; empty if recording is off.
    pub(super) notes: Vec<PublishNote>,
    /// Set for a transaction, until it has a final result.
    pub(super) acks: Option<Box<Acks>>,
}

#[derive(Debug)]
pub(super) enum Reply {
    One(oneshot::Sender<PublishResult>),
    Batch(oneshot::Sender<BatchResult>),
}

/// The acks of a transaction.
#[derive(Debug)]
pub(crate) struct Acks {
    pub(crate) subscription: u32,
    /// The session that received the deliveries.
    pub(super) session: u32,
    pub(crate) items: Vec<Item>,
    /// The subscription's recorder.
    event_builder: Option<EventBuilder>,
    queued_at: Instant,
}

pub(super) enum Decoded {
    One(Published),
    Batch(Vec<Published>),
}

impl Acks {
    pub(crate) fn new(
        subscription: u32,
        session: u32,
        deliveries: &[&Delivery],
        event_builder: Option<EventBuilder>,
    ) -> Self {
        let call_ns = event_builder.as_ref().map_or(0, EventBuilder::now_ns);
        let items = deliveries.iter().map(|delivery| Item { call_ns, ..Item::of(delivery, SettleKind::Ack) });
        Self { subscription, session, items: items.collect(), event_builder, queued_at: Instant::now() }
    }
}

impl Entry {
    pub(super) const fn op(&self) -> Op {
        match (&self.reply, &self.acks) {
            (_, Some(_)) => Op::Transaction,
            (Some(Reply::Batch(_)), None) => Op::PublishBatch,
            (Some(Reply::One(_)) | None, None) => Op::Publish,
        }
    }

    /// Handles `STALE_OWNER`. The broker looks for a repeat before it checks the leases, so no earlier attempt of this transaction
    /// was stored, unless the broker has forgotten the producer. None can be stored later, because a lease never returns.
    pub(super) fn handle_lost_lease(&mut self, now: Instant) {
        if self.acks.as_ref().is_some_and(|acks| now.duration_since(acks.queued_at) < PRODUCER_WINDOW_MIN) {
            self.may_be_stored = false;
        }
    }

    /// Decodes the result of an OK.
    pub(super) fn decode(&self, result: &[u8]) -> Result<Decoded, DecodeError> {
        let batch = match (&self.reply, &self.acks) {
            (_, Some(acks)) => TransactionOk::decode(result, acks.items.len(), self.count.into())?.batch,
            (Some(Reply::One(_)), None) => {
                return Ok(Decoded::One(Published::of(&PublishOk::decode(result)?, PublishOk::job_id(result))));
            }
            (Some(Reply::Batch(_)) | None, None) => PublishBatchOk::decode(result, self.count.into())?,
        };
        Ok(Decoded::Batch(Published::of_batch(&batch)))
    }

    /// Records the result of an attempt in the history. A retry is a separate call, because the commit index in its response does
    /// not show when an earlier attempt took effect.
    pub(super) fn record(
        &mut self,
        event_builder: Option<&EventBuilder>,
        producer_id: u64,
        result: Result<&[Published], Outcome>,
        effects: &mut Effects,
    ) {
        let Some(event_builder) = event_builder else { return };
        let mut events = event_builder.published(self.notes.clone(), producer_id, self.number, result);
        let now_ns = event_builder.now_ns();
        self.notes.iter_mut().for_each(|note| note.call_ns = now_ns);
        if let Some(Acks { items, event_builder: Some(of_acks), .. }) = self.acks.as_deref_mut() {
            let txn = format!("{producer_id}.{}.{}", self.number, items[0].call_ns);
            let position = result.ok().map(|all| Position { epoch: all[0].epoch, commit_index: all[0].commit_index });
            for item in items {
                events.extend(of_acks.settled(item, position, result.map(drop)));
                item.call_ns = now_ns;
            }
            events.iter_mut().for_each(|event| event.set_transaction(&txn));
        }
        effects.tell(events);
    }
}

/// How long every broker remembers an idle producer (P3).
const PRODUCER_WINDOW_MIN: Duration = Duration::from_mins(10);
