//! A consumer's handling of deliveries: choosing, sending and retrying settles.

use mortarmq_history::Outcome;
use mortarmq_node::{Delivery, ErrorCode, Failure, Reply, Request, Response, SingleSettle, fold};
use mortarmq_shard::{SettleCode, SettleKind};
use mortarmq_types::{DeliveryId, MemberId};

use super::records::cause;
use super::{Expect, Held, PendingSettle, SUBSCRIPTION, What};
use crate::clients::value::{hash_of, read_value, value_of};
use crate::world::{Client, Event, World};

impl PendingSettle {
    pub(super) fn single(&self) -> SingleSettle {
        let kind = match &self.what {
            What::Ack | What::AckLate | What::AckTwice => SettleKind::Ack,
            What::Nack { delay_ms } => {
                SettleKind::Nack { delay_ms: u32::try_from(*delay_ms).unwrap_or(u32::MAX), error: "not now".to_owned() }
            }
            What::Dead => SettleKind::DeadLetter { error: "never".to_owned() },
            What::Release => SettleKind::Release,
            What::Postpone { delay_ms } => SettleKind::Postpone { delay_ms: *delay_ms },
            What::Extend => SettleKind::Extend,
            What::ExtendFor { lease_ms } => SettleKind::ExtendFor { lease_ms: *lease_ms },
            What::AckMessage => SettleKind::AckMessage,
            What::AckHidden => SettleKind::AckHidden,
            What::Hide { for_ms } => SettleKind::Hide { for_ms: *for_ms },
        };
        SingleSettle {
            partition: self.held.partition,
            seq: self.held.seq,
            delivery_id: DeliveryId::new(self.delivery_id),
            kind,
        }
    }
}

impl World {
    /// Handles a delivery.
    pub(super) fn delivered(
        &mut self,
        number: usize,
        delivery: &Delivery,
        lease_ms: u64,
        served_until_us: Option<u64>,
    ) {
        let Some(mut known) = read_value(&delivery.record) else {
            return self.fail("P11: cannot parse a delivered record".to_owned());
        };
        if known.message.is_empty() {
            let Some(message) = self.lost_value(delivery.topic, &known) else {
                return self.fail(format!("P11: a delivery has no value: {delivery:?}"));
            };
            // The value is marked as lost, not wrong, so give the checker the original message's hash.
            known.hash = hash_of(&value_of(message.parse().unwrap_or(0)));
            known.message = message;
        }
        let place = (delivery.topic, delivery.partition.get(), delivery.seq.get());
        self.delivered_from.insert(place, known.message.clone());
        let id = delivery.delivery_id.get();
        let life = self.era();
        let consumer = &self.consumers[number];
        // In an ordered group, a lease ends with an earlier lease on its key. A dead letter may be redriven, and a partition revoked.
        let ends_alone = consumer
            .group
            .map(|group| &self.topics.get(consumer.topic).groups[group])
            .is_some_and(|plan| (known.key.is_none() || !plan.by_key) && !plan.is_exclusive);
        if !consumer.is_joined || consumer.held.contains_key(&id) {
            // The delivery was in flight when the member left, or is a redundant resend.
            return;
        }
        if let Some(early_us) = self.early_us(number, delivery, &known.message) {
            return self.fail(format!("message {} was delivered {early_us} us before its delay ended", known.message));
        }
        self.check_delivery(number, delivery);
        self.check_placement(delivery, &known);
        self.check_follower(number, delivery);
        self.check_owner(number, delivery);
        let held = Held {
            topic: delivery.topic,
            message: known.message.clone(),
            partition: delivery.partition,
            seq: delivery.seq,
            life,
            was_retried: false,
            received_us: self.now_us,
            served_until_us: served_until_us.filter(|_| ends_alone),
        };
        self.record_deliver(number, delivery, known, lease_ms);
        self.tally.operations += 1;
        self.tally.reach("delivery received");
        self.tally.reach(cause(delivery.cause).word());
        if self.era() > 1 && delivery.cause == mortarmq_types::Cause::First {
            self.reach_across("first delivery after a restart", "first delivery after a failover");
        }
        self.consumers[number].held.insert(id, held);
        self.consider_wait(number, delivery);
        self.consider_saves(number, delivery);
        if !self.decide_timeout(number, delivery, lease_ms) {
            self.decide(number, id, lease_ms);
        }
    }

    /// Expects deliveries that the member was leased but never received to be resent after the resume response.
    pub(super) fn expect_rest(&mut self, number: usize, member: MemberId) {
        let consumer = &self.consumers[number];
        let Some(connection) = consumer.connection else { return };
        let held = consumer.held.keys().copied().collect();
        self.expect_sent(connection, member, &held);
    }

    /// Resends the settles that had no response when the connection broke.
    pub(super) fn settle_again(&mut self, number: usize) {
        let unanswered = std::mem::take(&mut self.consumers[number].unanswered);
        if !unanswered.is_empty() {
            let all = unanswered.into_iter().map(|id| (id, What::Ack)).collect();
            self.say(number, all);
        }
        let overdue: Vec<u64> = self.consumers[number].plans.keys().copied().collect();
        for token in overdue {
            self.at(self.now_us + 500, Event::Act { client: Client::Consumer(number), token });
        }
    }

    /// Decides how and when to settle a delivery.
    pub(super) fn decide(&mut self, number: usize, id: u64, lease_ms: u64) {
        let settings = &self.settings;
        let is_variable = self.plan_of(number).is_some_and(|plan| plan.is_variable);
        let is_healing = self.is_healing;
        let consumer = &mut self.consumers[number];
        let mut at_us = self.now_us + consumer.rng.delay(10, settings.work_us);
        let roll = consumer.rng.below(1000);
        let shares = [
            settings.nack_permille,
            settings.forget_permille,
            settings.release_permille,
            settings.dead_permille,
            settings.late_permille,
            settings.twice_permille,
            settings.extend_permille,
        ];
        let mut bound = 0;
        let chosen = shares.iter().position(|share| {
            bound += share;
            roll < bound
        });
        let is_letter = consumer.group.is_none();
        let what = match chosen.filter(|_| !is_healing && !is_letter) {
            Some(0) => What::Nack { delay_ms: consumer.rng.below(50) },
            Some(1) => return,
            Some(2) => What::Release,
            Some(3) => What::Dead,
            Some(4) => {
                at_us = self.now_us + (lease_ms + consumer.rng.between(1, 400)) * 1000;
                What::AckLate
            }
            Some(5) => What::AckTwice,
            // The checker assumes that an extend never shortens a lease.
            Some(6) if !is_variable => What::Extend,
            _ if is_healing || is_letter => What::Ack,
            _ => self
                .jobs
                .postponement_ms(settings.postpone_percent)
                .map_or(What::Ack, |delay_ms| What::Postpone { delay_ms }),
        };
        let what = consumer.adapt(what);
        let token = consumer.plan(id, what);
        self.at(at_us, Event::Act { client: Client::Consumer(number), token });
    }

    /// Performs a planned action, if the consumer is joined.
    pub(super) fn carry_out(&mut self, number: usize, token: u64) {
        let consumer = &mut self.consumers[number];
        if !consumer.is_joined {
            // The member must resume first.
            return;
        }
        let Some((id, what)) = consumer.plans.remove(&token) else { return };
        let mut all = vec![(id, what.clone())];
        if what == What::Ack && consumer.rng.one_in(3) {
            // Batch the planned acks into one request.
            let also: Vec<u64> =
                consumer.plans.iter().filter(|(_, (_, what))| *what == What::Ack).map(|(token, _)| *token).collect();
            for token in also.into_iter().take(50) {
                all.extend(consumer.plans.remove(&token));
            }
            all.sort_by_key(|(id, _)| *id);
        }
        match what {
            What::AckTwice => all.push((id, What::Ack)),
            What::Extend | What::ExtendFor { lease_ms: 1.. } => {
                let lease_us = consumer.rng.delay(1000, 200_000);
                let token = consumer.plan(id, What::Ack);
                self.at(self.now_us + lease_us, Event::Act { client: Client::Consumer(number), token });
            }
            What::Ack
            | What::AckLate
            | What::Nack { .. }
            | What::Dead
            | What::Release
            | What::Postpone { .. }
            | What::ExtendFor { lease_ms: 0 }
            | What::AckMessage
            | What::AckHidden
            | What::Hide { .. } => {}
        }
        self.say(number, all);
    }

    /// Sends settles in one request.
    pub(super) fn say(&mut self, number: usize, all: Vec<(u64, What)>) {
        let call = self.now_ns();
        let consumer = &self.consumers[number];
        if consumer.connection.is_none() && consumer.calls.is_none() {
            return;
        }
        let mut said = Vec::new();
        for (delivery_id, what) in all {
            let Some(held) = self.consumers[number].held.get(&delivery_id).cloned() else { continue };
            let lease_time = self.note_settle(number, delivery_id, held.topic, &what);
            let handle = self.note_handle(number, delivery_id, &held, &what);
            said.push(PendingSettle { delivery_id, held, what, call, lease_time, handle, txn: None });
        }
        if said.is_empty() {
            return;
        }
        self.tally.operations += said.len() as u64;
        let Some(said) = self.try_transaction(number, said) else { return };
        let mut singles = said.iter().map(PendingSettle::single).collect::<Vec<_>>();
        for (single, settle) in singles.iter_mut().zip(&said) {
            self.add_result(number, settle.held.topic, single);
            self.add_save(number, settle.held.topic, single);
        }

        let consumer = &mut self.consumers[number];
        let Some(connection) = consumer.connection else { return self.call_settle(number, said, singles) };
        consumer.expects.push_back(Expect::Settled(said));
        let request = Request::Settle { subscription: SUBSCRIPTION, items: fold(singles) };
        self.send(connection, vec![request]);
    }

    pub(super) fn settled(&mut self, number: usize, all: Vec<PendingSettle>, reply: Reply) {
        let position = reply.position;
        match reply.result {
            Ok(Response::Settled(codes)) if codes.len() == all.len() => {
                let life = self.era();
                for (said, code) in all.into_iter().zip(codes) {
                    let outcome = if code == SettleCode::Done { Outcome::Ok } else { Outcome::Refused };
                    if code == SettleCode::Canceled {
                        self.check_canceled(&said.held);
                    }
                    self.record_settle(number, &said, Some(position), outcome, Some(self.now_ns()));
                    self.note_settled(&said, outcome, life);
                    self.expect_lease_over(number, &said, outcome);
                    if outcome == Outcome::Ok {
                        self.check_extend(number, &said, position);
                        self.note_postponed(number, &said);
                        self.keep_settle(number, &said);
                        self.note_acked(number, &said, position);
                        self.end_lease_of_later_extends(number, &said);
                        if said.what == What::Ack && said.txn.is_none() && !said.held.was_retried {
                            self.confirm_result(number, said.held.topic, &said.single());
                        }
                        if said.what == What::Extend {
                            self.confirm_save(number, said.held.topic, &said.single());
                        }
                    }
                    self.check_handle(&said, outcome);
                    let is_extended =
                        matches!(said.what, What::Extend | What::ExtendFor { lease_ms: 1.. }) && outcome == Outcome::Ok;
                    // The handle of a visibility timeout is used again, whatever became of a hide.
                    if !is_extended && !matches!(said.what, What::Hide { .. }) {
                        self.consumers[number].held.remove(&said.delivery_id);
                    }
                }
            }
            Ok(other) => self.fail(format!("unexpected response to {} settles: {other:?}", all.len())),
            Err(failure) => self.settle_refused(number, all, &failure),
        }
    }

    fn check_canceled(&mut self, held: &Held) {
        self.tally.reach("running job canceled");
        if !self.jobs.may_be_stopped(held.topic, held.partition, held.seq) {
            self.fail(format!("P4: message {} is reported as canceled, but nobody has canceled it", held.message));
        }
    }

    /// A confirmed ack is final, so a retried extend that was sent behind it has no lease left.
    fn end_lease_of_later_extends(&mut self, number: usize, confirmed: &PendingSettle) {
        if confirmed.what != What::Ack {
            return;
        }

        for expected in &mut self.consumers[number].expects {
            let Expect::Settled(settles) = expected else { continue };
            for later in settles {
                if later.delivery_id == confirmed.delivery_id && later.what == What::Extend {
                    later.held.served_until_us = None;
                }
            }
        }
    }

    /// Checks that a settle within the lease is accepted (P5). Node downtime does not count against the lease, and a live
    /// consumer keeps its leases. Deliveries that an admin operation may have revoked are exempt.
    fn expect_lease_over(&mut self, number: usize, said: &PendingSettle, outcome: Outcome) {
        let is_timely = matches!(said.what, What::Ack | What::Nack { .. } | What::Dead | What::Release | What::Extend);
        let is_plain = outcome == Outcome::Refused && is_timely && !said.held.was_retried;
        let (Some(until_us), Some(served_us)) = (said.held.served_until_us.filter(|_| is_plain), self.served_us())
        else {
            return;
        };
        let left_us = until_us.saturating_sub(served_us);
        if left_us > 0
            && !self.may_be_acked(&said.held)
            && !self.jobs.may_be_stopped(said.held.topic, said.held.partition, said.held.seq)
            && !self.operator.may_move(self.consumers[number].topic, said.held.received_us)
        {
            let id = said.delivery_id;
            self.fail(format!("P5: the settle of delivery {id} was rejected with {left_us} us of its lease left"));
        }
    }

    pub(super) fn note_settled(&mut self, said: &PendingSettle, outcome: Outcome, life: u64) {
        let is_ok = outcome == Outcome::Ok;
        if is_ok && said.held.was_retried {
            self.tally.reach("ack retried after a lost response");
            if self.has_peers() && said.held.life != life {
                self.tally.reach("ack retried after a failover");
            }
        }
        if is_ok && said.held.life != life {
            self.reach_across("lease alive across a restart", "lease alive across a failover");
        }
        if !is_ok && said.what == What::AckLate {
            self.tally.reach("late ack rejected");
        }
        let is_later = if self.has_peers() { said.held.life != life } else { life > 1 };
        if is_ok && said.what == What::Dead && is_later {
            self.reach_across("dead letter around a restart", "dead letter during a failover");
        }
    }

    pub(super) fn settle_refused(&mut self, number: usize, all: Vec<PendingSettle>, failure: &Failure) {
        let is_unknown = failure.outcome == mortarmq_node::Outcome::Unknown;
        let outcome = if is_unknown { Outcome::Unknown } else { Outcome::Refused };
        let ret = (!is_unknown).then(|| self.now_ns());
        for said in &all {
            self.record_settle(number, said, None, outcome, ret);
            // As after a lost connection, the ack may have ended the lease.
            if is_unknown && matches!(said.what, What::Ack | What::AckTwice | What::AckLate) {
                self.consumers[number].held.entry(said.delivery_id).and_modify(|held| held.was_retried = true);
            }
        }
        if failure.code == ErrorCode::UnknownTopic {
            return self.member_is_gone(number);
        }
        if self.leave_if_not_served(number, failure).is_some() && !self.has_peers() {
            return;
        }
        // Backpressure: retry, unless the session has ended.
        for said in all {
            if !self.consumers[number].held.contains_key(&said.delivery_id) {
                continue;
            }
            let token = self.consumers[number].plan(said.delivery_id, said.what);
            let at_us = self.now_us + 50_000;
            self.at(at_us, Event::Act { client: Client::Consumer(number), token });
        }
    }
}
