//! Reports the messages that keep a partition's data past `retention_ms`.

use mortarmq_types::{ClusterTime, GroupId, Seq};

use super::Stop;
use crate::state::{PartitionState, State, Topic};

/// A message that retention cannot pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Why it stays.
    pub reason: HoldReason,
    /// The message.
    pub seq: Seq,
    /// The bytes of the records from it on that are past retention. This can include earlier ones of its mark interval.
    pub bytes: u64,
}

/// Why a message stays past retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HoldReason {
    /// It is not due yet.
    Delayed,
    /// This group has not settled it, or it is a job or dead letter in a topic without groups.
    Unsettled(Option<GroupId>),
}

impl State {
    /// The holds on one of a topic's partitions.
    #[must_use]
    pub fn retention_holds(&self, topic: &Topic, number: usize, time: ClusterTime) -> Vec<Hold> {
        let now = self.now_at(topic, time);
        let partition = &topic.partitions[number];
        let Some(aged) = self.retention(topic).beyond_age(partition, now.cluster) else { return Vec::new() };
        let hold =
            |reason, seq| Hold { reason, seq, bytes: bytes_before(partition, aged) - bytes_before(partition, seq) };

        let mut holds = Vec::new();
        if let Some(Stop::Found(seq)) = self.first_due_after(topic, number, now.cluster, now)
            && seq < aged
        {
            holds.push(hold(HoldReason::Delayed, seq));
        }

        let below = self.bound_by_delays(topic, number, aged, now);
        for (group, stop) in self.unfinished(topic, number, now) {
            if let Stop::Found(seq) = stop
                && seq < below
            {
                holds.push(hold(HoldReason::Unsettled(group), seq));
            }
        }
        holds
    }
}

fn bytes_before(partition: &PartitionState, seq: Seq) -> u64 {
    if seq > partition.last_seq {
        return partition.bytes;
    }
    partition.kept.marks.at_or_below(seq).map_or(partition.kept.gone_bytes, |mark| mark.bytes_before)
}
