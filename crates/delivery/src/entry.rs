//! An entry: the state of one unsettled message that the group's position has passed.

use std::num::NonZeroU32;

use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, LeaseTime, TopicTime, mutant};

use crate::ending::Failure;
use crate::message_index::MessageMeta;
use crate::ordering::ready::TRIES_IN_PLACE_WITH_LIMIT;

/// A group's state for an unsettled message that its position has passed.
///
/// While the message is leased, `attempt`, `cause` and `previous` describe this delivery; otherwise the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The hash of the message's key. With [`KeyHash::NONE`], the message neither waits for others nor blocks them.
    pub key_hash: KeyHash,
    /// The size of key, headers and value in bytes, which counts against a byte window.
    pub size_bytes: u32,
    /// When the message's TTL ends, in milliseconds of cluster time; 0 for never. A message that [has begun](Self::has_begun) has
    /// a time that never comes, because an entry has no space for a flag.
    pub expires_at_ms: u64,
    /// The attempt number of the current or next delivery.
    pub attempt: Attempt,
    /// How the previous delivery ended (P7).
    pub cause: Cause,
    /// The previous delivery, or 0 if there was none (P7).
    pub previous: DeliveryId,
    /// The number of consecutive releases. Backoff applies from the second on.
    pub given_back: u16,
    /// Whether the message is isolated: its last counted attempt was not its first, and expired or lost its consumer.
    pub alone: bool,
    /// The lower 32 bits of the wall time of its first lease with a visibility timeout, in ms; 0 if it has had none.
    /// See [`crate::visibility`].
    pub first_received: u32,
    /// The message's delivery state.
    pub state: State,
}

/// The delivery state of an unsettled message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The message can be leased as soon as no earlier message of its key is unsettled.
    Waiting {
        /// When the message became due, if it was delayed and has not been delivered yet; 0 otherwise.
        fell_due: TopicTime,
        /// Set if the message has lost its place by failing.
        requeued: Option<Requeued>,
    },
    /// The message is in backoff, or was nacked with a delay.
    Scheduled {
        /// The earliest time of the message's redelivery.
        due: TopicTime,
    },
    /// The message was rescheduled or postponed.
    /// [`GroupPartition::deferred_until`](crate::GroupPartition::deferred_until) returns its due time.
    Deferred {
        /// The message's key, if it joins that key's order only when it is due. Until then, the entry has no key.
        later_key: KeyHash,
    },
    /// A member holds the message.
    Leased(Lease),
    /// The message is unreadable: it is neither delivered nor dropped, and it blocks its key (failure rule 3).
    Held,
}

/// The state of a partition when a failed message went to the back of its queue. An entry has no space for whole numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requeued {
    /// The partition's next sequence minus the message's, saturated.
    pub distance: NonZeroU32,
    /// The lower half of the group's count of acks.
    pub acks: u32,
}

/// A live lease: at most one per message and group (P5). [`GroupPartition::granted`](crate::GroupPartition::granted) returns its
/// holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Identifies this delivery; settles carry it.
    pub delivery_id: DeliveryId,
    /// The lease time at which the lease expires.
    pub deadline: LeaseTime,
    /// Whether the lease was granted in key order, so that all earlier unsettled messages of its key are leased with it.
    pub ordered: bool,
    /// What else can happen to the lease.
    pub mode: LeaseMode,
    /// The number of the lease's tenure: the fields that it shares with its holder's other leases.
    pub(crate) tenure: u16,
    /// The lower half of the commit index of the command that granted the lease.
    pub(crate) commit_low: u32,
}

/// The special cases of a lease, which exclude each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMode {
    /// None of the cases below.
    Plain,
    /// The lease is returned again if the request that granted it is repeated. This ends when any lease of its holder ends or is
    /// extended.
    Repeatable,
    /// The message is canceled, and is dropped however the lease ends. Until then it counts toward every limit, because its
    /// consumer may still be working on it.
    Canceled,
    /// The lease works as a plain one, but the message is dropped as canceled instead of being delivered again.
    CanceledAfterRun,
}

impl Lease {
    /// Whether its mode is [`LeaseMode::Repeatable`].
    #[must_use]
    pub const fn is_repeatable(&self) -> bool {
        matches!(self.mode, LeaseMode::Repeatable)
    }

    /// Whether its mode is [`LeaseMode::Canceled`].
    #[must_use]
    pub const fn is_canceled(&self) -> bool {
        matches!(self.mode, LeaseMode::Canceled)
    }
}

impl Entry {
    /// The `expires_at_ms` of a message that has begun. No published message has it: their expiries fit in 48 bits.
    pub(crate) const BEGUN: u64 = u64::MAX;

    /// The entry of a message that was never delivered. `due` is 0 unless it was delayed.
    pub(crate) const fn new(fact: MessageMeta, due: TopicTime) -> Self {
        Self {
            key_hash: fact.key_hash,
            size_bytes: fact.size_bytes,
            expires_at_ms: fact.expires_at_ms,
            attempt: Attempt::FIRST,
            cause: Cause::First,
            previous: DeliveryId::ZERO,
            given_back: 0,
            alone: false,
            first_received: 0,
            state: State::Waiting { fell_due: due, requeued: None },
        }
    }

    /// The entry of a replayed message. Attempts restart at 1.
    pub(crate) fn replayed(fact: MessageMeta) -> Self {
        Self { cause: Cause::Replayed, ..Self::new(fact, TopicTime::ZERO) }
    }

    /// The entry of a redriven message. Attempts restart at 1, and `previous` is the delivery that dead-lettered it (P7).
    pub(crate) fn redriven(fact: MessageMeta, previous: DeliveryId) -> Self {
        Self { cause: Cause::Redriven, previous, ..Self::new(fact, TopicTime::ZERO) }
    }

    /// The lease, if the message is leased.
    #[must_use]
    pub const fn lease(self) -> Option<Lease> {
        match self.state {
            State::Leased(lease) => Some(lease),
            State::Waiting { .. } | State::Scheduled { .. } | State::Deferred { .. } | State::Held => None,
        }
    }

    /// When the message became due, if it was delayed, is waiting and has not been delivered yet; 0 otherwise.
    #[must_use]
    pub const fn fell_due(&self) -> TopicTime {
        match self.state {
            State::Waiting { fell_due, .. } => fell_due,
            State::Scheduled { .. } | State::Deferred { .. } | State::Leased(_) | State::Held => TopicTime::ZERO,
        }
    }

    /// Where the message waits, if it has lost its place by failing.
    #[must_use]
    pub const fn requeued(&self) -> Option<Requeued> {
        match self.state {
            State::Waiting { requeued, .. } => requeued,
            State::Scheduled { .. } | State::Deferred { .. } | State::Leased(_) | State::Held => None,
        }
    }

    /// Whether only an earlier message of its key can keep this one from being leased.
    pub(crate) const fn is_waiting(self) -> bool {
        matches!(self.state, State::Waiting { .. })
    }

    pub(crate) const fn waiting_bytes(&self) -> u64 {
        if self.is_waiting() { self.size_bytes as u64 } else { 0 }
    }

    pub(crate) const fn is_deferred(&self) -> bool {
        matches!(self.state, State::Deferred { .. })
    }

    /// Whether the message joined its key's queue late (delayed, replayed or redriven) and has not been delivered since. Later
    /// messages of its key may already be leased.
    pub(crate) fn is_late(&self) -> bool {
        let came_back = matches!(self.cause, Cause::Replayed | Cause::Redriven);
        if self.is_deferred() {
            return came_back || self.cause == Cause::First;
        }
        self.is_waiting() && (came_back || self.fell_due() != TopicTime::ZERO)
    }

    /// Whether the message [has begun](crate::GroupPartition::mark_begun).
    #[must_use]
    pub const fn has_begun(&self) -> bool {
        self.expires_at_ms == Self::BEGUN
    }

    /// When the message expires; 0 if it has no TTL, or has begun.
    pub(crate) const fn expiry_ms(&self) -> u64 {
        if self.has_begun() { 0 } else { self.expires_at_ms }
    }

    /// Whether the message's TTL has ended.
    pub(crate) const fn is_expired(&self, now: TopicTime) -> bool {
        has_expired(self.expires_at_ms, now)
    }

    /// Whether `delivery_id` is older than the message's latest delivery.
    ///
    /// Only the ids of the last two deliveries are stored. An older id is assumed to belong to this message, which is safe
    /// because the resulting response changes no state.
    pub(crate) fn was_delivered_after(&self, delivery_id: DeliveryId) -> bool {
        // A first delivery has no predecessor, but a replayed one follows the deliveries from before the replay.
        if delivery_id == DeliveryId::ZERO || self.cause == Cause::First {
            return false;
        }
        let latest = self.lease().map_or(self.previous, |lease| lease.delivery_id);
        delivery_id < latest
    }

    /// Updates the entry to describe the next delivery instead of the one that ended (P7).
    pub(crate) fn follow(&mut self, ended: DeliveryId, failure: Failure) {
        self.cause = failure.cause();
        mutant!(CauseAlwaysExpired, self.cause = Cause::LeaseExpired);
        self.previous = ended;

        let mut counts = self.cause.counts();
        mutant!(NackCountsNoAttempt, counts &= self.cause != Cause::Nacked);
        if counts {
            self.attempt = Attempt::new(self.attempt.get().saturating_add(1));
            self.given_back = 0;
        } else if failure == Failure::GivenBack
            || (failure == Failure::Postponed && self.given_back < POSTPONEMENTS_COUNTED)
        {
            self.given_back = self.given_back.saturating_add(1);
        }
        self.alone = self.is_alone_after(failure);
    }
}

/// Whether an expiry time has been reached; 0 means never.
pub(crate) const fn has_expired(expires_at_ms: u64, now: TopicTime) -> bool {
    expires_at_ms != 0 && expires_at_ms <= now.get()
}

/// Postponements count as releases until the message is requeued, so that it starves no other. Counting more would only lengthen
/// the backoff of a later release.
const POSTPONEMENTS_COUNTED: u16 = TRIES_IN_PLACE_WITH_LIMIT as u16;

// Many entries are in memory at once, so they must not grow unnoticed (failure rule 9).
const _: () = assert!(size_of::<Lease>() == 24 && size_of::<State>() == 24 && size_of::<Entry>() == 64);
