//! Settling a delivery: a consumer acks, nacks, dead-letters, releases or extends it. The broker itself holds a message that it
//! cannot read, and resumes it later.

use mortarmq_types::{DeliveryId, LeaseTime, Mutant, Seq, mutant};

use crate::{
    ending::{End, Ended, Failure},
    entry::{Entry, Lease, State},
    group_partition::GroupPartition,
    jobs::Delay,
    rules::{GroupRules, Now},
    runs::Kind,
};

/// An action on a delivery, by its consumer or the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settle {
    /// The message is done (P6).
    Ack,
    /// An ack that is remembered as part of a transaction.
    Commit,
    /// Requests a redelivery. Counts as an attempt.
    Nack {
        /// The delay before the redelivery; 0 selects the group's backoff.
        delay_ms: u32,
    },
    /// Dead-letters the message, regardless of the attempt.
    DeadLetter,
    /// Releases the message. Does not count as an attempt.
    Release,
    /// Releases the message, and delivers it again after a delay. Does not count as an attempt.
    Postpone(Delay),
    /// Extends the lease to `lease_ms` from now, because the consumer is still working.
    Extend,
    /// Acks the message, also if this delivery has ended or another has followed it. A live lease ends with it.
    AckMessage,
    /// Acks the message if this delivery is live, or was its last and the message is still hidden.
    AckHidden,
    /// Hides the message from now on, if this delivery is its last. A live lease is extended, or with 0 nacked.
    Hide {
        /// How long the message stays hidden.
        for_ms: u32,
    },
    /// The broker cannot read the message and never sent it. It is neither delivered nor dropped (failure rule 3).
    Hold,
    /// The broker retries a held message, identified by the delivery that found it unreadable.
    Resume,
}

/// The outcome of a successful settle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// This call applied the settle.
    Done,
    /// The settle was already applied; repeating it changed nothing.
    Again,
}

/// The reason why a settle is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettleError {
    /// The message has been redelivered since this delivery: `STALE_OWNER`.
    #[error("the message has been redelivered since this delivery")]
    Stale,
    /// The delivery is not live and how it ended is not known: `UNKNOWN_DELIVERY`, outcome unknown.
    #[error("the delivery is not live, and its outcome is unknown")]
    Unknown,
    /// The message was canceled during this delivery. An extension is applied all the same, so that the consumer keeps its place in
    /// every limit while it stops. Any other settle has ended the lease, and dropped the message.
    #[error("the message is canceled")]
    Canceled,
}

impl GroupPartition {
    /// Applies a consumer's settle of the delivery `delivery_id` of the message `seq`.
    ///
    /// Every delivery that ends is pushed to `ended`: the settled one first, then those of its key that end with it.
    /// Settling a lease past its deadline ends it as expired, and the settle is then rejected.
    ///
    /// # Durability
    /// Nothing yet: the caller confirms to the client only after this command is committed.
    /// # Errors
    /// [`SettleError::Stale`] if the message has been redelivered, [`SettleError::Canceled`] if it is canceled and still leased,
    /// and otherwise [`SettleError::Unknown`].
    /// # Source
    /// P5, P6; wire rule 3. A settle identifies the delivery, not the message, so that one delayed on an old connection
    /// cannot settle a later attempt.
    pub fn settle(
        &mut self,
        seq: Seq,
        delivery_id: DeliveryId,
        how: Settle,
        rules: &GroupRules,
        now: Now,
        ended: &mut Vec<Ended>,
    ) -> Result<Settled, SettleError> {
        if matches!(how, Settle::Resume) {
            return self.resume_held(seq, delivery_id);
        }
        if matches!(how, Settle::AckMessage | Settle::AckHidden | Settle::Hide { .. }) {
            return self.settle_visibility(seq, delivery_id, how, rules, now, ended);
        }

        let leased = self.entries.active().get(&seq).and_then(|entry| Some((*entry, entry.lease()?)));
        // A message that a purge has yet to remove already counts as dropped.
        let is_it = |lease: &Lease| {
            mutant!(LateAckHonoured, return lease.delivery_id >= delivery_id);
            lease.delivery_id == delivery_id
        };
        let Some((entry, lease)) = leased.filter(|(_, lease)| is_it(lease) && !self.is_purged(seq)) else {
            let answer = self.answer_settled(seq, delivery_id, how, now);
            if Mutant::DeliveredTwice.is_on() && how == Settle::Ack && answer == Ok(Settled::Again) {
                self.delivered += 1;
            }
            return answer;
        };
        if lease.deadline <= now.lease {
            self.fail(seq, Failure::Expired, rules, now, ended);
            return Err(SettleError::Unknown);
        }
        if lease.is_canceled() && !matches!(how, Settle::Release | Settle::Hold) {
            return Err(self.settle_canceled(seq, lease, how, rules, now, ended));
        }
        match how {
            Settle::Ack | Settle::Commit => {
                self.ack(seq, &entry, lease, ended);
                let kind = if matches!(how, Settle::Commit) { Kind::Commit } else { Kind::Ack };
                self.runs.remember(seq, delivery_id, kind, now.cluster);
            }
            Settle::Nack { delay_ms } => {
                let mut failure = Failure::Nacked { delay_ms };
                mutant!(NackRecordedAsExpiry, failure = Failure::Expired);
                self.fail(seq, failure, rules, now, ended);
                self.runs.remember(seq, delivery_id, Kind::Nack, now.cluster);
            }
            Settle::DeadLetter => {
                let mut failure = Failure::Rejected;
                mutant!(RejectRetried, failure = Failure::Nacked { delay_ms: 0 });
                self.fail(seq, failure, rules, now, ended);
                self.runs.remember(seq, delivery_id, Kind::DeadLetter, now.cluster);
            }
            Settle::Release => {
                let mut failure = Failure::GivenBack;
                mutant!(ReleaseRecordedAsNack, failure = Failure::Nacked { delay_ms: 0 });
                self.fail(seq, failure, rules, now, ended);
                self.runs.remember(seq, delivery_id, Kind::Release, now.cluster);
            }
            Settle::Postpone(delay) => {
                self.fail(seq, Failure::Postponed, rules, now, ended);
                self.postpone(seq, delay, now);
                self.runs.remember(seq, delivery_id, Kind::Release, now.cluster);
            }
            Settle::Extend if Mutant::ExtendIgnored.is_on() => {}
            Settle::Extend => self.extend(seq, lease, now.lease.after_ms(rules.lease_ms)),
            Settle::Hold => _ = self.fail(seq, Failure::Held, rules, now, ended),
            Settle::Resume | Settle::AckMessage | Settle::AckHidden | Settle::Hide { .. } => {
                unreachable!("handled above")
            }
        }
        Ok(Settled::Done)
    }

    fn settle_canceled(
        &mut self,
        seq: Seq,
        lease: Lease,
        how: Settle,
        rules: &GroupRules,
        now: Now,
        ended: &mut Vec<Ended>,
    ) -> SettleError {
        if how == Settle::Extend {
            self.extend(seq, lease, now.lease.after_ms(rules.lease_ms));
        } else {
            self.fail(seq, Failure::GivenBack, rules, now, ended);
        }
        SettleError::Canceled
    }

    /// Whether an ack of this delivery would succeed now. Unlike [`Self::settle`], this does not end an expired lease.
    #[must_use]
    pub fn is_live(&self, seq: Seq, delivery_id: DeliveryId, now: Now) -> bool {
        let lease = self.entries.lease(seq);
        lease
            .is_some_and(|lease| lease.delivery_id == delivery_id && lease.deadline > now.lease && !lease.is_canceled())
            && !self.is_purged(seq)
    }

    /// Whether this delivery is remembered to have ended with an ack.
    #[must_use]
    pub fn was_acked(&self, seq: Seq, delivery_id: DeliveryId, now: Now) -> bool {
        self.runs.kind_of(seq, delivery_id, now.cluster).map(Kind::repeated_by) == Some(Kind::Ack)
    }

    /// Whether this delivery is remembered to have ended with [`Settle::Commit`].
    #[must_use]
    pub fn was_committed(&self, seq: Seq, delivery_id: DeliveryId, now: Now) -> bool {
        self.runs.kind_of(seq, delivery_id, now.cluster) == Some(Kind::Commit)
    }

    /// Responds to a settle whose delivery is not live, using the remembered settles.
    ///
    /// # Errors
    /// As [`Self::settle`].
    pub fn answer_settled(
        &self,
        seq: Seq,
        delivery_id: DeliveryId,
        how: Settle,
        now: Now,
    ) -> Result<Settled, SettleError> {
        let remembered = self.runs.kind_of(seq, delivery_id, now.cluster).map(Kind::repeated_by);
        if remembered.is_some() && remembered == how.kind() {
            return Ok(Settled::Again);
        }
        match self.entries.get(seq) {
            Some(entry) if entry.was_delivered_after(delivery_id) => Err(SettleError::Stale),
            None if Mutant::UnknownSettleConfirmed.is_on() && remembered.is_none() => Ok(Settled::Again),
            None if Mutant::NackAfterAckConfirmed.is_on() && remembered == Some(Kind::Ack) => Ok(Settled::Again),
            Some(_) | None => Err(SettleError::Unknown),
        }
    }

    fn resume_held(&mut self, seq: Seq, delivery_id: DeliveryId) -> Result<Settled, SettleError> {
        let is_held = |entry: Entry| entry.state == State::Held && entry.previous == delivery_id;
        if !self.entries.get(seq).is_some_and(is_held) {
            return Err(SettleError::Unknown);
        }
        self.resume(seq);
        Ok(Settled::Done)
    }

    pub(crate) fn ack(&mut self, seq: Seq, entry: &Entry, lease: Lease, ended: &mut Vec<Ended>) {
        ended.push(self.close_lease(seq, entry, &lease, End::Acked));
        self.remove(seq);
        self.delivered += 1;
        self.leave_key(entry.key_hash, seq);
    }

    /// Moves the deadline of one lease, which changes the result of the request that granted it.
    pub(crate) fn extend(&mut self, seq: Seq, lease: Lease, deadline: LeaseTime) {
        self.move_deadline(seq, lease, deadline);
        if lease.is_repeatable() {
            self.end_repeats(self.granted(&lease).member);
        }
    }

    pub(crate) fn move_deadline(&mut self, seq: Seq, lease: Lease, deadline: LeaseTime) {
        self.lease_index.set_deadline(seq, &lease, deadline);
        self.entry_mut(seq).state = State::Leased(Lease { deadline, ..lease });
    }
}

impl Settle {
    /// The kind to remember. `None` for an extension, which ends nothing, and for the broker's own actions.
    const fn kind(self) -> Option<Kind> {
        match self {
            Self::Ack | Self::Commit | Self::AckMessage | Self::AckHidden => Some(Kind::Ack),
            Self::Nack { .. } => Some(Kind::Nack),
            Self::DeadLetter => Some(Kind::DeadLetter),
            Self::Release | Self::Postpone(_) => Some(Kind::Release),
            Self::Extend | Self::Hide { .. } | Self::Hold | Self::Resume => None,
        }
    }
}
