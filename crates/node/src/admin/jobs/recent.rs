//! The jobs that have ended last, so that a caller who waits for a result gets it without a read from disk.
//!
//! # Invariants
//! 1. If a message has an event here, then so has its latest end, replay or redrive. A leader therefore starts without any, and forgets a
//!    topic that leaves its shard.

use std::collections::VecDeque;

use mortarmq_shard::effect::LedgerEffect;
use mortarmq_shard::ledger::{LedgerKind, TEXT_BYTES_MAX};
use mortarmq_types::{Attempt, GroupId, Partition, Seq, TopicIncarnation};

/// The latest ends of a leader's jobs, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentEnds(VecDeque<End>);

#[derive(Debug)]
struct End {
    topic: TopicIncarnation,
    group: GroupId,
    partition: Partition,
    first_seq: Seq,
    count: u32,
    /// The result of an ack in the first attempt, unless it is large. Any other status needs the whole history.
    result: Option<String>,
}

impl RecentEnds {
    pub(crate) fn note_event(&mut self, LedgerEffect { topic, partition, event }: &LedgerEffect) {
        if !event.kind.is_end() && !matches!(event.kind, LedgerKind::Replayed | LedgerKind::Redriven) {
            return;
        }
        if self.0.len() == ENDS_MAX {
            self.0.pop_front();
        }

        let is_plain =
            event.kind == LedgerKind::Acked && event.attempt == Attempt::FIRST && event.detail.len() <= TEXT_BYTES_MAX;
        self.0.push_back(End {
            topic: *topic,
            group: event.group,
            partition: *partition,
            first_seq: event.first_seq,
            count: event.count,
            result: is_plain.then(|| event.detail.clone()),
        });
    }

    /// The encoded result of a job that has just succeeded in its first attempt.
    pub(super) fn result(&self, group: GroupId, partition: Partition, seq: Seq) -> Option<&str> {
        let covers = |end: &&End| {
            (end.group, end.partition) == (group, partition)
                && seq >= end.first_seq
                && seq.above(end.first_seq) < end.count.into()
        };
        self.0.iter().rev().find(covers)?.result.as_deref()
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicIncarnation) {
        self.0.retain(|end| end.topic != topic);
    }
}

/// Covers the time between an ack and the query of its waiter, in at most 4 MiB.
const ENDS_MAX: usize = 1024;
