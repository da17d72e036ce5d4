//! Eviction removes exactly the ready messages (P4).
//!
//! Few runs have a limit, and it seldom meets a rare state. So the check lowers the limit of every queue to 0 on a copy of a node's
//! state, and compares the status of each message before and after an `Evict`.

use std::collections::BTreeMap;

use mortarmq_delivery::{DropReason, JobState};
use mortarmq_shard::command::Evict;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{
    BatchBuilder, BatchTime, ChangeTopic, Command, Group, Rule, Setting, SettingsPatch, Shard, State,
};
use mortarmq_types::Seq;

use crate::world::World;

impl World {
    /// Checks the ready count of each queue, and that eviction would spare all other messages.
    pub(in crate::world) fn expect_only_ready_evicted(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let shard = process.node.shard();
        let state = shard.state();
        if !state.has(Rule::QueueSettings) || state.next_due().is_some_and(|due| due <= state.time) {
            return;
        }

        for (id, queue) in state.groups.iter().filter(|(_, group)| group.name == QUEUE_GROUP) {
            let topic = &state.topics[&queue.topic];
            if queue.partitions.made().any(|(_, partition)| partition.dropped_by(DropReason::Overflow) > 0) {
                self.tally.reach("message evicted from a full queue");
            }

            let (ready, others) = unsettled(state, queue);
            assert_eq!(state.ready_messages(topic), ready, "the ready messages of {}", topic.name);
            if ready == 0 || topic.holds_dead_letters() {
                continue;
            }

            let emptied = evict_all(shard, queue);
            let (_, spared) = unsettled(emptied.state(), &emptied.state().groups[id]);
            assert_eq!(spared, others, "P4: eviction would take a message of {} that is not ready", topic.name);
        }
    }
}

/// The number of ready messages, and the state of every other unsettled one that an `Evict` must spare.
fn unsettled(state: &State, queue: &Group) -> (u64, BTreeMap<(usize, Seq), JobState>) {
    let topic = &state.topics[&queue.topic];
    let now = state.now(topic);
    let mut ready = 0;
    let mut others = BTreeMap::new();
    for (number, (own, stored)) in queue.partitions_of(topic).enumerate() {
        for seq in (stored.floor(own).get()..=stored.last_seq.get()).map(Seq::new) {
            let job = own.job(seq, &stored.facts(), now);
            let has_expired =
                state.has(Rule::ExpiredMessagesFreeLimits) && job.expires_at.is_some_and(|end| end <= now.cluster);
            match job.state {
                JobState::Ready if own.has_begun(seq) => {
                    ready += 1;
                    others.insert((number, seq), JobState::Ready);
                }
                JobState::Ready => ready += 1,
                JobState::Settled => {}
                JobState::Retrying | JobState::Delayed if has_expired => {}
                other => _ = others.insert((number, seq), other),
            }
        }
    }
    (ready, others)
}

fn evict_all(shard: &Shard, queue: &Group) -> Shard {
    let settings = SettingsPatch::of(vec![(Setting::MaxReady, 0), (Setting::Overflow, 1)]);
    let mut batch = BatchBuilder::default();
    batch.add(&Command::ChangeTopic(ChangeTopic { topic: queue.topic, settings }));
    batch.add(&Command::Evict(Evict { topic: queue.topic, ranges: Vec::new() }));

    let state = shard.state();
    let stamp = BatchTime { time: state.time, gap_ms: 0, wall: state.wall };
    let mut copy = shard.clone();
    copy.apply(batch.close(stamp), state.epoch).expect("this build encoded the batch");
    copy
}
