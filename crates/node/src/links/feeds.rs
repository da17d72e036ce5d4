//! Schedules `Feed` commands. A link that keeps up is fed in the batch of the publishes that it copies. One that lags, or has a
//! delay, is fed in rounds: the next round starts when the last one is applied, because only then are its positions known.
//!
//! Links yield to everything else. They wait while the disk is full (failure rule 8), and long before the segment writer's
//! backlog would reject a publish. The node is polled on every tick, so no link needs a timer of its own.

use std::collections::BTreeMap;
use std::ops::Range;

use mortarmq_shard::apply::{BATCH_COPY_BYTES, COPY_OVERHEAD_BYTES};
use mortarmq_shard::command::STEPS_MAX;
use mortarmq_shard::state::ready::Volume;
use mortarmq_shard::{Command, Feed, IndexRange, Outcome, Setting, State};
use mortarmq_types::{CommitIndex, GroupId, MonotonicTime, Partition, Seq, TopicIncarnation};

use crate::api::config::Now;
use crate::base::Base;
use crate::engine::Engine;
use crate::read::index_ranges::{GroupPartitionId, READ_ENTRIES};
use crate::write::proposer::FEED_COMMAND_BYTES;
use crate::write::waiter::{RoundFeed, WaiterKind};

/// The leader's rounds.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    links: BTreeMap<GroupId, Rounds>,
    /// The number of unapplied batches that carry a round.
    batches: usize,
}

/// The rounds of one link.
#[derive(Debug, Default)]
struct Rounds {
    /// The commands of the current round that are not applied yet.
    in_flight: u32,
    /// The last command that copied anything. The link that has waited longest goes first.
    served: CommitIndex,
    /// Whether any command of the current round has copied anything.
    has_copied: bool,
    /// No round starts before this time.
    paused_until: MonotonicTime,
    /// The child's next free places are the link's until this time, because it was full.
    claims_until: MonotonicTime,
    /// The start and time of the last index read in each partition. An unreadable index is not read again at once.
    reads: BTreeMap<Partition, (Seq, MonotonicTime)>,
}

/// The remaining capacity of the batch that is being closed.
struct Budget {
    /// Bytes of `Feed` commands.
    command_bytes: usize,
    /// Bytes that apply will copy, as far as the index ranges show.
    copy_bytes: u64,
    /// Index entries that may still be read into memory.
    read_entries: u64,
    has_round: bool,
}

impl Budget {
    const fn is_spent(&self) -> bool {
        self.command_bytes == 0 || self.copy_bytes == 0
    }
}

impl Feeds {
    /// Whether a link may start a round.
    fn is_ready(&self, state: &State, link: GroupId, now: MonotonicTime) -> bool {
        let has_room = || {
            let child = state.links[link].child;
            let largest = Volume { messages: 1, bytes: state.topics[&child].settings.get(Setting::MaxReadyBytes) };
            state.check_ready_room(child, largest).is_ok()
        };
        let is_paused = |rounds: &Rounds| now < rounds.paused_until && !(now < rounds.claims_until && has_room());
        let is_idle = |rounds: &Rounds| rounds.in_flight == 0 && !is_paused(rounds);
        self.batches < BATCHES_MAX && self.links.get(&link).is_none_or(is_idle)
    }

    /// Records that a command is applied, or that its result will not be known.
    pub(crate) fn end(&mut self, feed: RoundFeed) {
        self.batches -= usize::from(feed.is_first);
        self.links.entry(feed.link).and_modify(|rounds| rounds.in_flight -= 1);
    }

    /// The children that have no room for the next copy. Its size may be only on disk, so it claims all of their room.
    pub(crate) fn wanted_room(&self, state: &State, now: Now) -> impl Iterator<Item = (TopicIncarnation, Volume)> {
        let blocked = self.links.iter().filter(move |(_, rounds)| now.monotonic < rounds.claims_until);
        blocked
            .filter_map(|(id, _)| Some((state.links.get(*id)?.child, Volume { messages: u64::MAX, bytes: u64::MAX })))
    }

    /// Forgets a link that has ended.
    pub(crate) fn forget(&mut self, link: GroupId) {
        self.links.remove(&link);
    }

    /// Adds a `Feed` for every link that has messages to copy, or will have once the open batch is applied.
    pub(crate) fn add_feeds(&mut self, engine: &mut Engine, now: Now) {
        let (state, backlog_max) = (engine.base.state(), engine.base.config.unwritten_bytes_max / BACKLOG_SHARE);
        if state.links.is_empty() || !may_copy(&engine.base) {
            return;
        }
        let time = engine.base.clock.time(now.monotonic);
        let mut lagging: Vec<GroupId> =
            state.due_links(time).filter(|id| self.is_ready(state, *id, now.monotonic)).collect();
        lagging.sort_by_key(|id| self.links.get(id).map(|rounds| rounds.served));
        let is_link = |id| state.links.get(id).is_some();
        let held_entries = if lagging.is_empty() { 0 } else { engine.reads.index_entries_held(is_link) };
        let mut budget = Budget {
            command_bytes: FEED_COMMAND_BYTES,
            copy_bytes: BATCH_COPY_BYTES,
            read_entries: READ_ENTRIES_MAX.saturating_sub(held_entries),
            has_round: false,
        };
        // A link without lag can copy only the unapplied publishes, so their size bounds its copies.
        let keeps_up = |id: &GroupId| {
            let link = &state.links[*id];
            link.delay_ms == 0 && link.lag(&state.topics[&link.parent]) == 0
        };
        let pending_bytes = engine.writes.proposer().pending_bytes();
        let parents = engine.writes.batch().published().keys().filter_map(|topic| state.topics.get(topic));
        let children = parents.filter(|topic| pending_bytes * topic.children.len() as u64 <= backlog_max);
        let current = children.flat_map(|topic| &topic.children).copied().filter(keeps_up);
        let current: Vec<GroupId> = current.collect();
        for id in lagging {
            if !budget.is_spent() {
                let cached = self.start_round(engine, id, now.monotonic, &mut budget);
                self.add_cached_feeds(engine, id, Some(cached), &mut budget);
            }
        }
        for id in current {
            if !budget.is_spent() {
                self.add_cached_feeds(engine, id, None, &mut budget);
            }
        }
    }

    /// Feeds the open batch's publishes, and in a round, this many older messages whose index entries the state caches.
    fn add_cached_feeds(&mut self, engine: &mut Engine, id: GroupId, of_round: Option<u64>, budget: &mut Budget) {
        let link = &engine.base.state().links[id];
        let published = engine.writes.batch().published().get(&link.parent).copied().filter(|_| link.delay_ms == 0);
        let (child, messages) = (link.child, of_round.unwrap_or(0) + published.unwrap_or(0));
        for _ in 0..messages.div_ceil(u64::from(STEPS_MAX)).min(FEEDS_MAX) {
            self.add_feed(engine, Feed { link: id, max_messages: STEPS_MAX, range: None }, of_round.is_some(), budget);
        }
        // The child's consumers can then be served in this batch too.
        published.into_iter().for_each(|count| engine.writes.expect_copies(child, count));
    }

    /// Feeds the due messages whose index entries the state does not cache, and returns the number of the other due messages.
    fn start_round(&mut self, engine: &mut Engine, id: GroupId, now: MonotonicTime, budget: &mut Budget) -> u64 {
        self.rounds(id).has_copied = false;
        let state = engine.base.state();
        let link = &state.links[id];
        let (topic, mut cached, mut uncached) = (link.parent, 0, Vec::new());
        let parent = &state.topics[&topic];
        let time = state.now_at(parent, engine.base.clock.time(now)).delay;
        for number in link.visiting_order() {
            let due = link.partitions[number].position..link.due_below(parent, number, time);
            if due.start >= parent.partitions[number].facts.base() {
                cached += due.end.above(due.start);
            } else if !due.is_empty() {
                uncached.push(((id, Partition::from_index(number)), due));
            }
        }
        for (key, due) in uncached {
            if budget.read_entries > 0
                && let Some(from) = engine.reads.next_index_read(topic, key, due.start, due.end)
                && self.rounds(id).may_read(key.1, from, now)
            {
                let count = due.end.above(from).min(u64::from(READ_ENTRIES)) as u32;
                engine.reads.read_index(&mut engine.base, topic, key, from, count);
                budget.read_entries = budget.read_entries.saturating_sub(u64::from(READ_ENTRIES));
            }
            self.add_ranged_feeds(engine, key, due, budget);
        }
        cached
    }

    /// Feeds the first of these messages, as far as their index entries are in this node's memory.
    fn add_ranged_feeds(
        &mut self,
        engine: &mut Engine,
        key: GroupPartitionId,
        mut due: Range<Seq>,
        budget: &mut Budget,
    ) {
        let (id, partition) = key;
        let topic = engine.base.state().links[id].parent;

        for _ in 0..FEEDS_MAX {
            let most = due.end.above(due.start).min(u64::from(STEPS_MAX)) as usize;
            let entries = engine.reads.index_entries(topic, key, due.start).take(most).take_while(|entry| {
                let has_capacity = !budget.is_spent();
                budget.copy_bytes = budget.copy_bytes.saturating_sub(u64::from(entry.size_bytes) + COPY_OVERHEAD_BYTES);
                has_capacity
            });
            let range = IndexRange { partition, first: due.start, facts: entries.collect() };
            if range.facts.is_empty() {
                return;
            }
            due.start = due.start.plus(range.facts.len() as u64);
            self.add_feed(engine, Feed { link: id, max_messages: STEPS_MAX, range: Some(range) }, true, budget);
        }
    }

    fn add_feed(&mut self, engine: &mut Engine, feed: Feed, is_of_round: bool, budget: &mut Budget) {
        let mut waiter = WaiterKind::Nobody;
        if is_of_round {
            let is_first = !std::mem::replace(&mut budget.has_round, true);
            self.batches += usize::from(is_first);
            self.rounds(feed.link).in_flight += 1;
            waiter = WaiterKind::Feed(RoundFeed { link: feed.link, is_first });
        }
        let before = engine.writes.batch().len();
        engine.writes.add_command(&Command::Feed(feed), waiter);
        budget.command_bytes = budget.command_bytes.saturating_sub(engine.writes.batch().len() - before);
    }

    /// Handles the outcome of a round's command.
    pub(crate) fn feed_applied(
        &mut self,
        engine: &mut Engine,
        now: Now,
        feed: RoundFeed,
        outcome: &Outcome,
        commit_index: CommitIndex,
    ) {
        self.end(feed);
        let (rounds, link) = (self.links.get_mut(&feed.link), engine.base.state().links.get(feed.link));
        let Some((rounds, link)) = rounds.zip(link) else { return };
        match outcome {
            Outcome::Fed { copied: 1.., .. } => {
                (rounds.served, rounds.has_copied, rounds.paused_until) = (commit_index, true, MonotonicTime::ZERO);
            }
            Outcome::Fed { is_blocked: true, .. } if !rounds.has_copied => {
                rounds.paused_until = now.monotonic.after_ms(BLOCKED_RETRY_MS);
            }
            _ => {}
        }
        if let Outcome::Fed { is_blocked, .. } = outcome {
            let parent = &engine.base.state().topics[&link.parent];
            let mut next = link.partitions.iter().zip(&parent.partitions);
            let awaits_room = *is_blocked && next.all(|(own, stored)| stored.schedule.due_of(own.position).is_none());
            rounds.claims_until = if awaits_room { now.monotonic.after_ms(CLAIM_MS) } else { MonotonicTime::ZERO };
        }

        if rounds.in_flight == 0 && rounds.paused_until > now.monotonic {
            // A blocked link must not hold the memory that other links need for their reads.
            rounds.reads.clear();
            engine.reads.forget_group(feed.link);
        } else if rounds.in_flight == 0 {
            engine.reads.forget_index_below(feed.link, |partition| link.partitions[partition.index()].position);
        }
    }

    fn rounds(&mut self, link: GroupId) -> &mut Rounds {
        self.links.entry(link).or_default()
    }
}

impl Rounds {
    /// Records an index read, unless the same one was started a moment ago and therefore has failed.
    fn may_read(&mut self, partition: Partition, from: Seq, now: MonotonicTime) -> bool {
        let is_repeat = |&(last, at): &(Seq, MonotonicTime)| last == from && now.since_ms(at) < READ_RETRY_MS;
        let may_read = !self.reads.get(&partition).is_some_and(is_repeat);
        if may_read {
            self.reads.insert(partition, (from, now));
        }
        may_read
    }
}

/// Whether the leader may copy messages in the background: it is ready, and its disk is neither full nor behind.
pub(crate) fn may_copy(base: &Base) -> bool {
    base.is_ready()
        && base.segments.unwritten_bytes() <= base.config.unwritten_bytes_max / BACKLOG_SHARE
        && base.refusal_for_space().is_none()
}

/// The most commands in one batch for a link's cached messages, and for each of its lagging partitions.
const FEEDS_MAX: u64 = 8;
/// Links wait once the segment writer's backlog exceeds this fraction of its limit.
const BACKLOG_SHARE: u64 = 4;
/// The most unapplied batches that carry rounds. Each may copy [`BATCH_COPY_BYTES`].
const BATCHES_MAX: usize = 4;
/// The most index entries that all links together read ahead: 6 MiB (failure rule 9).
const READ_ENTRIES_MAX: u64 = 1 << 18;
/// The pause of a link whose child is full, or cannot schedule its next delayed message.
const BLOCKED_RETRY_MS: u64 = 250;
/// Spans several such pauses. A link that stops for another reason then leaves the room to others.
const CLAIM_MS: u64 = 1000;
const READ_RETRY_MS: u64 = 1000;
