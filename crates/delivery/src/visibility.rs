//! Visibility timeouts: leases as SQS clients expect them. Such a client thinks of a message as hidden, not as leased, and so
//! settles the message instead of one delivery of it.
//!
//! A message that has had such a lease differs in four ways until it is settled:
//!
//! - It remembers when it was first received.
//! - It goes behind the waiting messages after every failure, including its first.
//! - It is never isolated. These clients let leases expire routinely, and would then get one message per receive.
//! - If its lease ends because an earlier one of its key failed (P8), it stays hidden until its own deadline.
//!
//! The settles here also work after a lease has ended. P5 and P6 hold, because none of them grants a lease or undoes an ack.

use mortarmq_types::{Attempt, Cause, DeliveryId, LeaseTime, MemberId, Mutant, Seq, WallTime, mutant};

use crate::{
    ending::{End, Ended, Failure},
    entry::{Entry, Lease, LeaseMode, State},
    group_partition::GroupPartition,
    message_index::MessageIndex,
    rules::{Grant, GroupRules, Now},
    runs::Kind,
    settle::{Settle, SettleError, Settled},
};

/// The terms of leases that are visibility timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Visibility {
    /// The wall time of the request.
    pub wall: WallTime,
    /// See [`LeaseMode::Repeatable`].
    pub is_repeatable: bool,
    /// Whether, under key order, the request takes all that it can of one key before the next.
    pub batches_by_key: bool,
}

impl Visibility {
    /// The value for [`Entry::first_received`]. An entry has no space for a whole time.
    pub(crate) fn stamp(self) -> u32 {
        (self.wall.get() as u32).max(1)
    }
}

impl GroupPartition {
    /// Whether every lease of the member is live and [repeatable](Lease::is_repeatable).
    #[must_use]
    pub fn may_repeat(&self, member: MemberId, now: Now) -> bool {
        let is_repeatable = |lease: Lease| lease.is_repeatable() && lease.deadline > now.lease;
        self.held_by(member).all(|(seq, entry)| entry.lease().is_some_and(is_repeatable) && !self.is_purged(seq))
    }

    /// Gives all leases of the member a new deadline, and returns their messages and deliveries. They stay repeatable.
    pub fn restart_leases(&mut self, member: MemberId, deadline: LeaseTime) -> Vec<(Seq, DeliveryId)> {
        let leases = self.leases_of(member);
        leases.iter().for_each(|(seq, lease)| self.move_deadline(*seq, *lease, deadline));
        leases.into_iter().map(|(seq, lease)| (seq, lease.delivery_id)).collect()
    }

    /// Whether a message is unsettled, and neither leased, hidden, delayed nor unreadable. It may still wait for its key.
    #[must_use]
    pub fn is_visible(&self, seq: Seq, facts: &dyn MessageIndex) -> bool {
        if self.deferred_until(seq).is_some() {
            return false;
        }

        let due = facts.due_of(seq);
        let is_unoffered = || self.owes(seq, due) && !due.is_some_and(|due| self.is_delayed(due, seq));
        self.entries.get(seq).map_or_else(is_unoffered, Entry::is_waiting)
    }

    /// Marks the leases of a member as changed, so that a repeated request does not get them.
    pub(crate) fn end_repeats(&mut self, member: MemberId) {
        for (seq, lease) in self.leases_of(member).into_iter().filter(|(_, lease)| lease.is_repeatable()) {
            self.entry_mut(seq).state = State::Leased(Lease { mode: LeaseMode::Plain, ..lease });
        }
    }

    /// Applies [`Settle::AckMessage`], [`Settle::AckHidden`] or [`Settle::Hide`].
    pub(crate) fn settle_visibility(
        &mut self,
        seq: Seq,
        delivery_id: DeliveryId,
        how: Settle,
        rules: &GroupRules,
        now: Now,
        ended: &mut Vec<Ended>,
    ) -> Result<Settled, SettleError> {
        if self.entries.contains(seq) && !self.is_purged(seq) && self.is_past_deadline(seq, now) {
            self.fail(seq, Failure::Expired, rules, now, ended);
        }
        let entry = self.entries.get(seq).filter(|_| !self.is_being_dropped(seq));
        let found = entry.and_then(|entry| Some((entry.last_delivery()?, entry.state)));
        let Some((last, state)) = found.filter(|(last, _)| (DeliveryId::new(1)..=*last).contains(&delivery_id)) else {
            // Whatever that delivery belonged to is settled.
            return if how == Settle::AckMessage {
                Ok(Settled::Again)
            } else {
                self.answer_settled(seq, delivery_id, how, now)
            };
        };
        let mut is_last = last == delivery_id;
        mutant!(OldHandleHides, is_last = true);

        let is_hidden = matches!(state, State::Scheduled { due } if due > now.cluster);
        match (how, state) {
            (Settle::AckMessage, State::Leased(lease)) if lease.is_canceled() => {
                self.fail(seq, Failure::GivenBack, rules, now, ended);
                return Ok(Settled::Again);
            }
            (Settle::AckMessage, State::Leased(lease)) => self.ack(seq, &self.entry(seq), lease, ended),
            (Settle::AckMessage, _) if Mutant::LateDeleteIgnored.is_on() => {}
            (Settle::AckMessage, _) => self.ack_unleased(seq, ended),
            _ if !is_last => return Err(SettleError::Stale),
            (Settle::AckHidden, State::Leased(lease)) if lease.is_canceled() => {
                self.fail(seq, Failure::GivenBack, rules, now, ended);
                return Err(SettleError::Canceled);
            }
            (Settle::AckHidden, State::Leased(lease)) => self.ack(seq, &self.entry(seq), lease, ended),
            (Settle::AckHidden, _) if is_hidden => self.ack_unleased(seq, ended),
            (Settle::Hide { for_ms: 0 }, State::Leased(_)) => {
                self.fail(seq, Failure::Nacked { delay_ms: 0 }, &rules.without_backoff(), now, ended);
            }
            (Settle::Hide { for_ms }, State::Leased(lease)) => {
                self.extend(seq, lease, now.lease.after_ms(u64::from(for_ms)));
            }
            (Settle::Hide { for_ms }, State::Waiting { .. } | State::Scheduled { .. }) => {
                self.hide(seq, for_ms, rules, now);
            }
            _ => return Err(SettleError::Unknown),
        }
        // A repeated `AckMessage` succeeds anyway, so it needs no memory. A delivery is remembered only once.
        if how == Settle::AckHidden && !self.runs.contains(last) {
            self.runs.remember(seq, last, Kind::Ack, now.cluster);
        }
        Ok(Settled::Done)
    }

    /// Acks a message whose last delivery has ended. It is reported as a second end of that delivery, without a holder.
    fn ack_unleased(&mut self, seq: Seq, ended: &mut Vec<Ended>) {
        let source = self.source_of(seq);
        let Entry { key_hash, size_bytes, attempt, cause, previous: delivery_id, .. } = self.remove_unleased(seq);
        self.delivered += 1;
        let attempt = Attempt::new(attempt.get() - u32::from(cause.counts()));
        let (member, grant, end) = (MemberId::ZERO, Grant::Pull, End::Acked);
        ended.push(Ended { seq, delivery_id, attempt, member, grant, key_hash, size_bytes, end, source });
    }

    /// Sets the time at which a waiting or scheduled message can be leased again.
    fn hide(&mut self, seq: Seq, for_ms: u32, rules: &GroupRules, now: Now) {
        self.unindex(seq);
        if for_ms == 0 {
            return self.wait_for_retry(seq, rules);
        }
        let due = now.cluster.after_ms(u64::from(for_ms));
        self.entries.schedule(seq, due);
    }

    fn leases_of(&self, member: MemberId) -> Vec<(Seq, Lease)> {
        self.held_by(member).filter_map(|(seq, entry)| Some((seq, entry.lease()?))).collect()
    }
}

impl Entry {
    /// The latest delivery since the message was enqueued. Deliveries from before a replay or redrive do not count.
    fn last_delivery(&self) -> Option<DeliveryId> {
        let was_delivered = !matches!(self.cause, Cause::First | Cause::Replayed | Cause::Redriven);
        self.lease().map(|lease| lease.delivery_id).or(was_delivered.then_some(self.previous))
    }
}
