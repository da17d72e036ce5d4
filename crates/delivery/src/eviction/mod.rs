//! Eviction: removes ready messages from the front of a group, without a consumer. A message is ready if it is unsettled, due,
//! readable and not leased, even if it waits for its key or a limit. One that has begun stays.
//!
//! The caller knows the limits, which span partitions. It alternates between [`GroupPartition::front`], which changes nothing, and
//! [`GroupPartition::clear_front`] or [`GroupPartition::evict`], each of which is one step.

pub(crate) mod expiry;
pub(crate) mod sizes;
pub(crate) mod uncounted;

use mortarmq_types::{Mutant, Seq, mutant};

use crate::admin::drop_reason::DropReason;
use crate::group_partition::GroupPartition;
use crate::jobs::JobState;
use crate::lease::{Dropped, LeaseOutcome};
use crate::message_index::{Delayed, MessageIndex, MessageMeta};
use crate::rules::{GroupRules, Now};

/// The front of a group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Front {
    /// No message is ready.
    Empty,
    /// A purge, seek or change of order must end first.
    Repositioning,
    /// The group must first take in a message that has become due, or pass one that is not ready.
    Obstructed,
    /// The index entry of the message at the position is not available.
    Unknown(Seq),
    /// The first ready message.
    Ready {
        seq: Seq,
        /// When the message's TTL ends; 0 for never, or if it is packed.
        expires_at_ms: u64,
    },
}

/// The ready messages that can be the front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The ready messages that are not known to wait for their key. Finding the first takes constant time.
    Unblocked,
    /// The [unblocked](Self::Unblocked) messages that have a TTL. A message without a TTL is passed if it lies below this
    /// sequence, so that it does not keep later ones from expiring. Unless the sequence is 0, the search includes messages
    /// that wait for the key of one without a TTL.
    Expiring(Seq),
    /// The messages that were not offered; [`GroupPartition::next_expiry`] covers the others. Every message below this sequence
    /// is offered, as far as the group's limits allow.
    Backlog(Seq),
    /// All ready messages that have not begun. The search may visit each lease and retry from this sequence on, below which no such
    /// message is offered.
    AllFrom(Seq),
}

impl GroupPartition {
    /// Finds the first ready message.
    #[must_use]
    pub fn front(&self, reach: Reach, last_seq: Seq, rules: &GroupRules, index: &dyn MessageIndex, now: Now) -> Front {
        if self.is_repositioning() {
            return Front::Repositioning;
        }
        let due = self.first_due(index, now);
        if due.is_some_and(|due| self.has_room_for_due(due, rules, now)) {
            return Front::Obstructed;
        }

        if let Some(seq) = self.first_offered(reach).filter(|seq| *seq < self.position) {
            let expires_at_ms = self.entries.get(seq).map_or(0, |entry| entry.expiry_ms());
            return Front::Ready { seq, expires_at_ms };
        }
        if let Some(Delayed { at, fact }) = due {
            return Front::Ready { seq: at.seq, expires_at_ms: fact.expires_at_ms };
        }

        let seq = self.position;
        if seq > last_seq {
            return Front::Empty;
        }
        let is_skipped = self.ahead > 0 && (self.is_passed(seq) || self.settled_ahead.contains(&seq));
        if is_skipped || self.is_next_delayed(index) {
            return Front::Obstructed;
        }
        match index.fact(seq) {
            None => Front::Unknown(seq),
            Some(_) if self.delayed_until(seq, index.due_of(seq), now).is_some() => Front::Obstructed,
            Some(fact) if self.has_begun_in_backlog(seq) || self.must_pass(fact, reach, rules) => Front::Obstructed,
            Some(fact) => Front::Ready { seq, expires_at_ms: fact.expires_at_ms },
        }
    }

    /// Takes one step at a front that is [obstructed](Front::Obstructed). A due message that has expired is dropped.
    pub fn clear_front(&mut self, rules: &GroupRules, index: &dyn MessageIndex, now: Now, outcome: &mut LeaseOutcome) {
        // A partition adopts the group's order when it is first used.
        self.follow_rules(rules, &mut 0);
        if self.is_repositioning() {
            return;
        }

        if let Some(due) = self.first_due(index, now) {
            self.advance_due(due, rules, now, outcome);
        } else if self.is_next_delayed(index) {
            self.pass_delayed();
        } else if !self.skip_at_position()
            && let seq = self.position
            && let Some(fact) = index.fact(seq)
            && let Some(entry) = self.pass_deferred(self.next_entry(fact), index, now)
        {
            self.pass_next();
            self.enqueue(seq, entry, rules);
        }
    }

    /// Whether the message at the position, whose index entry this is, must be offered so that later ones can expire.
    #[must_use]
    pub fn must_pass(&self, fact: MessageMeta, reach: Reach, rules: &GroupRules) -> bool {
        match reach {
            Reach::Expiring(end) => fact.expires_at_ms == 0 && self.position < end && self.has_room(rules),
            Reach::Backlog(end) => self.position < end && self.may_offer_ahead(rules),
            Reach::Unblocked | Reach::AllFrom(_) => false,
        }
    }

    /// Whether a message whose TTL has ended is ready, was not redriven and has not begun. It can then only expire.
    #[must_use]
    pub fn is_expiring(&self, seq: Seq, index: &dyn MessageIndex, now: Now) -> bool {
        let keeps_ttl = self.source_of(seq).is_none() && !self.has_begun(seq);
        keeps_ttl && !self.is_repositioning() && self.job(seq, index, now).state == JobState::Ready
    }

    /// Drops the message that is [ready](Front::Ready) at the front.
    ///
    /// # Panics
    /// If it is another one.
    /// # Source
    /// P4, P9.
    pub fn evict(
        &mut self,
        seq: Seq,
        reason: DropReason,
        rules: &GroupRules,
        index: &dyn MessageIndex,
        now: Now,
    ) -> Dropped {
        if seq == self.position {
            let entry = self.next_entry(index.fact(seq).expect("the front has an index entry"));
            self.advance_to(seq.next());
            return self.count_drop(seq, &entry, reason);
        }
        if !self.is_passed(seq) {
            // It had no entry because of `max_passed_over`, and needs one only for a moment.
            let due = self.first_due(index, now).expect("the front is offered, due or at the position");
            self.advance_due(due, rules, now, &mut LeaseOutcome::default());
        }

        self.unpack(seq);
        if Mutant::EvictionTakesLeased.is_on()
            && let Some(lease) = self.entry(seq).lease()
        {
            self.forget_lease(seq, &lease);
            self.wait(seq);
        }

        let source = self.source_of(seq);
        let entry = self.remove_unleased(seq);
        Dropped { source, ..self.count_drop(seq, &entry, reason) }
    }

    /// Counts a message that the current command has dropped as a dead letter instead (P9).
    pub fn count_as_dead(&mut self, dropped: &Dropped) {
        self.dropped_by[usize::from(dropped.reason.number())] -= 1;
        self.dlq += 1;
    }

    fn first_due(&self, index: &dyn MessageIndex, now: Now) -> Option<Delayed> {
        index.next_delayed(self.due_position).filter(|next| next.at.due <= now.delay)
    }

    fn is_next_delayed(&self, index: &dyn MessageIndex) -> bool {
        index.due_of(self.position).is_some_and(|due| self.is_delayed(due, self.position))
    }

    /// The first ready message that was offered.
    fn first_offered(&self, reach: Reach) -> Option<Seq> {
        if Mutant::EvictionTakesLeased.is_on() && matches!(reach, Reach::AllFrom(_)) && self.in_flight() > 0 {
            return self.next_expiring();
        }

        if let Reach::AllFrom(from) = reach
            && self.blocked_by_key() + self.packed() + self.ready_begun() > 0
        {
            let mut entry = self.entries.first_evictable(from);
            mutant!(BegunJobEvicted, entry = self.entries.first_waiting(from));
            return entry.into_iter().chain(self.packed.first(from..Seq::MAX)).min();
        }

        let firsts = self.longest_ready(Seq::ZERO).map(|(seq, _)| seq);
        let end = match reach {
            Reach::Expiring(end) => end,
            Reach::Backlog(_) => return None,
            Reach::Unblocked | Reach::AllFrom(_) => return firsts.min(),
        };

        // The queues of keys are searched only where messages without a TTL are the exception.
        let depth = if end == Seq::ZERO { 1 } else { SCAN_MAX };
        let nearby = self.ready.range(..).take(SCAN_MAX).map(|(_, seq)| seq);
        firsts.chain(nearby).filter_map(|head| self.first_with_ttl(head, depth)).min()
    }

    /// The first waiting message with a TTL among `depth` messages of a key, from `head` on.
    fn first_with_ttl(&self, head: Seq, mut depth: usize) -> Option<Seq> {
        let mut seq = head;
        loop {
            let entry = self.entry(seq);
            if entry.expiry_ms() != 0 && entry.is_waiting() {
                return Some(seq);
            }

            depth -= 1;
            if depth == 0 {
                return None;
            }
            seq = self.key_queues.next(entry.key_hash, seq)?;
        }
    }
}

/// The ready messages among which each search looks for one with a TTL.
const SCAN_MAX: usize = 64;
