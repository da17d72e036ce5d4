//! The default retention never drops unfinished work (P4).
//!
//! A run is far shorter than that retention, so the check lets a month pass on a copy of a node's state, and trims the copy.

use mortarmq_delivery::DropReason;
use mortarmq_shard::{BatchBuilder, BatchTime, Command, Group, Rule, Trim};
use mortarmq_types::{Partition, Seq};

use crate::plan::{Action, Change, Plan};
use crate::world::World;

impl World {
    /// Checks that an outage of a month would cost no dead letter, and no message of a group that has had a consumer.
    pub(in crate::world) fn expect_work_retained(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let state = process.node.shard().state();
        if self.has_limits || !state.has(Rule::DefaultsKeepUnfinishedWork) {
            return;
        }

        let mut batch = BatchBuilder::default();
        for (id, topic) in state.topics.iter().filter(|(_, topic)| state.has_default_retention(topic)) {
            for partition in (0..topic.partitions.len()).map(Partition::from_index) {
                batch.add(&Command::Trim(Trim { topic: *id, partition, below: Seq::MAX }));
            }
        }
        let stamp = BatchTime { time: state.time.after_ms(MONTH_MS), gap_ms: MONTH_MS, wall: state.wall };
        let mut later = process.node.shard().clone();
        later.apply(batch.close(stamp), state.epoch).expect("this build encoded the batch");

        for (id, group) in state.groups.iter() {
            let topic = &state.topics[&group.topic];
            let counters = state.counters(group);
            let is_protected = topic.holds_dead_letters() || !group.members.is_empty() || counters.delivered > 0;
            if !is_protected || counters.depth == 0 || !state.has_default_retention(topic) {
                continue;
            }

            self.tally.reach("unfinished work outlasted the default retention");
            let dropped_later = later.state().groups.get(id).map(dropped);
            assert_eq!(
                dropped_later,
                Some(dropped(group)),
                "P4: the default retention would drop messages of {}/{}",
                topic.name,
                group.name
            );
        }
    }
}

/// Whether a plan sets a TTL or a retention limit, which may drop unfinished work.
pub(in crate::world) fn has_limits(plan: &Plan) -> bool {
    let sets_limit = |action| {
        matches!(action, Action::Publish { ttl_ms: 1.., .. } | Action::Change { change: Change::ChangeTopic, .. })
    };
    plan.settings.retention_bytes > 0 || plan.steps.iter().any(|step| sets_limit(step.what))
}

fn dropped(group: &Group) -> u64 {
    group.partitions.made().map(|(_, partition)| partition.dropped_by(DropReason::Retention)).sum()
}

const MONTH_MS: u64 = 30 * 86_400_000;
