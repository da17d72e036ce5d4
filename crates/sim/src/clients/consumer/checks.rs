//! Checks of deliveries and settles that a history cannot express, because it has neither the group's limits nor the
//! arguments of a nack.

use std::collections::BTreeMap;

use mortarmq_delivery::DropReason;
use mortarmq_node::{Delivery, ErrorCode, Failure};
use mortarmq_shard::{Group, State};
use mortarmq_types::{Cause, CommitIndex, LeaseTime, Position, TopicIncarnation, TopicTime};

use super::{PendingSettle, What};
use crate::clients::is_transient;
use crate::topics::GroupPlan;
use crate::world::{Retry, Window, World};

/// The facts that a consumer keeps for these checks.
#[derive(Default)]
pub(super) struct Expectations {
    /// How the consumer ended each delivery whose successor has not arrived yet.
    ends: BTreeMap<(TopicIncarnation, u64), End>,
    /// The commit index and cluster time when it last sent a settle.
    clock: (CommitIndex, TopicTime),
}

enum End {
    Nacked {
        call_ns: u64,
        delay_ms: u64,
    },
    Postponed {
        due_us: u64,
    },
    /// Its member left, at a time when the lease was certainly live or may have expired.
    Left {
        was_live: bool,
    },
}

impl World {
    /// Notes a settle that is about to be sent, and returns a lease time that is not after it.
    pub(super) fn note_settle(
        &mut self,
        number: usize,
        delivery_id: u64,
        topic: TopicIncarnation,
        what: &What,
    ) -> LeaseTime {
        if matches!(what, What::Ack | What::AckLate | What::AckTwice | What::AckMessage | What::AckHidden) {
            self.deliveries.note_ack(topic, delivery_id, None);
        }

        let call_ns = self.now_ns();
        let holder = self.newest_state().filter(|state| state.topics.contains_key(&topic));
        let now = holder.map(|state| (state.commit_index, state.read_clock(state.clock_of(topic))));
        let expected = &mut self.consumers[number].expected;
        if let What::Nack { delay_ms } = *what {
            expected.ends.entry((topic, delivery_id)).or_insert(End::Nacked { call_ns, delay_ms });
        }
        let Some((commit_index, now)) = now else { return LeaseTime::ZERO };
        expected.clock = (commit_index, now.cluster);
        now.lease
    }

    /// Notes a confirmed settle if it is a postponement. One that follows a release of its delivery is confirmed as a repeat of
    /// that, so this skips the leases that can end with another.
    pub(super) fn note_postponed(&mut self, number: usize, said: &PendingSettle) {
        let What::Postpone { delay_ms } = said.what else { return };
        self.tally.reach("job postponed");

        if said.held.served_until_us.is_some() {
            let due_us = said.held.received_us + delay_ms * 1000;
            self.consumers[number].expected.ends.insert((said.held.topic, said.delivery_id), End::Postponed { due_us });
        }
    }

    /// Keeps a confirmed settle that has ended its delivery, for a retry at the end of its window.
    pub(super) fn keep_settle(&mut self, number: usize, said: &PendingSettle) {
        let topic = said.held.topic;
        if matches!(said.what, What::Ack | What::Nack { .. } | What::Dead | What::Release)
            && let Some((state, group)) = self.group_of(number, topic)
        {
            let retry = Retry::Settle(topic, state.topics[&topic].groups[&group.name], said.single());
            self.retries.keep(Window::Settle, said.held.received_us, retry);
        }
    }

    /// Notes a confirmed leave, which releases the member's deliveries.
    pub(super) fn note_leave(&mut self, number: usize) {
        let served_us = self.served_us();
        let consumer = &mut self.consumers[number];
        // A retried ack may belong to an earlier member.
        for (id, held) in consumer.held.iter().filter(|(_, held)| !held.was_retried) {
            consumer
                .expected
                .ends
                .entry((held.topic, *id))
                .or_insert(End::Left { was_live: held.served_until_us > served_us });
        }
    }

    /// Checks a delivery against the group's settings and the end of the previous delivery.
    pub(super) fn check_delivery(&mut self, number: usize, delivery: &Delivery) {
        let consumer = &self.consumers[number];
        if let Some(group) = consumer.group {
            self.inspect(delivery, group, consumer.member.map(|member| member.id));
        }

        let previous = (delivery.topic, delivery.previous.get());
        let end = self.consumers.iter_mut().find_map(|consumer| consumer.expected.ends.remove(&previous));
        let violation = end
            .and_then(|end| self.wrong_retry(number, delivery, &end))
            .or_else(|| self.broken_limit(number, delivery));
        if let Some(text) = violation {
            self.fail(format!("{text} (delivery {})", delivery.delivery_id));
        }
    }

    pub(super) fn may_refuse_join(&self, number: usize, failure: &Failure) -> bool {
        is_transient(failure)
            || (failure.code == ErrorCode::GroupExistsMismatch && self.fixed_plan_of(number).is_none())
    }

    /// Checks that a confirmed extend moved the deadline (P5).
    pub(super) fn check_extend(&mut self, number: usize, said: &PendingSettle, position: Position) {
        if let Some(missing_ms) = self.missing_extension_ms(number, said, position).filter(|ms| *ms > 0) {
            let id = said.delivery_id;
            self.fail(format!("P5: after a confirmed extend, the lease of delivery {id} is {missing_ms} ms too short"));
        }
    }

    fn missing_extension_ms(&self, number: usize, said: &PendingSettle, position: Position) -> Option<u64> {
        let lease_ms = match said.what {
            What::Extend => self.plan_of(number)?.lease_ms,
            What::ExtendFor { lease_ms } => u64::from(lease_ms),
            What::Ack
            | What::AckLate
            | What::AckTwice
            | What::Nack { .. }
            | What::Dead
            | What::Release
            | What::Postpone { .. } => return None,
            // A later hide may already have shortened the lease, so this is left to the checker.
            What::AckMessage | What::AckHidden | What::Hide { .. } => return None,
        };
        let (_, group) =
            self.group_of(number, said.held.topic).filter(|(state, _)| state.commit_index >= position.commit_index)?;
        let lease = group.partitions.get(said.held.partition.index())?.lease_of(said.held.seq)?.lease()?;
        (lease.delivery_id.get() == said.delivery_id)
            .then(|| said.lease_time.after_ms(lease_ms).since_ms(lease.deadline))
    }

    fn wrong_retry(&self, number: usize, delivery: &Delivery, end: &End) -> Option<String> {
        match *end {
            End::Left { was_live: true } if delivery.cause == Cause::LeaseExpired => {
                Some("P4: a lease outlasted the leave of its member".to_owned())
            }
            End::Left { .. } if delivery.cause == Cause::ConsumerLost => {
                Some("P7: a consumer that left its group was reported as lost".to_owned())
            }
            _ if self.is_rescheduled(number, delivery) => None,
            End::Postponed { due_us } => {
                self.before_due_us(due_us).map(|early_us| format!("a postponed message came back {early_us} us early"))
            }
            End::Nacked { call_ns, delay_ms } if delivery.cause == Cause::Nacked => {
                let wait_ms = if delay_ms > 0 { delay_ms } else { self.fixed_plan_of(number)?.backoff_ms / 2 };
                let waited_ms = (self.now_ns() - call_ns) / 1_000_000;
                (waited_ms + ROUNDING_MS < wait_ms)
                    .then(|| format!("a nacked message came back after {waited_ms} ms instead of at least {wait_ms}"))
            }
            End::Left { .. } | End::Nacked { .. } => None,
        }
    }

    fn broken_limit(&self, number: usize, delivery: &Delivery) -> Option<String> {
        let (consumer, plan) = (&self.consumers[number], self.plan_of(number)?);
        let (_, group) = self.group_of(number, delivery.topic)?;
        let partition = group.partitions.get(delivery.partition.index())?;
        if group.members.values().any(|member| member.held_messages > u32::from(plan.window)) {
            return Some(format!("a consumer holds more than its credit of {} messages", plan.window));
        }
        let limit = self.fixed_plan_of(number).map_or(0, |plan| plan.max_in_flight);
        if limit > 0 && partition.in_flight() > limit {
            return Some(format!("a partition has {} leases, but max_in_flight is {limit}", partition.in_flight()));
        }
        if self.topics.get(consumer.topic).keeps_unsettled && partition.dropped_by(DropReason::Retention) > 0 {
            return Some("P4: retention dropped a message of a topic that has reached no limit".to_owned());
        }
        let entry = partition.lease_of(delivery.seq)?;
        let (commit_index, time) = consumer.expected.clock;
        let is_expired = entry.lease()?.delivery_id == delivery.delivery_id
            && commit_index < delivery.position.commit_index
            && (1..=time.get()).contains(&entry.expires_at_ms);
        is_expired.then(|| "a message was leased after its TTL had ended".to_owned())
    }

    pub(super) fn plan_of(&self, number: usize) -> Option<&GroupPlan> {
        let consumer = &self.consumers[number];
        Some(&self.topics.get(consumer.topic).groups[consumer.group?])
    }

    /// The plan of a group that certainly still has all its settings. A queue takes some from its topic.
    fn fixed_plan_of(&self, number: usize) -> Option<&GroupPlan> {
        self.plan_of(number).filter(|plan| !plan.may_have_changed && !plan.is_queue())
    }

    pub(super) fn group_of(&self, number: usize, topic: TopicIncarnation) -> Option<(&State, &Group)> {
        let state = self.newest_state()?;
        let id = state.topics.get(&topic)?.groups.get(&self.plan_of(number)?.name)?;
        Some((state, state.groups.get(id)?))
    }
}

/// Both clocks are read in whole milliseconds, and the time that a restart adds is rounded again.
pub(super) const ROUNDING_MS: u64 = 4;
