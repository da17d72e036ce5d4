//! The due position: a delayed message becomes visible to a group when this position passes it, in a lease call or a move task.

use mortarmq_types::Seq;

use crate::entry::Entry;
use crate::group_partition::GroupPartition;
use crate::lease::LeaseOutcome;
use crate::message_index::{Delayed, MessageIndex};
use crate::rules::{GroupRules, Now};

impl GroupPartition {
    /// The next delayed message, if it is due, is below `end` and can become visible now.
    #[must_use]
    pub fn next_due_below(&self, end: Seq, rules: &GroupRules, facts: &dyn MessageIndex, now: Now) -> Option<Delayed> {
        let next = facts.next_delayed(self.due_position)?;
        let is_wanted = next.at.due <= now.delay && next.at.seq < end;
        (is_wanted && !self.is_repositioning() && self.has_room_for_due(next, rules, now)).then_some(next)
    }

    /// Makes up to `steps` due messages below `end` visible without leasing them. Returns the lowest of them.
    pub fn offer_due_below(
        &mut self,
        end: Seq,
        mut steps: u32,
        rules: &GroupRules,
        facts: &dyn MessageIndex,
        now: Now,
        outcome: &mut LeaseOutcome,
    ) -> Option<Seq> {
        let mut lowest = self.next_due_below(end, rules, facts, now)?.at.seq;
        self.follow_rules(rules, &mut steps);

        while steps > 0
            && !self.is_repositioning()
            && let Some(next) = self.next_due_below(end, rules, facts, now)
        {
            steps -= 1;
            lowest = lowest.min(next.at.seq);
            self.advance_due(next, rules, now, outcome);
        }
        Some(lowest)
    }

    /// Whether the limit on passed-over messages lets the due position pass this one.
    pub(crate) fn has_room_for_due(&self, Delayed { at, fact }: Delayed, rules: &GroupRules, now: Now) -> bool {
        !self.has_skipped(at.seq) || fact.has_expired(now.cluster) || self.has_room(rules) || self.has_withdrawn(at)
    }

    /// Moves the due position over the next due message. If the position skipped it, it becomes a passed-over entry.
    pub(crate) fn advance_due(
        &mut self,
        Delayed { at, fact }: Delayed,
        rules: &GroupRules,
        now: Now,
        outcome: &mut LeaseOutcome,
    ) {
        assert!(self.due_position < at, "P10: the due position {:?} does not advance to {at:?}", self.due_position);
        self.due_position = at;
        if self.forget_withdrawn(at) {
            return;
        }
        if !self.has_skipped(at.seq) {
            return self.count_in_backlog(at.seq, true);
        }

        self.delayed = self.delayed.checked_sub(1).expect("invariant 11: skipped delayed messages are counted");
        if fact.has_expired(now.cluster) {
            return self.expire(at.seq, &Entry::new(fact, at.due), outcome);
        }

        self.entries.uncounted.set_ready(at.seq, true);
        self.enqueue(at.seq, Entry::new(fact, at.due), rules);
    }

    pub(crate) fn has_skipped(&self, delayed: Seq) -> bool {
        (self.due_start..self.position).contains(&delayed)
    }
}
