//! Admin operations on single messages: drop one, or redrive one that was dead-lettered.
//!
//! A redriven or purged dead letter leaves its own group individually, whether or not it was offered there. If it was not, it
//! leaves a mark that the position skips later. Consecutive marks form a range, so their memory grows only with the messages that stay.
//!
//! A redriven message is enqueued again under its original sequence, at attempt 1. It joins its key's queue at that moment, like
//! a delayed message that becomes due: it waits for leased messages of its key, and those queued after it wait for it (P8). Its
//! own TTL no longer applies, because a redrive is an explicit request to deliver it. Its payload is read from its dead letter, which
//! [`GroupPartition::sources`] lists until the message is settled in any way; [`GroupPartition::take_freed`] then returns it.

use mortarmq_types::{DeliveryId, KeyHash, Seq, TopicTime};

use crate::admin::drop_reason::DropReason;
use crate::collections::marks::MarkLimit;
use crate::counters::end_of;
use crate::entry::{Entry, State};
use crate::group_partition::GroupPartition;
use crate::message_index::{DuePosition, MessageIndex, MessageMeta};
use crate::rules::GroupRules;

/// A dead-lettered message to be redriven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redriven {
    pub seq: Seq,
    /// The hash of the message's key.
    pub key_hash: KeyHash,
    /// Key, headers and value, in bytes.
    pub size_bytes: u32,
    /// When the message expires again; 0 for never.
    pub expires_at_ms: u64,
    /// The failed delivery that dead-lettered the message.
    pub previous: DeliveryId,
    /// The dead letter that holds the message's payload.
    pub source: Seq,
}

/// The reason why a message cannot be dropped, redriven or rescheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A purge or seek of the group is in progress.
    #[error("a purge or seek of the group is still in progress")]
    Repositioning,
    /// The message does not exist, or cannot have been dead-lettered by this group.
    #[error("no such message")]
    Unknown,
    /// The message is already settled.
    #[error("the message is already settled")]
    Settled,
    /// The message is leased to a consumer.
    #[error("the message is leased to a consumer")]
    Leased,
    /// The message is still unsettled.
    #[error("the message is not settled")]
    Unsettled,
    /// The group has reached its limit of unsettled messages or of marks.
    #[error("the group has reached its limit of unsettled messages")]
    Full,
}

impl GroupPartition {
    /// Whether [`Self::drop_single`] would drop the message.
    ///
    /// # Errors
    /// The reason why it would not.
    pub fn check_drop(
        &self,
        seq: Seq,
        last_seq: Seq,
        facts: &dyn MessageIndex,
        limit: MarkLimit,
    ) -> Result<(), Refused> {
        if self.is_repositioning() {
            return Err(Refused::Repositioning);
        }
        if seq < self.start || seq >= end_of(last_seq) {
            return Err(Refused::Unknown);
        }
        if let Some(entry) = self.entries.get(seq) {
            return if entry.lease().is_some() { Err(Refused::Leased) } else { Ok(()) };
        }
        if self.packed.contains(seq) {
            return Ok(());
        }
        // A delayed message is skipped through the schedule, not a mark, and stays unsettled.
        let due = facts.due_of(seq);
        if due.is_some_and(|due| self.is_delayed(due, seq)) {
            return Err(Refused::Unsettled);
        }
        if !self.owes(seq, due) {
            return Err(Refused::Settled);
        }
        if seq == self.position && limit == MarkLimit::Ranges {
            // The position skips this mark at once.
            return Ok(());
        }
        if self.settled_ahead.has_room(seq, limit) { Ok(()) } else { Err(Refused::Full) }
    }

    /// Drops one message that is not leased, whether or not it was offered. Returns its last delivery, or 0 if none.
    ///
    /// # Errors
    /// If the message cannot be dropped; nothing changes.
    /// # Source
    /// P4, P9.
    pub fn drop_single(
        &mut self,
        seq: Seq,
        reason: DropReason,
        last_seq: Seq,
        facts: &dyn MessageIndex,
        limit: MarkLimit,
    ) -> Result<DeliveryId, Refused> {
        self.check_drop(seq, last_seq, facts, limit)?;
        if limit == MarkLimit::Ranges {
            self.settled_ahead.make_compact();
        }

        self.dropped_by[usize::from(reason.number())] += 1;
        Ok(self.remove_single(seq))
    }

    /// Removes an unsettled message that is neither leased nor delayed. Returns its last delivery, or 0. The caller counts it.
    pub(crate) fn remove_single(&mut self, seq: Seq) -> DeliveryId {
        self.forget_settled(seq);
        if self.packed.take(seq).is_some() {
            if seq >= self.position {
                // The position skips the mark as it would have skipped the message.
                self.settled_ahead.insert(seq);
            }
            return DeliveryId::ZERO;
        }
        if !self.entries.contains(seq) {
            self.settled_ahead.insert(seq);
            self.ahead += 1;
            self.count_in_backlog(seq, false);
            for _ in 0..SKIPPED_PER_DROP {
                if !self.skip_at_position() {
                    break;
                }
            }
            return DeliveryId::ZERO;
        }
        self.remove_unleased(seq).previous
    }

    /// Once marks pile up behind messages that nobody consumes, offers a few of those, so that the position can skip the marks.
    pub fn drain_marks(&mut self, rules: &GroupRules, facts: &dyn MessageIndex) {
        if self.settled_ahead.len() >= MARKS_TOLERATED {
            self.offer_below(Seq::MAX, rules, facts);
        }
    }

    /// Offers a few of the next messages below `end`, as far as their index entries are known.
    pub fn offer_below(&mut self, end: Seq, rules: &GroupRules, facts: &dyn MessageIndex) {
        for _ in 0..SKIPPED_PER_DROP {
            let seq = self.position;
            if seq >= end || self.is_repositioning() {
                return;
            }
            if self.skip_at_position() {
                continue;
            }

            let is_plain = seq >= self.replay_end && facts.due_of(seq).is_none() && self.deferral(seq).is_none();
            if !is_plain || !self.has_room(rules) {
                return;
            }
            let Some(fact) = facts.fact(seq) else { return };
            self.pass_next();
            self.enqueue(seq, Entry::new(fact, TopicTime::ZERO), rules);
        }
    }

    /// Removes an offered message that is not leased, and unblocks its key. The caller counts it.
    pub(crate) fn remove_unleased(&mut self, seq: Seq) -> Entry {
        self.unindex(seq);
        let entry = self.remove(seq);
        self.leave_key(entry.key_hash, seq);
        entry
    }

    /// Removes a message that is not leased from the index of its state.
    pub(crate) fn unindex(&mut self, seq: Seq) {
        match self.entry(seq).state {
            State::Waiting { .. } => self.make_unready(seq),
            State::Held => _ = self.held.remove(&seq),
            // Its timer goes with its entry or its deferral.
            State::Scheduled { .. } | State::Deferred { .. } => {}
            State::Leased(lease) => unreachable!("P5: {seq} is leased as {lease:?}"),
        }
    }

    /// Whether [`Self::redrive`] would enqueue the message.
    ///
    /// # Errors
    /// The reason why it would not.
    pub fn check_redrive(
        &self,
        redriven: &Redriven,
        rules: &GroupRules,
        facts: &dyn MessageIndex,
    ) -> Result<(), Refused> {
        let seq = redriven.seq;
        if self.is_repositioning() {
            return Err(Refused::Repositioning);
        }
        let was_offered = seq >= self.start && seq < self.replay_end;
        if !was_offered || redriven.previous == DeliveryId::ZERO || redriven.source == Seq::ZERO {
            return Err(Refused::Unknown);
        }
        let due = facts.due_of(seq);
        let is_ahead = |at| at > self.due_position && !self.has_withdrawn(at);
        if self.owes(seq, due) || due.is_some_and(|due| is_ahead(DuePosition { due, seq })) {
            return Err(Refused::Unsettled);
        }
        if self.has_room_for_redrive(redriven.key_hash, rules) { Ok(()) } else { Err(Refused::Full) }
    }

    /// Enqueues again a message that this group dead-lettered.
    ///
    /// # Errors
    /// If this group cannot have dead-lettered the message, the message is unsettled, or no more messages may be passed
    /// over; nothing changes.
    /// # Source
    /// P4, P7, P8, P9.
    pub fn redrive(
        &mut self,
        redriven: &Redriven,
        rules: &GroupRules,
        facts: &dyn MessageIndex,
    ) -> Result<(), Refused> {
        self.check_redrive(redriven, rules, facts)?;
        let Redriven { seq, key_hash, size_bytes, expires_at_ms, previous, source } = *redriven;
        // Above the position, an entry replaces the mark. The position skips both alike.
        self.settled_ahead.remove(&seq);
        self.entries.insert(seq, Entry::redriven(MessageMeta { key_hash, size_bytes, expires_at_ms }, previous));
        self.sources.insert(seq, source);
        self.again += 1;
        self.join_key(key_hash, seq);
        self.wait(seq);
        assert_eq!(self.entry(seq).fell_due(), TopicTime::ZERO, "invariant 8: {seq} was delivered before");
        Ok(())
    }

    /// The dead letter that holds a message's payload, if the message was redriven and is unsettled.
    #[must_use]
    pub fn source_of(&self, seq: Seq) -> Option<Seq> {
        self.sources.get(&seq).copied()
    }

    /// Every redriven message that is not settled, lowest first, with its dead letter.
    pub fn sources(&self) -> impl Iterator<Item = (Seq, Seq)> {
        self.sources.iter().map(|(seq, source)| (*seq, *source))
    }

    /// Whether [`Self::take_freed`] would return any.
    #[must_use]
    pub const fn has_freed(&self) -> bool {
        !self.freed.is_empty()
    }

    /// Returns the dead letters whose redriven messages were settled since the last call. Call it after changing the group.
    #[must_use]
    pub fn take_freed(&mut self) -> Vec<Seq> {
        std::mem::take(&mut self.freed)
    }
}

/// Fewer marks than this cost less than the entries that would replace them.
const MARKS_TOLERATED: u64 = 64;

/// Marks that one drop may skip: more than the one it adds, so that they drain, but few enough for one step.
const SKIPPED_PER_DROP: usize = 16;

#[cfg(test)]
mod tests;
