//! Assertions of the `GroupPartition` invariants.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, Seq, TopicTime};

use super::GroupPartition;
use crate::counters::end_of;
use crate::entry::State;
use crate::message_index::DuePosition;
use crate::ordering::key_order::Ahead;

impl GroupPartition {
    /// Checks every numbered invariant. Costs far more than any other call: for tests and the simulator.
    ///
    /// # Panics
    /// When one does not hold.
    pub fn check(&self, last_seq: Seq) {
        self.entries.check();
        self.check_indexes();
        self.check_key_order();
        self.check_alone();
        self.check_fair();
        self.check_packed();
        assert_eq!(self.deferral_fault(), None, "jobs invariants 1 to 3");
        self.check_bounds(last_seq);
        let counters = self.counters(last_seq);
        assert_eq!(counters.difference(), 0, "invariant 7, P9: {counters:?}");
        self.check_deliveries();
        self.check_sizes(last_seq);
        self.entries.check_counts();
    }

    /// Checks invariant 13 against the partition's schedule.
    ///
    /// # Panics
    /// When it does not hold.
    pub fn check_delayed(&self, schedule: impl Iterator<Item = DuePosition>) {
        match self.skipped(schedule) {
            Ok(count) => {
                assert_eq!(self.delayed, count, "invariant 13, P4: count of skipped delayed messages")
            }
            Err(seq) => panic!("invariant 13, P4: delayed message {seq} was offered early"),
        }
    }

    fn check_bounds(&self, last_seq: Seq) {
        let end = end_of(last_seq).max(self.start);
        let (position, replay_end) = (self.position, self.replay_end);
        assert!(replay_end <= end, "invariant 1, P10: position {replay_end} passed {last_seq}");
        assert!(position <= replay_end, "invariant 1, P10: position {position} passed the replay end {replay_end}");
        let lowest = self.first_passed(Seq::ZERO..Seq::MAX).unwrap_or(position).min(position);
        let highest = self.last_passed(Seq::ZERO..Seq::MAX);
        assert!(self.start <= lowest, "invariant 1: message {lowest} lies below the start {}", self.start);
        assert!(highest < Some(replay_end), "invariant 1: {highest:?} is not below the replay end {replay_end}");
        let due_start = self.due_start;
        let is_in_place = self.start <= due_start && due_start <= position;
        assert!(is_in_place, "invariant 13: the due start {due_start} lies outside of {}..={position}", self.start);
        self.check_kept();
        let marks = self.settled_ahead.len();
        let in_place = self.settled_ahead.count(position..end);
        assert_eq!(in_place, marks, "invariant 11: a mark lies outside of {position}..{end}");
        let is_owed = self.first_marked_entry();
        assert_eq!(is_owed, None, "invariant 11, P6: a message is both settled and unsettled");
        let skipped = marks + self.count_passed(position..Seq::MAX);
        assert_eq!(self.ahead, skipped, "invariant 11: messages that the position will skip");
        let sourceless = self.sources.keys().find(|seq| !self.entries.contains(**seq));
        assert_eq!(sourceless, None, "invariant 14: a dead letter is pinned for a settled message");
        if let Some(reposition) = &self.reposition {
            reposition.check(position, end);
        }
    }

    fn check_indexes(&self) {
        self.ready.check();
        self.lease_index.check(&self.entries);

        let mut scheduled = 0;
        let mut held = 0;
        for (seq, entry) in self.entries.iter() {
            match &entry.state {
                State::Waiting { .. } | State::Deferred { .. } | State::Leased(_) => {}
                State::Held => {
                    held += 1;
                    let was_delivered = entry.previous != DeliveryId::ZERO;
                    assert!(self.held.contains(&seq) && was_delivered, "invariant 10: {seq} would be held forever");
                }
                State::Scheduled { .. } => scheduled += 1,
            }
        }
        assert_eq!(self.scheduled(), scheduled, "invariant 3: due times without a scheduled message");
        assert_eq!(self.held.len(), held, "invariant 10: the held set has stale entries");
    }

    fn check_key_order(&self) {
        self.key_queues.check(self.entries.iter().filter(|(seq, entry)| self.stands_in_queue(entry.key_hash, *seq)));

        let mut ahead: BTreeMap<KeyHash, Ahead> = BTreeMap::new();
        let mut ready = 0;
        for (seq, entry) in self.entries.iter() {
            let has_queue = self.stands_in_queue(entry.key_hash, seq);
            let before = has_queue.then(|| ahead.entry(entry.key_hash).or_default());
            let is_first = before.as_ref().is_none_or(|before| before.is_empty());
            let is_busy = has_queue && self.key_queues.first_leased(entry.key_hash).is_some();
            let is_free = entry.is_waiting() && is_first && !is_busy;
            ready += usize::from(is_free);
            assert_eq!(self.is_in_ready_set(seq), is_free, "invariant 5, P8: message {seq} in its ready set");
            let was_delivered = entry.previous != DeliveryId::ZERO;
            let is_late = entry.fell_due() != TopicTime::ZERO;
            assert!(!is_late || !was_delivered, "invariant 8: {seq} was delivered but still has its due time");
            if let Some(before) = before {
                assert!(
                    before.leads(entry, self.entries.tenures()),
                    "invariant 6, P8: message {seq} overtook {before:?}"
                );
                before.push(entry);
            }
        }
        assert_eq!(self.ready_messages(), ready as u64, "invariant 5: the ready sets have stale entries");
    }

    fn check_deliveries(&self) {
        let mut live: BTreeSet<DeliveryId> = BTreeSet::new();
        for (seq, entry) in self.entries.iter() {
            let is_first = matches!(entry.cause, Cause::First | Cause::Replayed);
            assert_eq!(
                is_first,
                entry.previous == DeliveryId::ZERO,
                "invariant 8, P7: cause and previous delivery of {seq} disagree"
            );
            assert!(entry.attempt >= Attempt::FIRST, "invariant 8, P7: {seq} has attempt 0");
            if let Some(lease) = entry.lease() {
                let is_younger = entry.previous < lease.delivery_id;
                assert!(is_younger, "invariant 8, P7: delivery {} of {seq} follows itself", lease.delivery_id);
                assert!(
                    live.insert(lease.delivery_id),
                    "invariant 8, P5: two leases have delivery id {}",
                    lease.delivery_id
                );
                let settled = self.runs.kind_of(seq, lease.delivery_id, TopicTime::ZERO);
                assert_eq!(settled, None, "invariant 9, P6: the live delivery {} was settled", lease.delivery_id);
            }
        }
        self.runs.check();
    }
}
