//! Deliveries that end without an ack: lease expiry, nack, release or loss of the member. A message that has used up its attempts
//! is dead-lettered.

use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, MemberId, Mutant, Seq, TopicTime, mutant};

use crate::{
    admin::drop_reason::DropReason,
    backoff::backoff_ms,
    entry::{Entry, Lease, LeaseMode, State},
    group_partition::GroupPartition,
    rules::{Grant, GroupRules, Now},
    tenure::Granted,
};

/// A delivery that ended. There is exactly one for each delivery that was leased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    pub seq: Seq,
    /// The delivery's id.
    pub delivery_id: DeliveryId,
    /// The delivery's attempt number.
    pub attempt: Attempt,
    /// The member that held the lease.
    pub member: MemberId,
    /// How the delivery was requested. Ending a push returns its credit.
    pub grant: Grant,
    /// The hash of the message's key.
    pub key_hash: KeyHash,
    /// The size that counted against the byte window.
    pub size_bytes: u32,
    /// How the delivery ended.
    pub end: End,
    /// The dead letter that holds the message's payload, if it was redriven.
    pub source: Option<Seq>,
}

/// How a delivery ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The message is settled (P6).
    Acked,
    /// The message will be delivered again, for this cause (P7).
    Ended(Cause),
    /// The message is settled: it moves to the dead-letter topic and is not delivered to this group again (P4, P6).
    Dead(Death),
    /// The message was unreadable and never sent. It waits until it is readable; its next delivery has cause `released`.
    Held,
    /// The delivery ended for this cause after retention had passed the message, so the message is dropped.
    Trimmed(Cause),
    /// The delivery ended for this cause after the message with this sequence had superseded it, so the message is dropped.
    Superseded(Cause, Seq),
    /// The delivery ended for this cause after the message was canceled, so the message is dropped.
    Canceled(Cause),
}

/// The reason why a message was dead-lettered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The message used up its attempts; the last one ended for this cause.
    Exhausted(Cause),
    /// The consumer dead-lettered the message, regardless of the attempt.
    Rejected,
    /// The message's TTL ended in a queue with a dead-letter exchange.
    Expired,
    /// The message was evicted from a full queue with a dead-letter exchange.
    Overflow,
}

impl Death {
    /// The name used in text and headers: that of the last cause, `rejected`, `ttl` or `overflow`.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Exhausted(cause) => cause.word(),
            Self::Rejected => "rejected",
            Self::Expired => "ttl",
            Self::Overflow => "overflow",
        }
    }
}

/// Why a delivery ends without settling its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The lease expired.
    Expired,
    /// The member was lost: its session ended without a clean leave.
    Lost,
    /// The consumer nacked the message. A delay of 0 selects the group's backoff.
    Nacked { delay_ms: u32 },
    /// The message was released, by its consumer or because the partition was revoked.
    GivenBack,
    /// The consumer postponed the message.
    Postponed,
    /// The message was leased together with an earlier one of its key, which failed (P8).
    Follower {
        /// Whether the message stays hidden until its own deadline, if its lease is a visibility timeout.
        may_hide: bool,
    },
    /// The message was unreadable and never sent.
    Held,
    /// The consumer dead-lettered the message.
    Rejected,
}

impl Failure {
    pub(crate) const fn cause(self) -> Cause {
        match self {
            Self::Expired => Cause::LeaseExpired,
            Self::Lost => Cause::ConsumerLost,
            // A rejected message is not redelivered, so its cause is never reported.
            Self::Nacked { .. } | Self::Rejected => Cause::Nacked,
            Self::Postponed | Self::GivenBack | Self::Follower { .. } | Self::Held => Cause::Released,
        }
    }

    /// Whether this failure dead-letters the message at this attempt. Only a counted cause uses up the last attempt.
    const fn death(self, attempt: Attempt, rules: &GroupRules) -> Option<Death> {
        let cause = self.cause();
        match self {
            Self::Rejected => Some(Death::Rejected),
            _ if cause.counts() && rules.is_last(attempt) => Some(Death::Exhausted(cause)),
            Self::Expired
            | Self::Lost
            | Self::Nacked { .. }
            | Self::GivenBack
            | Self::Postponed
            | Self::Follower { .. }
            | Self::Held => None,
        }
    }
}

impl GroupPartition {
    /// Ends expired leases, makes due retries and deferred messages ready, and forgets old settles. Deadlines use lease time, which excludes
    /// downtime, so no outage ends a lease.
    ///
    /// Each ended delivery and each retry costs one step; the rest stays due for the next call. A lease and those that
    /// end with it (P8) are never split, so the last ones may overdraw the budget, which is then 0.
    pub fn end_due(&mut self, now: Now, budget: &mut u32, rules: &GroupRules, ended: &mut Vec<Ended>) {
        while *budget > 0
            && let Some((deadline, seq)) = self.lease_index.earliest()
            && deadline <= now.lease
        {
            let steps = self.fail(seq, Failure::Expired, rules, now, ended);
            *budget = budget.saturating_sub(steps);
        }
        while *budget > 0
            && let Some((due, seq)) = self.entries.retries().earliest()
            && due <= now.cluster
        {
            self.wait_for_retry(seq, rules);
            *budget -= 1;
        }
        self.end_deferrals(now, budget, rules);
        self.end_intervals(now, budget);
        self.runs.forget(now.cluster, FORGET_PER_CALL);
    }

    /// Ends a member's leases, with the cause `ConsumerLost`, `Nacked` or else `Released`.
    ///
    /// A lease past its deadline ends as expired instead. The budget works as in [`Self::end_due`].
    ///
    /// Returns whether all of the member's leases have ended. If not, the budget is spent and the call must be repeated.
    ///
    /// # Source
    /// Wire rule 6.
    pub fn end_member(
        &mut self,
        member: MemberId,
        cause: Cause,
        budget: &mut u32,
        rules: &GroupRules,
        now: Now,
        ended: &mut Vec<Ended>,
    ) -> bool {
        let left = match cause {
            Cause::ConsumerLost => Failure::Lost,
            Cause::Nacked => Failure::Nacked { delay_ms: 0 },
            _ => Failure::GivenBack,
        };

        while let Some(seq) = self.first_held_by(member) {
            if *budget == 0 {
                return false;
            }
            let failure = if self.is_past_deadline(seq, now) { Failure::Expired } else { left };
            let steps = self.fail(seq, failure, rules, now, ended);
            *budget = budget.saturating_sub(steps);
        }
        true
    }

    /// Ends a lease, and with it the later ones of its key that were leased together (P8). Returns how many ended.
    pub(crate) fn fail(
        &mut self,
        seq: Seq,
        failure: Failure,
        rules: &GroupRules,
        now: Now,
        ended: &mut Vec<Ended>,
    ) -> u32 {
        let key = self.entry(seq).key_hash;
        let mut followers = self.followers(key, seq);
        mutant!(KeyOrderLost, followers.clear());

        // After a release or a hold, nobody is working on the followers. But every settle of a canceled lease is a release.
        let is_canceled = || self.entry(seq).lease().is_some_and(|lease| lease.is_canceled());
        let may_hide = matches!(failure, Failure::Expired | Failure::Nacked { .. })
            || (failure == Failure::GivenBack && rules.cancel_hides_followers && is_canceled());

        self.end_one(seq, failure, rules, now, ended);
        let mut count = 1_u32;
        for follower in followers {
            self.end_one(follower, Failure::Follower { may_hide }, rules, now, ended);
            count = count.saturating_add(1);
        }
        // If the key has no key-ordered lease left, its earliest message becomes ready, provided that it is waiting.
        self.free_head(key);
        count
    }

    /// The lowest message that a member holds.
    fn first_held_by(&self, member: MemberId) -> Option<Seq> {
        self.lease_index.held_by(member).next()
    }

    /// Removes a lease from the indexes, so that no member holds it.
    pub(crate) fn forget_lease(&mut self, seq: Seq, lease: &Lease) {
        self.forget_lease_of_key(self.entry(seq).key_hash, seq, lease);
    }

    /// As [`Self::forget_lease`], and returns the record of the delivery's end.
    pub(crate) fn close_lease(&mut self, seq: Seq, entry: &Entry, lease: &Lease, end: End) -> Ended {
        let ended = self.ended_by(seq, entry, lease, end);
        self.forget_lease_of_key(ended.key_hash, seq, lease);
        ended
    }

    fn forget_lease_of_key(&mut self, key: KeyHash, seq: Seq, lease: &Lease) {
        let member = self.granted(lease).member;
        self.lease_index.remove(seq, lease, member);
        self.key_queues.end_lease(key, seq);
        self.unindex_lease(key, seq);
        if lease.is_repeatable() {
            self.end_repeats(member);
        }
        self.entries.tenures_mut().end(lease);
    }

    pub(crate) fn is_past_deadline(&self, seq: Seq, now: Now) -> bool {
        self.entry(seq).lease().is_some_and(|lease| lease.deadline <= now.lease)
    }

    fn end_one(&mut self, seq: Seq, failure: Failure, rules: &GroupRules, now: Now, ended: &mut Vec<Ended>) {
        let entry = self.entry(seq);
        let Some(lease) = entry.lease() else {
            panic!("P5: message {seq} has no live delivery to end");
        };
        let is_exempt = self.granted(&lease).is_exempt;
        let death = failure.death(entry.attempt, rules);
        let mut is_trimmed = seq < self.kept_from;
        mutant!(RetryDropped, is_trimmed |= seq == self.kept_from);

        let end = match death {
            _ if lease.is_canceled() && !Mutant::CanceledLeaseRetried.is_on() => End::Canceled(failure.cause()),
            Some(death) => End::Dead(death),
            None if lease.mode == LeaseMode::CanceledAfterRun && !Mutant::CanceledChildResumes.is_on() => {
                End::Canceled(failure.cause())
            }
            None if is_trimmed && self.source_of(seq).is_none() => End::Trimmed(failure.cause()),
            None if let Some(by) = self.successor(seq) => End::Superseded(failure.cause(), by),
            None if failure == Failure::Held => End::Held,
            None => End::Ended(failure.cause()),
        };
        ended.push(self.close_lease(seq, &entry, &lease, end));
        let counter = match end {
            End::Dead(_) if Mutant::DeadNotSettled.is_on() => None,
            End::Dead(_) => Some(&mut self.dlq),
            End::Trimmed(_) => Some(&mut self.dropped_by[usize::from(DropReason::Retention.number())]),
            End::Superseded(..) => Some(&mut self.dropped_by[usize::from(DropReason::Superseded.number())]),
            End::Canceled(_) => Some(&mut self.dropped_by[usize::from(DropReason::Canceled.number())]),
            End::Acked | End::Ended(_) | End::Held => None,
        };
        if let Some(counter) = counter {
            *counter += 1;
            let entry = self.remove(seq);
            self.leave_key(entry.key_hash, seq);
            return;
        }
        let entry = self.entry_mut(seq);
        entry.follow(lease.delivery_id, failure);
        entry.alone &= !is_exempt;
        if failure == Failure::Held {
            entry.state = State::Held;
            self.held.insert(seq);
            return;
        }
        let delay_ms = match failure {
            Failure::Nacked { delay_ms: 1.. } if Mutant::NackDelayIgnored.is_on() => 0,
            Failure::Nacked { delay_ms } if delay_ms != 0 => u64::from(delay_ms),
            Failure::Follower { may_hide: true } if entry.first_received != 0 => lease.deadline.since_ms(now.lease),
            _ if Mutant::BackoffSkipped.is_on() => 0,
            Failure::Nacked { .. } | Failure::Expired | Failure::Lost => {
                backoff_ms(rules, entry.attempt.get(), seq, lease.delivery_id)
            }
            // The first release may be incidental; repeated releases must not spin.
            Failure::GivenBack if entry.given_back >= 2 => {
                backoff_ms(rules, u32::from(entry.given_back), seq, lease.delivery_id)
            }
            Failure::GivenBack | Failure::Postponed | Failure::Follower { .. } | Failure::Held | Failure::Rejected => 0,
        };
        if delay_ms == 0 && is_exempt {
            self.wait(seq);
        } else if delay_ms == 0 {
            self.wait_for_retry(seq, rules);
        } else {
            self.entries.schedule(seq, now.cluster.after_ms(delay_ms));
        }
    }

    /// Discards every lease as if it had never been granted. [`Mutant::LeaseForgotten`] does this at startup.
    pub fn forget_leases(&mut self) {
        for (seq, lease) in self.leases().collect::<Vec<_>>() {
            self.forget_lease(seq, &lease);
            self.wait(seq);
        }
    }

    /// Makes a held message deliverable again, in its turn.
    pub(crate) fn resume(&mut self, seq: Seq) {
        let was_held = self.held.remove(&seq);
        assert!(was_held, "invariant 10: held message {seq} is not in the held set");
        self.wait(seq);
    }

    /// Marks a message as waiting. It becomes ready at once unless an earlier message of its key is unsettled.
    pub(crate) fn wait(&mut self, seq: Seq) {
        let entry = self.entry(seq);
        let key = entry.key_hash;
        if !entry.is_waiting() {
            self.entries.set_state(seq, State::Waiting { fell_due: TopicTime::ZERO, requeued: None });
        }

        if self.stands_in_queue(key, seq) {
            self.free_head(key);
        } else {
            self.make_ready(seq);
        }
    }

    /// Builds the `Ended` record for a message's live delivery.
    fn ended_by(&self, seq: Seq, entry: &Entry, lease: &Lease, end: End) -> Ended {
        let Granted { member, grant, .. } = self.granted(lease);
        Ended {
            seq,
            delivery_id: lease.delivery_id,
            attempt: entry.attempt,
            member,
            grant,
            key_hash: entry.key_hash,
            size_bytes: entry.size_bytes,
            end,
            source: self.source_of(seq),
        }
    }
}

/// Expired settle runs that one call forgets: well above what a batch creates, so that they cannot pile up.
const FORGET_PER_CALL: usize = 128;
