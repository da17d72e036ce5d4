//! Comparing keys: the leader reads the records of messages with one key hash, because `apply` may supersede only those with one key.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_shard::Command;
use mortarmq_shard::command::{ComparedKeys, ITEMS_MAX};
use mortarmq_types::{GroupId, Partition, TopicIncarnation};

use crate::api::output::{ReadJob, ReadResult};
use crate::base::Base;
use crate::engine::Engine;
use crate::read::index_ranges::GroupPartitionId;
use crate::write::waiter::WaiterKind;

/// The partitions whose groups wait for comparisons. Each has one read or command at a time.
#[derive(Debug, Default)]
pub(crate) struct Comparisons {
    woken: BTreeSet<GroupPartitionId>,
    /// The next round starts here, so that a busy partition starves no other.
    first: GroupPartitionId,
    /// The reads in flight, by ticket.
    reads: BTreeMap<u64, GroupPartitionId>,
    /// The commands that wait for a batch.
    finished: Vec<ComparedKeys>,
    /// The partitions that are being served, with the log index of the command once there is one.
    busy: BTreeMap<GroupPartitionId, Option<u64>>,
}

impl Comparisons {
    /// Notes the pairs that the groups of a topic have.
    pub(crate) fn wake_topic(&mut self, base: &Base, id: TopicIncarnation) {
        if let Some(topic) = base.state().topics.get(&id).filter(|topic| topic.has_keys) {
            topic.groups.values().for_each(|group| self.wake_group(base, *group));
        }
    }

    /// Notes the pairs that a group has.
    pub(crate) fn wake_group(&mut self, base: &Base, id: GroupId) {
        if base.is_ready() {
            self.woken.extend(base.state().awaited_comparisons(id).map(|partition| (id, partition)));
        }
    }

    /// Adds the finished comparisons to the open batch, before its deliveries, and starts further ones.
    pub(crate) fn add_commands(&mut self, engine: &mut Engine) {
        let is_idle = self.woken.is_empty() && self.finished.is_empty();
        if is_idle || !engine.base.is_ready() || engine.base.fence().is_some() || engine.base.is_segment_writer_behind()
        {
            return;
        }
        let applied = engine.base.replica.applied_log_index();
        self.busy.retain(|_, log_index| log_index.is_none_or(|log_index| log_index > applied));

        while let Some(command) = self.finished.pop_if(|_| !engine.writes.batch().is_full()) {
            self.busy.insert((command.group, command.partition), Some(engine.base.replica.last_log_index() + 1));
            engine.writes.add_command(&Command::ComparedKeys(command), WaiterKind::Nobody);
        }

        while self.reads.len() + self.finished.len() < READS_MAX
            && let Some(key) = self.take_next()
        {
            if let Some(ticket) = start_read(engine, key) {
                self.reads.insert(ticket, key);
                self.busy.insert(key, None);
            }
        }
    }

    /// Takes the result of a read, or returns it if another subsystem has started that.
    pub(crate) fn handle_read(&mut self, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some(key @ (group, partition)) = self.reads.remove(&ticket) else { return Some(result) };
        if let ReadResult::Keys(comparisons) = result {
            self.finished.push(ComparedKeys { group, partition, comparisons });
        } else {
            self.busy.remove(&key);
            self.woken.insert(key);
        }
        None
    }

    fn take_next(&mut self) -> Option<GroupPartitionId> {
        let mut in_turn = self.woken.range(self.first..).chain(self.woken.range(..self.first));
        let key = *in_turn.find(|key| !self.busy.contains_key(key))?;
        self.first = (key.0, Partition::from_index(key.1.index() + 1));
        self.woken.take(&key)
    }
}

/// Returns the ticket of the read; `None` if the partition has nothing to compare any more.
fn start_read(engine: &mut Engine, (id, partition): GroupPartitionId) -> Option<u64> {
    let group = engine.base.state().groups.get(&id)?;
    let own = group.partitions.get(partition.index()).filter(|own| own.awaits_comparisons())?;
    let pairs: Vec<_> = own.uncompared_pairs().take(ITEMS_MAX).collect();

    let (topic, recent) = (group.topic, engine.reads.recent());
    let seqs = pairs.iter().flat_map(|(earlier, later)| [*earlier, *later]);
    let cached = seqs.filter_map(|seq| Some((seq, recent.get(topic, partition, seq)?.record.clone()))).collect();
    Some(engine.read(recent.needed_ticket(topic, partition), ReadJob::Keys { topic, partition, pairs, cached }))
}

/// Deliveries share the read pool, and one batch has the commands of this many reads at most.
const READS_MAX: usize = 8;
