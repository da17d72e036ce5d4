//! Looking ahead: the leader moves the position of each fair group to the end of its partitions, whether or not it has consumers.
//!
//! A `Deliver` does the same for the latest messages, so this task has work only in a backlog. Unless that is large, its commands wait
//! a moment for a batch to share. A command that makes progress wakes its group again, and so does a finished index read.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_shard::command::{LookAhead, STEPS_MAX};
use mortarmq_shard::{Command, IndexRange};
use mortarmq_types::{ClusterTime, GroupId, Partition, TopicIncarnation};

use crate::base::Base;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

/// The fair groups that the leader has to check.
#[derive(Debug, Default)]
pub(crate) struct LookAheads {
    woken: BTreeSet<GroupId>,
    /// The next round starts at this group.
    first: GroupId,
    /// The groups that have unapplied commands, with the log index of those.
    in_flight: BTreeMap<GroupId, u64>,
    /// Until then, no command gets a batch of its own.
    not_before: ClusterTime,
}

/// The remaining capacity of one batch.
struct Budget {
    commands: usize,
    steps: u64,
    /// Whether a partition has more work than one command can do.
    has_backlog: bool,
}

impl LookAheads {
    /// Schedules a check of the fair groups of a topic.
    pub(crate) fn wake_topic(&mut self, base: &Base, id: TopicIncarnation) {
        if let Some(topic) = base.state().topics.get(&id).filter(|topic| topic.has_keys) {
            topic.groups.values().for_each(|group| self.wake_group(base, *group));
        }
    }

    /// Schedules a check of a group, if it is fair.
    pub(crate) fn wake_group(&mut self, base: &Base, id: GroupId) {
        if base.is_ready() && base.state().groups.get(&id).is_some_and(|group| group.settings.takes_turns()) {
            self.woken.insert(id);
        }
    }

    /// Adds the commands that precede the open batch's deliveries.
    pub(crate) fn add_commands(&mut self, engine: &mut Engine) {
        if self.woken.is_empty() || (engine.writes.batch().is_empty() && engine.base.time() < self.not_before) {
            return;
        }
        if !engine.base.is_ready() || engine.base.fence().is_some() || engine.base.is_segment_writer_behind() {
            return;
        }
        let applied = engine.base.replica.applied_log_index();
        self.in_flight.retain(|_, log_index| *log_index > applied);

        let in_turn = self.woken.range(self.first..).chain(self.woken.range(..self.first));
        let due: Vec<_> = in_turn.filter(|id| !self.in_flight.contains_key(id)).take(COMMANDS_MAX).copied().collect();
        let mut budget = Budget { commands: COMMANDS_MAX, steps: BATCH_STEPS_MAX, has_backlog: false };
        for id in due {
            if budget.is_spent(engine) {
                self.first = id;
                break;
            }
            self.woken.remove(&id);

            let before = budget.commands;
            budget.add_group(engine, id);
            if budget.commands < before {
                self.in_flight.insert(id, engine.base.replica.last_log_index() + 1);
            }
        }

        if budget.commands < COMMANDS_MAX || budget.has_backlog {
            let is_urgent = budget.has_backlog || budget.is_spent(engine);
            self.not_before = engine.base.time().after_ms(if is_urgent { 0 } else { PAUSE_MS });
        }
    }
}

impl Budget {
    fn is_spent(&self, engine: &Engine) -> bool {
        self.commands == 0 || self.steps == 0 || engine.writes.batch().is_full()
    }

    /// Adds the commands of one group. Its partitions share the steps, so that a flood in one hides no key of another.
    fn add_group(&mut self, engine: &mut Engine, id: GroupId) {
        let work = engine.base.state().lookahead_work(id);
        let share = (self.steps / work.len().max(1) as u64).max(STEPS_MAX.into());

        for (partition, steps) in work {
            self.has_backlog |= steps >= STEPS_MAX.into();
            for range in ranges(engine, id, partition, steps.min(share)) {
                if self.is_spent(engine) {
                    return;
                }
                engine
                    .writes
                    .add_command(&Command::LookAhead(LookAhead { group: id, partition, range }), WaiterKind::Nobody);
                self.commands -= 1;
                self.steps = self.steps.saturating_sub(steps.min(STEPS_MAX.into()));
            }
        }
    }
}

/// The index entries of each command for this many steps in a partition. There is always one, as due messages need none.
fn ranges(engine: &mut Engine, id: GroupId, partition: Partition, steps: u64) -> Vec<Option<IndexRange>> {
    let state = engine.base.state();
    let topic = state.groups[&id].topic;
    let position = state.groups[&id].partitions[partition.index()].position();
    let uncached = position..state.topics[&topic].partitions[partition.index()].facts.base();
    if uncached.is_empty() {
        return vec![None; steps.div_ceil(STEPS_MAX.into()) as usize];
    }

    let entries = engine.reads.read_entries(&mut engine.base, topic, (id, partition), uncached);
    let entries: Vec<_> = entries.take(steps as usize).collect();
    if entries.is_empty() {
        let has_other_work = engine.base.state().has_work_behind_position(id, partition);
        return vec![None; has_other_work.into()];
    }

    let firsts = (0..).step_by(STEPS_MAX as usize).map(|offset| position.plus(offset));
    let range = |(first, facts): (_, &[_])| Some(IndexRange { partition, first, facts: facts.to_vec() });
    firsts.zip(entries.chunks(STEPS_MAX as usize)).map(range).collect()
}

const COMMANDS_MAX: usize = 256;
/// Other groups wait for these steps, a few milliseconds.
const BATCH_STEPS_MAX: u64 = 8 * STEPS_MAX as u64;
const PAUSE_MS: u64 = 50;
