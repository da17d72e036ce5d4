//! Waiting receives: the leader parks each one until a `Take` leases messages to it or its wait ends.
//!
//! Receives are indexed by group and by deadline, so no event visits those of other groups. A group gets only as many `Take`
//! commands as it has messages for.
//!
//! # Invariants
//! 1. A receive is in its group's queue exactly while no command is in flight for it.
//! 2. An empty reply rests on a read index, or on a command, that is later than the receive's arrival.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::refusal::{check_partition, failure};
use mortarmq_calls::{Failure, Receive};
use mortarmq_shard::command::{Deliver, STEPS_MAX};
use mortarmq_shard::{
    Command, CreateGroup, DeliverEffect, Grant, IndexRange, LeaseStyle, Outcome, Refusal, Rule, Setting, StartPolicy,
    Take,
};
use mortarmq_types::{CommitIndex, GroupId, MemberId, MonotonicTime, Partition, TopicIncarnation};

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

/// The receives that wait at the leader, by the slot of their call. Slots ascend in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Takes {
    waits: BTreeMap<u64, Wait>,
    queued: BTreeSet<(QueueKey, u64)>,
    /// The slots of the repeatable receives in `waits`, by holder.
    repeatable: BTreeSet<(MemberId, u64)>,
    /// The number of messages that commands in flight are expected to lease.
    reserved: BTreeMap<QueueKey, u64>,
    /// Receives whose leased messages are being read. They wait again if none can be sent.
    sending: BTreeMap<u64, Wait>,
    deadlines: BTreeSet<(MonotonicTime, u64)>,
    /// Receives whose wait is over, and whether to check them again.
    overdue: BTreeSet<u64>,
    is_check_due: bool,
    /// The leases of the batch that is being applied, until the outcomes of their commands are handled.
    granted: BTreeMap<CommitIndex, Vec<DeliverEffect>>,
}

/// The queue in which a receive waits: its group, and its partition or [`Partition::ANY`].
type QueueKey = (GroupId, Partition);

#[derive(Debug)]
struct Wait {
    receive: Receive,
    /// The group is 0 until it is created.
    queue: QueueKey,
    deadline: Deadline,
    /// The number of messages that its command in flight is expected to lease.
    proposed: Option<u64>,
}

impl Takes {
    pub(super) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn len(&self) -> usize {
        self.waits.len()
    }

    /// The first queued receive of a group, in this queue or a later one.
    fn first_from(&self, queue: QueueKey) -> Option<(QueueKey, u64)> {
        self.queued.range((queue, 0)..).next().copied().filter(|((group, _), _)| *group == queue.0)
    }

    /// The queued receives that repeat this one. Its client may have given up on it and wait for them instead.
    fn repeats_of(&self, wait: &Wait) -> Vec<u64> {
        if wait.receive.style != LeaseStyle::Repeatable {
            return Vec::new();
        }
        let holder = wait.receive.holder;
        let slots = self.repeatable.range((holder, 0)..=(holder, u64::MAX)).map(|(_, slot)| *slot);
        slots.filter(|slot| self.queued.contains(&(wait.queue, *slot))).collect()
    }

    /// The oldest receive of a queue.
    fn first_in(&self, queue: QueueKey) -> Option<u64> {
        self.queued.range((queue, 0)..=(queue, u64::MAX)).next().map(|(_, slot)| *slot)
    }

    pub(super) fn has_queued(&self, group: GroupId) -> bool {
        self.first_from((group, Partition::ZERO)).is_some()
    }

    /// Whether a command in flight is expected to lease messages of a group.
    pub(super) fn has_reserved(&self, group: GroupId) -> bool {
        self.reserved.range((group, Partition::ZERO)..=(group, Partition::ANY)).next().is_some()
    }

    /// The queue of each parked receive.
    pub(super) fn queues(&self) -> impl Iterator<Item = QueueKey> {
        self.waits.values().map(|wait| wait.queue)
    }

    pub(super) fn queued_in(&self, group: GroupId) -> impl Iterator<Item = &Receive> {
        let queued = self.queued.range(((group, Partition::ZERO), 0)..=((group, Partition::ANY), u64::MAX));
        queued.map(|(_, slot)| &self.waits[slot].receive)
    }

    /// Forgets the receives of a group whose messages are being read, and returns their slots.
    pub(super) fn stop_sending(&mut self, group: GroupId) -> Vec<u64> {
        self.sending.extract_if(.., |_, wait| wait.queue.0 == group).map(|(slot, _)| slot).collect()
    }

    pub(super) fn keep_granted(&mut self, deliver: DeliverEffect) {
        self.granted.entry(deliver.commit_index).or_default().push(deliver);
    }

    /// Leases that are still here belong to calls that timed out. Their retries collect them.
    pub(super) fn batch_applied(&mut self) {
        self.granted.clear();
        self.is_check_due = true;
    }

    /// Records that a receive's command is no longer in flight.
    fn clear_in_flight(&mut self, slot: u64) -> Option<&mut Wait> {
        let wait = self.waits.get_mut(&slot)?;
        if let Some(count) = wait.proposed.take()
            && let Some(reserved) = self.reserved.get_mut(&wait.queue)
        {
            *reserved -= count;
            if *reserved == 0 {
                self.reserved.remove(&wait.queue);
            }
        }
        Some(wait)
    }

    fn requeue(&mut self, slot: u64) {
        if let Some(queue) = self.clear_in_flight(slot).map(|wait| wait.queue) {
            self.queued.insert((queue, slot));
            self.is_check_due = true;
        }
    }

    fn insert(&mut self, slot: u64, wait: Wait) {
        if wait.receive.style == LeaseStyle::Repeatable {
            self.repeatable.insert((wait.receive.holder, slot));
        }
        self.waits.insert(slot, wait);
    }

    fn remove(&mut self, slot: u64) -> Option<Wait> {
        self.clear_in_flight(slot);
        let wait = self.waits.remove(&slot)?;
        self.queued.remove(&(wait.queue, slot));
        self.deadlines.remove(&(wait.deadline.at, slot));
        self.overdue.remove(&slot);
        self.repeatable.remove(&(wait.receive.holder, slot));
        Some(wait)
    }

    pub(super) fn check(&self) {
        let idle = self.waits.iter().filter(|(_, wait)| wait.proposed.is_none());
        let idle: BTreeSet<_> = idle.map(|(slot, wait)| (wait.queue, *slot)).collect();
        assert_eq!(self.queued, idle, "invariant 1");
    }
}

impl Consumers {
    /// Parks a receive on a leader that is ready.
    pub(crate) fn admit_take(&mut self, engine: &mut Engine, now: Now, slot: u64, receive: Receive, is_retry: bool) {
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
        let create = group_id.is_none().then(|| {
            let group = receive.group.name.clone();
            let settings = state.implicit_settings(topic, &group, receive.keeps_order);
            Command::CreateGroup(CreateGroup {
                topic: receive.group.topic,
                group,
                settings,
                start: StartPolicy::Earliest,
            })
        });
        // Only a command counts as activity, so a group that is polled but empty needs one now and then.
        let may_expire = group_id.map(|group_id| &state.groups[&group_id]).is_some_and(|group_id| {
            let after_ms = group_id.settings.get(Setting::ExpireIdleMs);
            let time = state.now_at(&state.topics[&group_id.topic], engine.base.clock.time(now.monotonic)).cluster;
            let idle_ms = group_id.idle_since.map_or(0, |since| time.since_ms(since));
            after_ms != 0 && !group_id.is_paused && idle_ms.saturating_add(receive.wait_ms) >= after_ms / 2
        });
        // The log must show that the group has had a consumer, because retention depends on it.
        let is_first = group_id.is_some_and(|group_id| state.groups[&group_id].is_unread);
        let is_retry = is_retry || receive.style == LeaseStyle::Repeatable;
        let queue = (group_id.unwrap_or_default(), receive.partition.unwrap_or(Partition::ANY));
        let deadline = Deadline::new(now.monotonic.after_ms(receive.wait_ms));

        let takes = self.takes_mut();
        if receive.wait_ms == 0 {
            takes.overdue.insert(slot);
        } else {
            takes.deadlines.insert((deadline.at, slot));
        }
        takes.insert(slot, Wait { receive, queue, deadline, proposed: Some(0) });
        match create {
            Some(create) => engine.writes.add_command(&create, WaiterKind::Take { slot }),
            // A retry must reach the log even if nothing is ready, in order to collect the leases of its first attempt.
            None if is_retry || may_expire || is_first => {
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

    /// The number of index entries that a FIFO receive needs besides those of its messages, to fill its batch key by key.
    fn lookahead(&self, base: &Base, slot: u64, lagging: &[Partition]) -> u64 {
        let state = base.state();
        let wait = &self.takes().waits[&slot];
        if lagging.is_empty() || wait.receive.style == LeaseStyle::Plain || !state.has(Rule::BatchesByKey) {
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
        let wait = takes.waits.get_mut(&slot).expect("the caller found the receive");
        wait.proposed = Some(expected);
        takes.queued.remove(&(wait.queue, slot));
        if expected > 0 {
            *takes.reserved.entry(wait.queue).or_default() += expected;
        }
        let Receive { holder, max_messages, max_bytes, lease_ms, partition, style, .. } = wait.receive;
        let grant = Grant::Take(Take { max_bytes, lease_ms, partition, style });
        let command = Command::Deliver(Deliver { group: wait.queue.0, member: holder, grant, max_messages, range });
        engine.writes.add_command(&command, WaiterKind::Take { slot });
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

            let wanted = self.takes().waits[&slot].receive.max_messages.clamp(1, STEPS_MAX);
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
        let was_scheduled = takes.waits.get(&slot).is_some_and(|wait| wait.proposed != Some(0));
        let Some(wait) = takes.clear_in_flight(slot) else { return };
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
                self.record_worker(&engine.base, slot, &granted);
                let takes = self.takes_mut();
                let wait = takes.remove(slot);
                let repeats = wait.as_ref().map(|wait| takes.repeats_of(wait)).unwrap_or_default();
                let is_repeatable = wait.as_ref().is_some_and(|wait| wait.receive.style == LeaseStyle::Repeatable);
                takes.sending.extend(wait.map(|wait| (slot, wait)));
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

    /// The messages of a receive have been read, and `count` of them can be sent. If all were unreadable or their leases have
    /// ended, the receive waits for others. Returns whether it does.
    pub(crate) fn take_waits_again(&mut self, base: &Base, slot: u64, count: usize) -> bool {
        let Some(Dispatch { takes, .. }) = &mut self.dispatch else { return false };
        let Some(wait) = takes.sending.remove(&slot) else { return false };

        let (group, _) = wait.queue;
        let is_late = wait.deadline.latest() <= base.clock.last_turn();
        // A lease of 0 ms ends before its message can be held, so the receive would get the same message again.
        let wants_more = wait.receive.max_messages > 0 && wait.receive.lease_ms != Some(0);
        if count > 0 || is_late || !wants_more || !base.state().groups.contains_key(&group) {
            return false;
        }
        takes.deadlines.insert((wait.deadline.at, slot));
        takes.insert(slot, wait);
        takes.requeue(slot);
        self.wake_group(group);
        true
    }

    /// Forgets a receive whose messages will not be sent.
    pub(super) fn forget_sending(&mut self, slot: u64) {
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

    fn record_worker(&mut self, base: &Base, slot: u64, granted: &[DeliverEffect]) {
        if let Some(dispatch) = &mut self.dispatch
            && let Some(wait) = dispatch.takes.waits.get(&slot)
            && let Some(worker) = &wait.receive.worker
        {
            dispatch.workers.record(base.state(), wait.queue.0, worker, granted, base.clock.last_turn());
        }
    }

    fn finish_empty(&mut self, engine: &mut Engine, slot: u64) {
        self.record_worker(&engine.base, slot, &[]);
        if let Some(wait) = self.takes_mut().remove(slot) {
            self.note_use(&engine.base, wait.queue.0);
            self.end_pull(engine, (Address::Call(slot), 0), Ok(0));
        }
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

    /// Ends the queued receives of a group that was deleted.
    pub(super) fn end_takes_of(&mut self, engine: &mut Engine, group: GroupId) {
        while let Some((_, slot)) = self.takes().first_from((group, Partition::ZERO)) {
            let topic = self.takes().waits[&slot].receive.group.topic;
            self.fail_take(engine, slot, take_failure(&engine.base, topic, &Refusal::UnknownGroup));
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
            let Wait { queue, deadline, proposed: None, .. } = self.takes().waits[&slot] else { continue };
            let is_late = deadline.latest() <= now.monotonic;
            if !is_late && !*is_empty.entry(queue).or_insert_with(|| self.has_nothing_for(engine, queue)) {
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
        let (group, only) = queue;
        !is_busy
            || allowance(engine, group) == 0
            || !supplies(engine, group).any(|supply| only == Partition::ANY || only == supply.partition)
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

/// The error for a refusal. A missing group is reported as a missing topic if that is the cause.
pub(super) fn take_failure(base: &Base, topic: TopicIncarnation, refusal: &Refusal) -> Failure {
    failure(if base.state().topics.contains_key(&topic) { refusal } else { &Refusal::UnknownTopic })
}
