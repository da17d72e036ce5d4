//! A consumer that uses calls: it polls with one receive at a time, and sends each call through any node.

use std::collections::BTreeMap;

use mortarmq_history::Outcome;
use mortarmq_node::{
    Call, CallResponse, ErrorCode, GroupName, Receipt, Receive, Received, Reply, Response, Settlement, SingleSettle,
};
use mortarmq_shard::{LeaseStyle, SettleCode, SettleKind};
use mortarmq_types::{DeliveryId, LeaseTime, MonotonicTime, Partition, TopicIncarnation};

use super::transactions::Transaction;
use super::{Consumer, PULL, PendingSettle, What};
use crate::world::{Caller, Client, Event, Replied, World};

/// A consumer's calls in flight.
#[derive(Default)]
pub(crate) struct InFlight {
    /// The settles and transactions, by the id of their call. Any other call is the receive.
    settles: BTreeMap<u64, Vec<PendingSettle>>,
    pub(super) transactions: BTreeMap<u64, Transaction>,
    /// The nonce of each receipt.
    nonces: BTreeMap<DeliveryId, u64>,
    /// The lease duration that the latest receive asked for.
    lease_ms: Option<u32>,
    /// Whether the latest receive named a partition.
    pub(super) is_pinned: bool,
}

impl Consumer {
    /// Sometimes replaces an action on a message of the latest receive with one that only calls have.
    pub(super) fn adapt(&mut self, what: What) -> What {
        let Some(calls) = &self.calls else { return what };
        match what {
            // The checker assumes that an extension never shortens a lease.
            What::Extend if calls.lease_ms.is_some() || self.rng.coin() => What::ExtendFor { lease_ms: LONG_LEASE_MS },
            What::Nack { .. } if self.rng.one_in(3) => What::ExtendFor { lease_ms: 0 },
            other => other,
        }
    }
}

impl World {
    /// Starts a receive, once the group exists or may be created by it.
    pub(crate) fn poll(&mut self, number: usize) {
        let consumer = &self.consumers[number];
        let plan = self.topics.get(consumer.topic);
        let group = &plan.groups[consumer.group.expect("dead letters are consumed on a connection")];
        let is_usable = !self.calls.are_paused && (group.is_queue() || group.made_in == plan.current);
        let Some(topic) = plan.current.filter(|_| is_usable) else { return self.poll_after(number, 50_000) };
        let (group, partitions) = (GroupName { topic, name: group.name.clone() }, u64::from(plan.partitions));
        if consumer.incarnation != Some(topic) {
            self.be_another(number);
        }
        let sent = (
            self.now_ns(),
            self.newest_state().map_or(LeaseTime::ZERO, |state| state.read_clock(state.clock_of(topic)).lease),
        );
        let is_short = self.settings.short_leases > 0 && !self.is_healing;
        let consumer = &mut self.consumers[number];
        (consumer.incarnation, consumer.is_joined) = (Some(topic), true);
        let rng = &mut consumer.rng;
        let lease_ms = match rng.below(8) {
            0 if is_short => Some(*rng.pick(&[0, 10, 200])),
            1 => Some(LONG_LEASE_MS),
            _ => None,
        };
        // The last choice exists only if partitions were added.
        let partition = Partition::from_index(usize::try_from(rng.below(partitions + 1)).expect("few"));
        let receive = Receive {
            group,
            holder: self.calls.new_holder(),
            max_messages: *rng.pick(&[1, 1, 5, 100]),
            max_bytes: *rng.pick(&[0, 0, 1_000]),
            wait_ms: *rng.pick(&[0, 0, 20, 300, 2_000]),
            lease_ms,
            partition: rng.one_in(5).then_some(partition),
            keeps_order: false,
            style: LeaseStyle::Plain,
            worker: None,
            among: Vec::new(),
            is_one_group: false,
        };
        let is_abandoned = rng.below(1000) < self.settings.abandon_permille && !self.is_healing;
        let abandon_us = self.now_us + rng.below(1 + self.settings.sync_us * 4 + self.settings.peer_us * 4);
        let mut receive = consumer.restyle(receive, self.settings.visibility_percent, sent);
        self.widen(number, &mut receive);

        let consumer = &mut self.consumers[number];
        consumer.calls.get_or_insert_default().lease_ms = receive.lease_ms;
        consumer.calls.get_or_insert_default().is_pinned = receive.partition.is_some();
        let id = self.call(Caller::Client(Client::Consumer(number)), Call::Receive(receive));
        if is_abandoned {
            self.at(abandon_us, Event::Abandon { id });
        }
    }

    fn poll_after(&mut self, number: usize, usual_us: u64) {
        let at_us = self.now_us + self.consumers[number].rng.delay(usual_us / 10, usual_us);
        self.at(at_us, Event::Act { client: Client::Consumer(number), token: PULL });
    }

    /// Sends settles in one call.
    pub(super) fn call_settle(&mut self, number: usize, said: Vec<PendingSettle>, singles: Vec<SingleSettle>) {
        let (group, items) = self.receipts(number, said[0].held.topic, singles);
        let id = self.call(Caller::Client(Client::Consumer(number)), Call::Settle { group, items, renewer: None });
        self.consumers[number].calls.get_or_insert_default().settles.insert(id, said);
    }

    /// The consumer's group, and its settles as a call names them.
    pub(super) fn receipts(
        &self,
        number: usize,
        topic: TopicIncarnation,
        singles: Vec<SingleSettle>,
    ) -> (GroupName, Vec<(Receipt, SettleKind)>) {
        let consumer = &self.consumers[number];
        let name = self.topics.get(consumer.topic).groups[consumer.group.unwrap_or(0)].name.clone();
        let group = GroupName { topic, name };
        let item = |SingleSettle { partition, seq, delivery_id, kind }| {
            let nonce = consumer.calls.as_ref().expect("it has received by a call").nonces[&delivery_id];
            (Receipt { partition, seq, nonce }, kind)
        };
        let items = singles.into_iter().map(item).collect();
        (group, items)
    }

    pub(crate) fn consumer_replied(&mut self, number: usize, replied: Replied) {
        if let Some(all) = self.consumers[number].calls.as_mut().and_then(|calls| calls.settles.remove(&replied.id)) {
            return self.settle_replied(number, all, replied);
        }
        if let Some(found) =
            self.consumers[number].calls.as_mut().and_then(|calls| calls.transactions.remove(&replied.id))
        {
            let result = replied.reply.result.map(|response| match response {
                CallResponse::Published(stored) => Response::PublishedBatch(stored),
                // An earlier ack of the same deliveries was committed.
                _ => Response::Settled(Vec::new()),
            });
            return self.transacted(
                number,
                found,
                Reply { position: replied.reply.position, result },
                replied.may_be_retried,
            );
        }
        let is_empty = matches!(&replied.reply.result, Ok(CallResponse::Received(found)) if found.messages.is_empty());
        let repeat_us = if is_empty || self.is_healing { None } else { self.consumers[number].plan_repeat() };
        let pause_us = match replied.reply.result {
            Ok(CallResponse::Received(received)) => {
                if let Some(recipient) = self.recipient(number, &received) {
                    self.received(recipient, &received, replied.sent_at, replied.took_ms, replied.served_us);
                }
                if received.messages.is_empty() { 20_000 } else { 500 }
            }
            Ok(other) => return self.fail(format!("unexpected response to a receive: {other:?}")),
            Err(failure) if failure.code == ErrorCode::UnknownMember && self.consumers[number].may_repeat() => {
                self.tally.reach("repeat of a changed receive rejected");
                500
            }
            // A repeat fails while one of its records is unreadable.
            Err(failure)
                if failure.code == ErrorCode::Backpressure
                    && self.consumers[number].may_repeat()
                    && self.has_corruption() =>
            {
                20_000
            }
            Err(failure)
                if failure.code == ErrorCode::Backpressure && self.has_outwaited_move(number, replied.took_ms) =>
            {
                self.tally.reach("receive times out in the pause of a move");
                20_000
            }
            Err(failure) if RECEIVE_ERRORS.contains(&failure.code) => 20_000,
            Err(failure) => return self.fail(format!("the receive of consumer {number} was rejected: {failure:?}")),
        };
        self.poll_after(number, repeat_us.unwrap_or(pause_us));
    }

    /// Whether a receive has waited for its whole timeout, during which a move has had its topic paused.
    fn has_outwaited_move(&self, number: usize, took_ms: u64) -> bool {
        let paused_us = self.consumers[number].incarnation.and_then(|topic| self.samples.paused_us.get(&topic));
        took_ms >= self.settings.timeout_ms && paused_us.is_some_and(|at_us| at_us + took_ms * 1000 > self.now_us)
    }

    fn received(
        &mut self,
        number: usize,
        received: &Received,
        sent_at: MonotonicTime,
        took_ms: u64,
        served_us: Option<u64>,
    ) {
        let consumer = &self.consumers[number];
        if let Some(group) = consumer.group {
            self.topics.get_mut(consumer.topic).note_group(group, Some(received.group.topic));
        }
        // The time is converted between two clocks that count milliseconds and differ by at most a thousandth.
        let error_ms = 2 + took_ms.div_ceil(1000);
        for message in &received.messages {
            let calls = self.consumers[number].calls.get_or_insert_default();
            calls.nonces.insert(message.delivery_id, received.group.receipt(message).nonce);

            let lease_ms = message.lease_until.since_ms(sent_at).saturating_sub(error_ms);
            if !self.repeated(number, received, message, lease_ms) {
                self.delivered(number, message, lease_ms, served_us.map(|served_us| served_us + lease_ms * 1000));
            }
        }
    }

    /// Handles the reply to settles as the equivalent response on a connection.
    fn settle_replied(&mut self, number: usize, all: Vec<PendingSettle>, replied: Replied) {
        let Replied { reply, may_be_retried, .. } = replied;
        let results = match reply.result {
            Ok(CallResponse::Settled(results)) if results.len() == all.len() => results,
            Ok(other) => return self.fail(format!("unexpected response to {} settles: {other:?}", all.len())),
            Err(failure) => {
                for said in &all {
                    self.consumers[number].held.entry(said.delivery_id).and_modify(|held| held.was_retried = true);
                }
                return self.settle_refused(number, all, &failure);
            }
        };
        let (mut known, mut codes) = (Vec::new(), Vec::new());
        for (said, result) in all.into_iter().zip(results) {
            if matches!(result, Settlement::Retried | Settlement::Unknown) {
                // The interrupted attempt may have taken effect at an earlier position than the reply's.
                self.record_settle(number, &said, None, Outcome::Unknown, None);
            }
            codes.push(match result {
                Settlement::Done | Settlement::Retried | Settlement::Duplicate => SettleCode::Done,
                Settlement::Foreign => return self.fail("P6: a receipt of this cluster is rejected".to_owned()),
                Settlement::Gone => SettleCode::Stale,
                Settlement::Canceled => SettleCode::Canceled,
                Settlement::Unknown if may_be_retried => {
                    self.tally.reach("settle outcome unknown after a retry");
                    continue;
                }
                Settlement::Unknown => return self.fail("the only attempt of a settle has no outcome".to_owned()),
            });
            known.push(said);
        }
        self.settled(number, known, Reply { position: reply.position, result: Ok(Response::Settled(codes)) });
    }
}

/// Longer than the lease of any group.
const LONG_LEASE_MS: u32 = 5_000;
/// The errors that faults and the operator can cause.
const RECEIVE_ERRORS: &[ErrorCode] = &[
    ErrorCode::QuorumLost,
    ErrorCode::ReadOnlyDegraded,
    ErrorCode::InSyncReplicasNotEnough,
    ErrorCode::UpgradeRequired,
    ErrorCode::UnknownTopic,
    ErrorCode::UnknownPartition,
];
