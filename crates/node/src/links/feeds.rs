//! Schedules `Feed` commands. A link that keeps up is fed in the batch of the publishes that it copies. One that lags, or has a
//! delay, is fed in rounds: the next round starts when the last one is applied, because only then are its positions known.
//!
//! Links yield to everything else. They wait while the disk is full (failure rule 8), and long before the segment writer's
//! backlog would reject a publish. The node is polled on every tick, so no link needs a timer of its own.

use std::collections::BTreeMap;

use mortarmq_shard::apply::{BATCH_COPY_BYTES, COPY_OVERHEAD_BYTES};
use mortarmq_shard::command::STEPS_MAX;
use mortarmq_shard::{Command, Feed, IndexRange, Outcome};
use mortarmq_types::{ClusterTime, CommitIndex, MonotonicTime, Partition, PathId, Seq};

use crate::api::config::Now;
use crate::node::Node;
use crate::write::open_batch::WaiterKind;

/// The leader's progress with each link that it has fed.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    links: BTreeMap<PathId, Feeding>,
}

#[derive(Debug, Default)]
struct Feeding {
    /// Its commands that are not applied yet.
    in_flight: u32,
    /// Its last command that copied anything. The link that has waited longest goes first.
    served: CommitIndex,
    /// Whether any command of the current round has copied anything.
    has_copied: bool,
    /// No round starts before this time.
    paused_until: MonotonicTime,
    /// The start and time of the last index read in each partition. An unreadable index is not read again at once.
    reads: BTreeMap<Partition, (Seq, MonotonicTime)>,
}

/// The remaining capacity of the batch that is being closed.
struct Budget {
    /// Bytes of `Feed` commands.
    command_bytes: usize,
    /// Bytes that apply will copy, as far as the index ranges show.
    copy_bytes: u64,
}

impl Budget {
    const fn is_spent(&self) -> bool {
        self.command_bytes == 0 || self.copy_bytes == 0
    }
}

impl Feeds {
    /// Whether a new round may start.
    fn is_ready(&self, link: PathId, now: MonotonicTime) -> bool {
        self.links.get(&link).is_none_or(|feeding| feeding.in_flight == 0 && feeding.paused_until <= now)
    }

    /// Records the result of a command; `None` if it is unknown.
    pub(crate) fn note_result(&mut self, link: PathId, result: Option<(&Outcome, CommitIndex, MonotonicTime)>) {
        let Some(feeding) = self.links.get_mut(&link) else { return };
        feeding.in_flight -= 1;
        match result {
            Some((Outcome::Fed { copied: 1.., .. }, commit_index, _)) => {
                (feeding.served, feeding.has_copied, feeding.paused_until) = (commit_index, true, MonotonicTime::ZERO);
            }
            Some((Outcome::Fed { is_blocked: true, .. }, _, now)) if !feeding.has_copied => {
                feeding.paused_until = now.after_ms(BLOCKED_RETRY_MS);
            }
            _ => {}
        }
    }

    /// Forgets a link that has ended.
    pub(crate) fn forget(&mut self, link: PathId) {
        self.links.remove(&link);
    }
}

impl Node {
    /// Adds a `Feed` for every link that has messages to copy, or will have once the open batch is applied.
    pub(crate) fn add_feeds(&mut self, now: Now) {
        if self.shard.state().links.is_empty() || !self.may_feed() {
            return;
        }
        let (state, feeds, time) = (self.shard.state(), &self.leader_state().feeds, self.clock.time(now.monotonic));
        let ready = state.links.due(time).filter(|link| feeds.is_ready(*link, now.monotonic));
        let mut published: BTreeMap<PathId, u64> = ready.map(|link| (link, 0)).collect();
        for (topic, count) in self.batch().published() {
            let children = state.topics.get(topic).into_iter().flat_map(|topic| &topic.children);
            published.extend(children.filter(|link| state.links[**link].delay_ms == 0).map(|link| (*link, *count)));
        }
        let mut links: Vec<(PathId, u64)> = published.into_iter().collect();
        links.sort_by_key(|(link, _)| feeds.links.get(link).map(|feeding| feeding.served));
        let mut budget = Budget { command_bytes: FEED_COMMAND_BYTES, copy_bytes: BATCH_COPY_BYTES };
        for (link, published) in links {
            if budget.is_spent() {
                break;
            }
            let is_new_round = self.leader_state().feeds.is_ready(link, now.monotonic);
            let cached = if is_new_round { self.start_round(link, now.monotonic, time, &mut budget) } else { 0 };
            for _ in 0..(cached + published).div_ceil(u64::from(STEPS_MAX)).min(FEEDS_MAX) {
                self.add_feed(link, None, &mut budget);
            }
            if published > 0 {
                // The child's consumers can then be served in this batch too.
                let child = self.shard.state().links[link].child;
                self.expect_copies(child, published);
            }
        }
    }

    fn may_feed(&self) -> bool {
        self.is_ready()
            && self.writes.segments().unwritten_bytes() <= self.config.unwritten_bytes_max / BACKLOG_SHARE
            && self.leader_state().proposer.proposed_batches() < BATCHES_MAX
            && self.refusal_for_space().is_none()
    }

    /// Feeds the due messages whose index entries the state does not cache, and returns the number of the other due messages.
    fn start_round(&mut self, id: PathId, now: MonotonicTime, time: ClusterTime, budget: &mut Budget) -> u64 {
        self.feeding(id).has_copied = false;
        let state = self.shard.state();
        let link = &state.links[id];
        let (parent, mut cached, mut uncached) = (&state.topics[&link.parent], 0, Vec::new());
        for number in link.visiting_order() {
            let (position, due_below) = (link.partitions[number].position, link.due_below(parent, number, time));
            let base = parent.partitions[number].facts.base();
            if position >= base {
                cached += due_below.above(position);
            } else if position < due_below {
                uncached.push((Partition::from_index(number), position, due_below, base));
            }
        }
        let topic = link.parent;
        for (partition, position, due_below, base) in uncached {
            if budget.is_spent() {
                break;
            }
            let place = (id, partition);
            if let Some(from) = self.reads.index_wanted(topic, place, position, base)
                && self.feeding(id).may_read(partition, from, now)
            {
                self.read_index(topic, place, from);
            }
            let mut first = position;
            for _ in 0..FEEDS_MAX {
                let most = due_below.above(first).min(u64::from(STEPS_MAX)) as usize;
                let facts = self.reads.index_entries(topic, place, first).take(most).take_while(|fact| {
                    let has_room = !budget.is_spent();
                    budget.copy_bytes =
                        budget.copy_bytes.saturating_sub(u64::from(fact.size_bytes) + COPY_OVERHEAD_BYTES);
                    has_room
                });
                let range = IndexRange { partition, first, facts: facts.collect() };
                if range.facts.is_empty() {
                    break;
                }
                first = first.plus(range.facts.len() as u64);
                self.add_feed(id, Some(range), budget);
            }
        }
        cached
    }

    fn add_feed(&mut self, link: PathId, range: Option<IndexRange>, budget: &mut Budget) {
        let before = self.batch().len();
        self.add_command(&Command::Feed(Feed { link, max_messages: STEPS_MAX, range }), WaiterKind::Feed { link });
        budget.command_bytes = budget.command_bytes.saturating_sub(self.batch().len() - before);
        self.feeding(link).in_flight += 1;
    }

    /// Handles the outcome of a `Feed`.
    pub(crate) fn feed_applied(&mut self, now: Now, id: PathId, outcome: &Outcome, commit_index: CommitIndex) {
        self.leader_state_mut().feeds.note_result(id, Some((outcome, commit_index, now.monotonic)));
        let state = self.shard.state();
        if state.links.get(id).is_some_and(|link| link.lag(&state.topics[&link.parent]) == 0) {
            self.reads.forget_path(id);
        }
    }

    fn feeding(&mut self, link: PathId) -> &mut Feeding {
        self.leader_state_mut().feeds.links.entry(link).or_default()
    }
}

impl Feeding {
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

/// How far feeds can grow a batch, apart from the last command. They are added even to a full batch, or links would never be fed
/// under full load.
pub(crate) const FEED_COMMAND_BYTES: usize = 256 << 10;
/// The most commands in one batch for a link's cached messages, and for each of its lagging partitions.
const FEEDS_MAX: u64 = 8;
/// Links wait once the segment writer's backlog exceeds this fraction of its limit, or this many batches are not applied yet.
const BACKLOG_SHARE: u64 = 4;
const BATCHES_MAX: usize = 4;
/// The pause of a link whose child cannot schedule its next delayed message.
const BLOCKED_RETRY_MS: u64 = 250;
const READ_RETRY_MS: u64 = 1000;
