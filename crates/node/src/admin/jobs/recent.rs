//! The leader's latest ledger events, so that a caller who waits for a short job gets its result without a read from disk.
//!
//! # Invariants
//! 1. After an event, all later ones of its message follow, except renewals, saves and signals. A leader therefore starts without any, and forgets a
//!    topic that leaves its shard.

use std::collections::VecDeque;

use bytes::Bytes;
use mortarmq_shard::effect::LedgerEffect;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_types::{Cause, GroupId, Partition, Seq, TopicIncarnation};

/// The events, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentEvents {
    events: VecDeque<LedgerEffect>,
    detail_bytes: usize,
}

impl RecentEvents {
    pub(crate) fn add(&mut self, effect: &LedgerEffect) {
        if matches!(effect.event.kind, LedgerKind::Extended | LedgerKind::Saved | LedgerKind::Signaled) {
            return;
        }

        self.detail_bytes += effect.event.detail.len();
        while (self.events.len() == EVENTS_MAX || self.detail_bytes > DETAIL_BYTES_MAX)
            && let Some(oldest) = self.events.pop_front()
        {
            self.detail_bytes -= oldest.event.detail.len();
        }
        self.events.push_back(effect.clone());
    }

    /// The history of a job as a read would return it, if it is all here.
    pub(super) fn history(&self, group: GroupId, partition: Partition, seq: Seq) -> Option<Vec<Bytes>> {
        let of_group = self.events.iter().rev().filter(|it| (it.event.group, it.partition) == (group, partition));

        let mut history = Vec::new();
        for event in of_group.filter_map(|it| it.event.of_message(seq)) {
            history.push(event.encode());
            if event.kind == LedgerKind::Leased(Cause::First) {
                history.reverse();
                return Some(history);
            }
        }
        None
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicIncarnation) {
        self.events.retain(|effect| effect.topic != topic);
        self.detail_bytes = self.events.iter().map(|effect| effect.event.detail.len()).sum();
    }
}

/// A search that finds nothing visits them all, which must stay cheaper than a read.
const EVENTS_MAX: usize = 2048;
const DETAIL_BYTES_MAX: usize = 4 << 20;
