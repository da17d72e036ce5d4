//! Waiting receives: the leader parks each one until a `Take` leases messages to it or its wait ends.
//!
//! A group gets only as many `Take` commands as it has messages for. `waits` indexes the receives, and `choice` adds those that name
//! several topics.
//!
//! # Invariants
//! 1. An empty reply rests on a read index, or on a command, that is later than the receive's arrival.

mod choice;
mod waits;

use std::collections::BTreeMap;

use mortarmq_calls::refusal::{check_partition, failure};
use mortarmq_calls::{Failure, Receive, Received};
use mortarmq_shard::command::{Deliver, STEPS_MAX};
use mortarmq_shard::{
    Command, CreateGroup, DeliverEffect, Grant, IndexRange, LeaseStyle, Outcome, Refusal, Rule, Setting, StartPolicy,
    State, Take, Topic,
};
use mortarmq_types::{CommitIndex, GroupId, Partition, TopicIncarnation};

pub(crate) use self::waits::Takes;
use self::waits::{QueueKey, Wait};
use crate::api::address::Address;
use crate::api::config::Now;
use crate::base::Base;
use crate::consume::deadline::{Confirmation, Deadline};
use crate::consume::scheduler::limits::allowance;
use crate::consume::scheduler::supply::{PartitionSupply, Supply, lagging, supplies};
use crate::consume::scheduler::{DELIVERS_MAX, Round};
use crate::consume::{Consumers, Dispatch};
use crate::engine::Engine;
use crate::read::index_ranges::RangeRequest;
use crate::read::read_index::PendingQuery;
use crate::write::waiter::WaiterKind;

impl Consumers {
    /// Parks a receive on a leader that is ready.
    pub(crate) fn admit_take(&mut self, engine: &mut Engine, now: Now, slot: u64, receive: Receive, is_retry: bool) {
        if !receive.among.is_empty() {
            return self.admit_choice(engine, now, slot, receive, is_retry);
        }

        let state = engine.base.state();
        let Some(topic) = state.topics.get(&receive.group.topic) else {
            return engine.fail_call(slot, failure(&Refusal::UnknownTopic));
        };
        if let Some(Err(failure)) = receive.partition.map(|partition| check_partition(topic, partition)) {
            return engine.fail_call(slot, failure);
        }
        let group_id = topic.groups.get(&receive.group.name).copied();
        if let Some(Err(refusal)) = group_id.map(|group_id| state.check_take(group_id)) {
            return engine.fail_call(slot, failure(&refusal));
        }
        let create = group_id.is_none().then(|| creation(state, receive.group.topic, topic, &receive));
        let must_log = is_retry
            || receive.style == LeaseStyle::Repeatable
            || group_id.is_some_and(|group| must_log_poll(&engine.base, now, group, receive.wait_ms));
        let queue = (group_id.unwrap_or_default(), receive.partition.unwrap_or(Partition::ANY));

        self.add_wait(now, slot, receive, queue);
        match create {
            Some(create) => engine.writes.add_command(&create, WaiterKind::Take { slot }),
            // A retry must reach the log even if nothing is ready, in order to collect the leases of its first attempt.
            None if must_log => {
                let range = self.lookahead_range(engine, slot);
                self.propose_take(engine, slot, 0, range);
                self.wake_group(queue.0);
            }
            None => {
                self.takes_mut().requeue(slot);
                self.wake_group(queue.0);
            }
        }
    }

    /// Indexes a new receive as if it had a command in flight.
    fn add_wait(&mut self, now: Now, slot: u64, receive: Receive, queue: QueueKey) {
        let deadline = Deadline::new(now.monotonic.after_ms(receive.wait_ms));
        let takes = self.takes_mut();
        if receive.wait_ms == 0 {
            takes.overdue.insert(slot);
        } else {
            takes.deadlines.insert((deadline.at, slot));
        }
        takes.insert(slot, Wait { receive, queue, deadline, proposed: Some(0), choice: None });
    }

    /// The number of index entries that a FIFO receive needs besides those of its messages, to fill its batch key by key.
    fn lookahead(&self, base: &Base, slot: u64, lagging: &[Partition]) -> u64 {
        let state = base.state();
        let wait = &self.takes().waits[&slot];
        if lagging.is_empty() || !wait.receive.style.is_visibility() || !state.has(Rule::BatchesByKey) {
            return 0;
        }

        let group = &state.groups[&wait.queue.0];
        let rules = group.settings.rules();
        lagging.iter().map(|partition| group.partitions[partition.index()].lookahead_missing(&rules)).max().unwrap_or(0)
    }

    /// The index entries for a receive that is proposed without being scheduled.
    fn lookahead_range(&mut self, engine: &mut Engine, slot: u64) -> Option<IndexRange> {
        let (group, _) = self.takes().waits[&slot].queue;
        let lagging = lagging(&supplies(engine, group).collect::<Vec<_>>());
        let entries =
            usize::try_from(self.lookahead(&engine.base, slot, &lagging)).ok().filter(|entries| *entries > 0)?;

        // Slots ascend, so they rotate the partitions as the turns of the scheduler do.
        let request = RangeRequest { group, turn: slot, messages: entries, ranges_max: 1, lagging: &lagging };
        engine.reads.ranges_among(&mut engine.base, request).pop()
    }

    fn propose_take(&mut self, engine: &mut Engine, slot: u64, expected: u64, range: Option<IndexRange>) {
        let takes = self.takes_mut();
        takes.unqueue(slot);
        let wait = takes.waits.get_mut(&slot).expect("the caller found the receive");
        wait.proposed = Some(expected);
        if expected > 0 {
            *takes.reserved.entry(wait.queue).or_default() += expected;
        }

        let max_messages = wait.max_messages(engine.base.state());
        engine.writes.add_command(&take(&wait.receive, wait.queue.0, max_messages, range), WaiterKind::Take { slot });
    }

    /// Adds commands for the receives that a group has messages for, and returns how many.
    pub(super) fn add_takes(&mut self, engine: &mut Engine, round: &Round) -> usize {
        if !self.takes().has_queued(round.group) {
            return 0;
        }

        let mut added = 0;
        for supply in &round.supplies {
            added +=
                self.serve_queue(engine, round, supply.partition, std::slice::from_ref(supply), DELIVERS_MAX - added);
        }
        added + self.serve_queue(engine, round, Partition::ANY, &round.supplies, DELIVERS_MAX - added)
    }

    /// As [`Self::add_takes`], but the queue with the oldest receive goes first, because they compete for one allowance.
    pub(super) fn add_limited_takes(&mut self, engine: &mut Engine, round: &Round) -> usize {
        let pinned = round.supplies.iter().map(|supply| (supply.partition, std::slice::from_ref(supply)));
        let queues: BTreeMap<_, _> = pinned
            .chain([(Partition::ANY, round.supplies.as_slice())])
            .filter_map(|queue| Some((self.takes().first_in((round.group, queue.0))?, queue)))
            .collect();

        let mut added = 0;
        for (partition, supplies) in queues.into_values() {
            added += self.serve_queue(engine, round, partition, supplies, DELIVERS_MAX - added);
        }
        added
    }

    /// Adds at most `most` commands for the oldest receives of one queue, and returns how many.
    fn serve_queue(
        &mut self,
        engine: &mut Engine,
        round: &Round,
        partition: Partition,
        supplies: &[PartitionSupply],
        most: usize,
    ) -> usize {
        let queue = (round.group, partition);
        let supply: Supply = supplies.iter().sum();
        let reserved = self.takes().reserved.get(&queue).copied().unwrap_or(0);
        // The partitions of the open batch's publishes are not known yet. Pinned receives wait until it is applied.
        let published = if partition == Partition::ANY { round.published } else { 0 };
        let messages = (supply.messages.saturating_sub(reserved) + published).min(round.allowance);
        let receives = supply.consumers + supply.isolated + published;
        let lagging = lagging(supplies);

        let mut planned = 0;
        let mut added = 0;
        while planned < messages
            && (added as u64) < receives
            && let Some(slot) = self.takes().first_in(queue)
        {
            if added >= most || engine.writes.batch().is_full() {
                self.wake_group(round.group);
                break;
            }

            self.note_try(slot, queue);
            let wanted = self.takes().waits[&slot].max_messages(engine.base.state()).clamp(1, STEPS_MAX);
            let expected = u64::from(wanted).min(messages - planned);
            planned += expected;

            let lookahead = self.lookahead(&engine.base, slot, &lagging);
            let entries = usize::try_from(reserved + planned + lookahead).unwrap_or(usize::MAX);
            let range = engine.reads.ranges_among(&mut engine.base, round.range_request(entries, 1, &lagging)).pop();
            self.propose_take(engine, slot, expected, range);
            added += 1;
        }
        added
    }

    /// Handles the applied command of a receive: sends its messages, or parks it again.
    pub(crate) fn take_applied(&mut self, engine: &mut Engine, slot: u64, outcome: Outcome, commit_index: CommitIndex) {
        let takes = self.takes_mut();
        let granted = takes.granted.remove(&commit_index);
        if granted.is_none() && takes.waits.get(&slot).is_some_and(|wait| wait.choice.is_some()) {
            return self.choice_applied(engine, slot, &outcome);
        }

        let was_scheduled = takes.waits.get(&slot).is_some_and(|wait| wait.proposed != Some(0));
        let Some(wait) = takes.waits.get_mut(&slot) else { return };
        let topic = wait.receive.group.topic;
        match (outcome, granted) {
            (Outcome::Refused(refusal), _) => self.fail_take(engine, slot, take_failure(&engine.base, topic, &refusal)),
            (Outcome::GroupDeclared { group, .. }, _) => {
                // Later commands of the same batch may have deleted the group. A take then reports that.
                wait.queue.0 = group;
                self.propose_take(engine, slot, 0, None);
                self.wake_group(group);
            }
            (_, Some(granted)) => {
                let takes = self.takes_mut();
                let mut wait = takes.remove(slot).expect("looked up above");
                wait.queue.0 = granted[0].group;
                let (repeats, is_repeatable) = (takes.repeats_of(&wait), wait.receive.style == LeaseStyle::Repeatable);
                self.note_turn(&engine.base, &wait);
                self.record_worker(&engine.base, &wait, &granted);
                self.takes_mut().sending.insert(slot, wait);

                engine.connections.note_call_acked();
                let is_recovered = granted.iter().any(|deliver| deliver.granted_at.commit_index < commit_index);
                self.leases_recovered += u64::from(is_recovered);
                if is_recovered {
                    // Other receives can have the messages that this one was expected to lease.
                    self.wake_group(granted[0].group);
                }
                for slot in repeats {
                    self.propose_take(engine, slot, 0, None);
                }

                let destination = (Address::Call(slot), 0);
                for deliver in granted {
                    self.send_to(engine, destination, deliver, None, is_repeatable && is_recovered);
                }
                self.end_pull(engine, destination, Ok(0));
            }
            _ if wait.receive.max_messages == 0 => self.finish_empty(engine, slot),
            _ => {
                let group = wait.queue.0;
                self.takes_mut().requeue(slot);
                if engine.base.state().groups.get(&group).is_none() {
                    self.fail_take(engine, slot, take_failure(&engine.base, topic, &Refusal::UnknownGroup));
                } else if !was_scheduled {
                    // The command carried no index entries, so it may have missed stored messages.
                    self.wake_group(group);
                }
            }
        }
    }

    /// The messages of a receive have been read. Completes its reply, and returns true. But if all were unreadable or their leases
    /// have ended, the receive waits for others.
    pub(crate) fn complete_take(&mut self, base: &Base, slot: u64, received: &mut Received) -> bool {
        let Some(Dispatch { takes, .. }) = &mut self.dispatch else { return true };
        let Some(wait) = takes.sending.remove(&slot) else { return true };

        let (group, _) = wait.queue;
        let is_late = wait.deadline.latest() <= base.clock.last_turn();
        // A lease of 0 ms ends before its message can be held, so the receive would get the same message again. A worker
        // that chooses among topics simply asks again.
        let wants_more = wait.receive.max_messages > 0 && wait.receive.lease_ms != Some(0) && wait.choice.is_none();
        if !received.messages.is_empty() || is_late || !wants_more || !base.state().groups.contains_key(&group) {
            wait.describe_choice(base.state(), received);
            return true;
        }

        takes.deadlines.insert((wait.deadline.at, slot));
        takes.insert(slot, wait);
        takes.requeue(slot);
        self.wake_group(group);
        false
    }

    /// Forgets a receive whose messages will not be sent.
    pub(crate) fn forget_sending(&mut self, slot: u64) {
        if let Some(dispatch) = &mut self.dispatch {
            dispatch.takes.sending.remove(&slot);
        }
    }

    /// Ends a receive with an error. Other receives may get the messages that it was promised.
    pub(crate) fn fail_take(&mut self, engine: &mut Engine, slot: u64, failure: Failure) {
        if let Some(wait) = self.takes_mut().remove(slot) {
            self.wake_group(wait.queue.0);
            engine.fail_call(slot, failure);
        }
    }

    fn record_worker(&mut self, base: &Base, wait: &Wait, granted: &[DeliverEffect]) {
        if let Some(worker) = &wait.receive.worker {
            let groups = wait.queues().map(|(group, _)| group);
            self.dispatch_mut().workers.record(base.state(), groups, worker, granted, base.clock.last_turn());
        }
    }

    fn finish_empty(&mut self, engine: &mut Engine, slot: u64) {
        let Some(mut wait) = self.takes_mut().remove(slot) else { return };
        self.record_worker(&engine.base, &wait, &[]);
        wait.queues().for_each(|(group, _)| self.note_use(&engine.base, group));

        wait.receive.max_messages = 0;
        self.takes_mut().sending.insert(slot, wait);
        self.end_pull(engine, (Address::Call(slot), 0), Ok(0));
    }

    /// Ends a receive whose caller has gone. If its command is in flight, the caller's node releases what that leases.
    pub(crate) fn abandon_take(&mut self, engine: &mut Engine, slot: u64) {
        let Some(Dispatch { takes, .. }) = &mut self.dispatch else { return };
        takes.sending.remove(&slot);
        match takes.waits.get_mut(&slot) {
            Some(wait) if wait.proposed.is_some() => wait.receive.max_messages = 0,
            Some(_) => self.finish_empty(engine, slot),
            None => {}
        }
    }

    /// Ends the queued receives of a group that was deleted, unless they have other groups.
    pub(super) fn end_takes_of(&mut self, engine: &mut Engine, group: GroupId) {
        while let Some((_, slot)) = self.takes().first_from((group, Partition::ZERO)) {
            let wait = &self.takes().waits[&slot];
            if wait.choice.is_some() {
                self.takes_mut().leave(slot, group);
            } else {
                let failure = take_failure(&engine.base, wait.receive.group.topic, &Refusal::UnknownGroup);
                self.fail_take(engine, slot, failure);
            }
        }
    }

    /// Ends all receives when leadership ends. Those with a command in flight have already failed with its batch.
    pub(super) fn end_takes(&mut self, engine: &mut Engine, failure: &Failure) {
        while let Some(slot) = self.takes().waits.keys().next().copied() {
            self.fail_take(engine, slot, failure.clone());
        }
    }

    /// Marks the receives whose wait is over.
    pub(crate) fn expire_takes(&mut self, now: Now) {
        let Some(Dispatch { takes, .. }) = &mut self.dispatch else { return };
        while let Some(&(_, slot)) = takes.deadlines.first().filter(|(deadline, _)| *deadline <= now.monotonic) {
            takes.deadlines.pop_first();
            takes.overdue.insert(slot);
        }
        takes.is_check_due = true;
    }

    /// Ends the overdue receives for which there is nothing. Returns whether any was checked.
    pub(crate) fn poll_overdue_takes(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Some(Dispatch { takes, .. }) = &mut self.dispatch else { return false };
        if !std::mem::take(&mut takes.is_check_due) || takes.overdue.is_empty() {
            return false;
        }
        let mut is_empty: BTreeMap<QueueKey, bool> = BTreeMap::new();
        for slot in takes.overdue.clone() {
            let wait @ Wait { proposed: None, .. } = &self.takes().waits[&slot] else { continue };
            let is_done = if self.takes().choosing.contains(&slot) {
                wait.queues().all(|queue| !may_supply(engine, queue))
            } else {
                wait.queues().all(|queue| *is_empty.entry(queue).or_insert_with(|| self.has_nothing_for(engine, queue)))
            };
            if !is_done && now.monotonic < wait.deadline.latest() {
                continue;
            }

            let wait = self.takes_mut().waits.get_mut(&slot).expect("looked up above");
            if wait.deadline.confirm_empty(engine, PendingQuery::EmptyTake { slot }) {
                self.finish_empty(engine, slot);
            }
        }
        true
    }

    /// Whether a queue has no messages, or the scheduler has done all that it can to lease them.
    fn has_nothing_for(&self, engine: &Engine, queue: QueueKey) -> bool {
        let is_busy = self.takes().reserved.contains_key(&queue) || self.will_check_again(engine, queue.0);
        !is_busy || !may_supply(engine, queue)
    }

    /// The read index that an overdue receive asked for is confirmed.
    pub(crate) fn empty_take_confirmed(&mut self, slot: u64) {
        self.takes_mut().waits.entry(slot).and_modify(|wait| wait.deadline.confirmation = Confirmation::Present);
        self.takes_mut().is_check_due = true;
    }

    fn takes(&self) -> &Takes {
        &self.dispatch().takes
    }

    fn takes_mut(&mut self) -> &mut Takes {
        &mut self.dispatch_mut().takes
    }
}

/// Whether a queue may have a stored message that the limits of its group allow it to lease.
fn may_supply(engine: &Engine, (group, only): QueueKey) -> bool {
    supplies(engine, group).any(|supply| only == Partition::ANY || only == supply.partition)
        && allowance(engine, group) > 0
}

/// The command that creates the group of a receive.
fn creation(state: &State, id: TopicIncarnation, topic: &Topic, receive: &Receive) -> Command {
    let group = receive.group.name.clone();
    let settings = state.implicit_settings(topic, &group, receive.keeps_order);
    Command::CreateGroup(CreateGroup { topic: id, group, settings, start: StartPolicy::Earliest })
}

fn take(receive: &Receive, group: GroupId, max_messages: u32, range: Option<IndexRange>) -> Command {
    let Receive { holder, max_bytes, lease_ms, partition, style, .. } = *receive;
    let grant = Grant::Take(Take { max_bytes, lease_ms, partition, style });
    Command::Deliver(Deliver { group, member: holder, grant, max_messages, range })
}

/// Whether the log must show a poll of a group, even if that leases nothing. Retention depends on whether the group has had a
/// consumer, and only a command keeps it from expiring.
fn must_log_poll(base: &Base, now: Now, id: GroupId, wait_ms: u64) -> bool {
    let state = base.state();
    let group = &state.groups[&id];
    let after_ms = group.settings.get(Setting::ExpireIdleMs);
    let idle_ms = || {
        let time = state.now_at(&state.topics[&group.topic], base.clock.time(now.monotonic)).cluster;
        group.idle_since.map_or(0, |since| time.since_ms(since))
    };
    group.is_unread || (after_ms != 0 && !group.is_paused && idle_ms().saturating_add(wait_ms) >= after_ms / 2)
}

/// The error for a refusal. A missing group is reported as a missing topic if that is the cause.
pub(super) fn take_failure(base: &Base, topic: TopicIncarnation, refusal: &Refusal) -> Failure {
    failure(if base.state().topics.contains_key(&topic) { refusal } else { &Refusal::UnknownTopic })
}
