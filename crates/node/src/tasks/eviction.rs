//! Eviction: the leader proposes an `Evict` for each group that has an expired message, or is over a limit.
//!
//! The groups of a topic are checked together, as its queue. A queue is checked when a command changes it, and when its first message expires. Its next check waits until the commands of
//! the last one are applied, because only then are its positions known. The node is polled on every tick, which is often enough.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::{Front, MessageMeta};
use mortarmq_shard::command::{Evict, STEPS_MAX};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::state::clock::ClockOffsets;
use mortarmq_shard::{Command, IndexRange, State, Topic};
use mortarmq_types::{ClusterTime, GroupId, TopicIncarnation, TopicTime};

use crate::api::config::Now;
use crate::base::Base;
use crate::engine::Engine;
use crate::links::feeds::may_copy;
use crate::read::index_ranges::READ_ENTRIES;
use crate::write::proposer::EVICT_COMMAND_BYTES;
use crate::write::waiter::WaiterKind;

/// The queues that the leader has to check.
#[derive(Debug, Default)]
pub(crate) struct Evictions {
    /// The next check of each queue, in order. A queue that has changed is due from then on, so none can starve another.
    checks: BTreeSet<(ClusterTime, TopicIncarnation)>,
    times: BTreeMap<TopicIncarnation, ClusterTime>,
    /// The queues whose last check has unapplied commands, with the log index of those.
    in_flight: BTreeMap<TopicIncarnation, u64>,
}

/// The result of checking a group.
#[derive(Debug, Default)]
struct Work {
    /// The group, unless it is `default`, for which every apply version has a command.
    group: Option<GroupId>,
    /// An estimate of the steps that commands can take now.
    steps: u64,
    /// The index entries from the position on, for the partitions in which the state lacks them.
    ranges: Vec<IndexRange>,
    /// When to check again if nothing changes.
    next_check: Option<ClusterTime>,
}

impl Evictions {
    /// Schedules a check of a topic that has changed, or forgets one that was deleted.
    pub(crate) fn wake_topic(&mut self, base: &Base, id: TopicIncarnation) {
        if !base.is_ready() {
            return;
        }

        let time = base.state().time;
        match base.state().topics.get(&id) {
            Some(topic) if !topic.needs_eviction() || self.times.get(&id).is_some_and(|at| *at <= time) => {}
            Some(_) => self.schedule(id, Some(time)),
            None => self.schedule(id, None),
        }
    }

    /// Schedules a check of a group that has changed, if the leader evicts from it.
    pub(crate) fn wake_group(&mut self, base: &Base, id: GroupId) {
        if base.is_ready()
            && let Some(group) = base.state().groups.get(&id)
            && base.state().accepts_evict(group)
        {
            self.wake_topic(base, group.topic);
        }
    }

    /// Adds the commands that follow the open batch's deliveries.
    pub(crate) fn add_evictions(&mut self, engine: &mut Engine, now: Now) {
        if self.checks.is_empty() && engine.writes.batch().is_empty() {
            return;
        }
        // While nothing is delivered, a waiting consumer must not lose its messages.
        if !engine.base.is_ready() || engine.base.fence().is_some() || engine.base.is_segment_writer_behind() {
            return;
        }

        let applied = engine.base.replica.applied_log_index();
        self.in_flight.retain(|_, log_index| *log_index > applied);

        let time = engine.base.clock.time(now.monotonic);
        let due = self.checks.iter().take_while(|(at, _)| *at <= time).map(|(_, id)| *id);
        let due: Vec<_> = due.filter(|id| !self.in_flight.contains_key(id)).take(CHECKS_MAX).collect();

        let mut budget =
            Budget { commands: COMMANDS_MAX, batch_bytes: engine.writes.batch().len() + EVICT_COMMAND_BYTES };
        for id in due {
            if budget.is_spent(engine) {
                break;
            }

            let works = check(engine, id, time);
            // A command that makes progress wakes the queue sooner.
            let retry = works.iter().any(|work| work.steps > 0).then_some(time.after_ms(RETRY_MS));
            self.schedule(id, works.iter().filter_map(|work| work.next_check).chain(retry).min());
            for work in works.iter().filter(|work| work.steps > 0) {
                self.in_flight.insert(id, engine.base.replica.last_log_index() + 1);
                budget.propose(engine, id, work);
            }
        }

        for (id, steps) in growing_queues(engine) {
            for group in evicted_groups(engine.base.state(), id) {
                let work = Work { steps, ..Work::of(engine.base.state(), group) };
                budget.propose(engine, id, &work);
            }
        }
    }

    fn schedule(&mut self, id: TopicIncarnation, time: Option<ClusterTime>) {
        if let Some(old) = self.times.remove(&id) {
            self.checks.remove(&(old, id));
        }
        if let Some(time) = time {
            self.times.insert(id, time);
            self.checks.insert((time, id));
        }
    }
}

impl Work {
    fn of(state: &State, id: GroupId) -> Self {
        Self { group: (state.groups[&id].name != QUEUE_GROUP).then_some(id), ..Self::default() }
    }

    fn retry(time: ClusterTime) -> Self {
        Self { next_check: Some(time.after_ms(RETRY_MS)), ..Self::default() }
    }

    fn check_by(&mut self, time: ClusterTime) {
        self.next_check = Some(self.next_check.map_or(time, |earlier| earlier.min(time)));
    }

    /// Accounts for the TTL of a partition's first message. Many more may have expired with it.
    fn note_expiry(&mut self, expires_at_ms: u64, now: TopicTime, clock: ClockOffsets) {
        if expires_at_ms > now.get() {
            self.check_by(clock.cluster_time(TopicTime::new(expires_at_ms)));
        } else if expires_at_ms != 0 {
            self.steps = self.steps.max(READ_ENTRIES.into());
        }
    }
}

/// The remaining capacity of the batch that is being closed.
struct Budget {
    commands: u64,
    /// The size up to which the batch may grow.
    batch_bytes: usize,
}

impl Budget {
    fn is_spent(&self, engine: &Engine) -> bool {
        self.commands == 0 || engine.writes.batch().len() >= self.batch_bytes
    }

    /// Adds as many commands as the work needs. Each carries the next part of every range.
    fn propose(&mut self, engine: &mut Engine, topic: TopicIncarnation, work: &Work) {
        let share = (STEPS_MAX as usize / work.ranges.len().max(1)).max(1);
        for number in 0..work.steps.div_ceil(STEPS_MAX.into()).min(QUEUE_COMMANDS_MAX) as usize {
            if self.is_spent(engine) {
                return;
            }

            let part = |range: &IndexRange| {
                let facts = range.facts.chunks(share).nth(number)?.to_vec();
                Some(IndexRange { partition: range.partition, first: range.first.plus((number * share) as u64), facts })
            };
            let evict = Evict { topic, ranges: work.ranges.iter().filter_map(part).collect() };
            let command = match work.group {
                Some(group) => Command::EvictGroup { group, evict },
                None => Command::Evict(evict),
            };
            engine.writes.add_command(&command, WaiterKind::Nobody);
            self.commands -= 1;
        }
    }
}

/// The queues that the open batch may take over a limit, each with the number of its publishes and settles.
fn growing_queues(engine: &Engine) -> BTreeMap<TopicIncarnation, u64> {
    let state = engine.base.state();
    let batch = engine.writes.batch();
    let published = batch.published().iter().map(|(id, count)| (*id, *count));
    let settled = batch.settled().iter();
    let settled =
        settled.filter_map(|(id, settles)| Some((state.groups.get(id)?.topic, settles.by_partition.values().sum())));

    let mut queues = BTreeMap::new();
    for (id, count) in published.chain(settled) {
        if state.topics.get(&id).is_some_and(|topic| topic.evicts_overflow() && has_space(&engine.base, topic)) {
            *queues.entry(id).or_default() += count;
        }
    }
    queues
}

fn evicted_groups(state: &State, id: TopicIncarnation) -> Vec<GroupId> {
    state.topics[&id].groups.values().copied().filter(|group| state.is_evicted(&state.groups[group])).collect()
}

/// Finds the work in a queue.
fn check(engine: &mut Engine, id: TopicIncarnation, time: ClusterTime) -> Vec<Work> {
    let state = engine.base.state();
    let Some(topic) = state.topics.get(&id).filter(|topic| topic.needs_eviction()) else { return Vec::new() };
    if !has_space(&engine.base, topic) {
        return vec![Work::retry(time)];
    }

    if topic.awaits_queue(state.defaults().apply_version) {
        // A consumer that comes in time makes a group `default` unnecessary.
        let mut work = Work::retry(time);
        match state.first_removal(topic) {
            Some(at) if at > state.now_at(topic, time).cluster => work.check_by(topic.clock.cluster_time(at)),
            found => work.steps = found.is_some().into(),
        }
        return vec![work];
    }
    let groups: Vec<_> =
        topic.groups.values().copied().filter(|group| state.accepts_evict(&state.groups[group])).collect();
    groups.into_iter().map(|group| check_group(engine, group, time)).collect()
}

/// Finds the work in a group, and starts the index reads that it needs.
fn check_group(engine: &mut Engine, queue: GroupId, time: ClusterTime) -> Work {
    let state = engine.base.state();
    let id = state.groups[&queue].topic;
    let topic = &state.topics[&id];
    let clock = topic.clock;
    let now = state.now_at(topic, time).cluster;

    let mut work = Work::of(state, queue);
    if let Some(at) = state.next_expiry(&state.groups[&queue]) {
        work.note_expiry(at.get(), now, clock);
    }
    if !state.is_evicted(&state.groups[&queue]) {
        return work;
    }
    if let Some(at) = state.next_backlog_expiry(&state.groups[&queue]) {
        work.note_expiry(at.get(), now, clock);
    }

    let mut excess = state.overflow(&state.groups[&queue]);
    let mut lagging = Vec::new();
    for (partition, front) in state.fronts(&state.groups[&queue]) {
        match front {
            // Each batch of a purge or seek wakes the queue.
            Front::Repositioning => return Work::retry(time),
            Front::Obstructed => work.steps += 1,
            Front::Ready { expires_at_ms, .. } => work.note_expiry(expires_at_ms, now, clock),
            Front::Empty | Front::Unknown(_) => {}
        }

        let uncached = state.groups[&queue].partitions[partition.index()].position()
            ..topic.partitions[partition.index()].facts.base();
        let is_unknown = matches!(front, Front::Unknown(_));
        if !uncached.is_empty() && (!excess.is_zero() || (is_unknown && topic.has_ttl)) {
            lagging.push((partition, uncached, is_unknown));
        }
    }
    if !excess.is_zero() {
        let ready = state.ready(&state.groups[&queue]);
        let average_bytes = ready.bytes / ready.messages.max(1);
        excess.messages = excess.messages.max(excess.bytes.div_ceil(average_bytes.max(1)));
        work.steps += excess.messages;
    }

    let most = (QUEUE_COMMANDS_MAX as usize * STEPS_MAX as usize) / lagging.len().max(1);
    for (partition, uncached, is_unknown) in lagging {
        let first = uncached.start;
        let facts = engine.reads.read_entries(&mut engine.base, id, (queue, partition), uncached).take(most);
        let facts = take_evictable(facts, excess.messages, now);

        let state = engine.base.state();
        let own = &state.groups[&queue].partitions[partition.index()];
        let reach = state.expiry_reach(&state.topics[&id], partition.index());
        let rules = state.groups[&queue].settings.rules();
        let is_passed = |fact| own.deferred_until(first).is_some() || own.must_pass(fact, reach, &rules);
        match facts.first() {
            // A read that succeeds wakes the queue.
            None => work.check_by(time.after_ms(RETRY_MS)),
            Some(fact) if is_unknown && is_passed(*fact) => work.steps += 1,
            Some(fact) if is_unknown => work.note_expiry(fact.expires_at_ms, now, clock),
            Some(_) => {}
        }
        work.ranges.push(IndexRange { partition, first, facts });
    }

    work
}

/// Takes the expired entries at the front, and enough live ones for an excess of this many messages.
fn take_evictable(entries: impl Iterator<Item = MessageMeta>, excess: u64, now: TopicTime) -> Vec<MessageMeta> {
    let mut live = 0;
    let is_wanted = |entry: &MessageMeta| {
        live += u64::from(!entry.has_expired(now));
        live <= excess + RANGE_MARGIN
    };
    entries.take_while(is_wanted).collect()
}

/// Whether the disk can take the dead letters that evictions from a topic may create.
fn has_space(base: &Base, topic: &Topic) -> bool {
    topic.settings.dead_letter_exchange().is_none() || may_copy(base)
}

/// The most queues that one batch checks.
const CHECKS_MAX: usize = 1024;
/// The most commands in one batch, and for one queue. Most of them take only a few steps.
const COMMANDS_MAX: u64 = 256;
const QUEUE_COMMANDS_MAX: u64 = 16;
/// Extra index entries, because the batch's deliveries move the position, and its publishes add to the excess.
const RANGE_MARGIN: u64 = 64;
/// The pause after a check whose commands or reads may achieve nothing.
const RETRY_MS: u64 = 1000;
