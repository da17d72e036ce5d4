//! The request for leases, and its results.

use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, LeaseTime, MemberId, Position, Seq};

use crate::admin::drop_reason::DropReason;
use crate::entry::{Entry, Lease};
use crate::fair::latest::Superseded;
use crate::fair::turns::OtherPartitions;
use crate::rules::{Grant, Now};
use crate::visibility::Visibility;

/// A member's request for leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    /// The member that will hold the leases.
    pub member: MemberId,
    /// Whether the request is a push or a pull.
    pub grant: Grant,
    /// The limits of this call.
    pub limits: LeaseLimits,
    /// Whether messages blocked by their key may be passed over. If not, the call stops at the first one.
    pub may_pass_over: bool,
    /// Whether a fair group may offer messages before it needs them.
    pub may_look_ahead: bool,
    /// The partition's last sequence.
    pub last_seq: Seq,
    /// The batch's timestamp.
    pub now: Now,
    /// The log position of the requesting command.
    pub granted_at: Position,
    /// If set, the call leases one isolated message and nothing else. Otherwise it leases no isolated messages.
    pub alone: bool,
    /// Whether, under key order, the call leases only the head of each key, so that all of its messages can start at once.
    pub heads_only: bool,
    /// See [`Granted::is_exempt`](crate::Granted::is_exempt).
    pub is_exempt: bool,
    /// Set if the leases are visibility timeouts.
    pub visibility: Option<Visibility>,
    /// In a fair group, the keys of the other partitions.
    pub other_partitions: OtherPartitions,
}

/// The limits of one lease call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseLimits {
    /// Maximum number of messages.
    pub messages: u32,
    /// Maximum bytes of key, headers and value.
    pub bytes: u64,
    /// Maximum messages visited: leased, passed over, skipped, dropped, or made ready because they are due.
    pub steps: u32,
    /// Whether the first message may exceed `bytes`, in which case it is the only one. Used when the byte window is empty.
    pub first_may_exceed_bytes: bool,
}

/// A lease that was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leased {
    pub seq: Seq,
    /// Identifies this delivery.
    pub delivery_id: DeliveryId,
    /// The attempt number.
    pub attempt: Attempt,
    /// The cause of the delivery (P7).
    pub cause: Cause,
    /// The previous delivery, or 0 if there was none (P7).
    pub previous: DeliveryId,
    /// The size that counts against a byte window.
    pub size_bytes: u32,
    /// When the lease ends.
    pub deadline: LeaseTime,
    /// The dead letter that holds the message's payload, if it was redriven.
    pub source: Option<Seq>,
    /// See [`Entry::first_received`].
    pub first_received: u32,
}

impl Leased {
    /// Describes the delivery of the message `seq` under `lease`.
    #[must_use]
    pub const fn new(seq: Seq, entry: &Entry, lease: &Lease, source: Option<Seq>) -> Self {
        let Entry { attempt, cause, previous, size_bytes, first_received, .. } = *entry;
        let Lease { delivery_id, deadline, .. } = *lease;
        Self { seq, delivery_id, attempt, cause, previous, size_bytes, deadline, source, first_received }
    }
}

/// A message that was dropped instead of delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped {
    pub seq: Seq,
    /// The reason for the drop.
    pub reason: DropReason,
    /// The message's last delivery, 0 if it was never delivered.
    pub previous: DeliveryId,
    /// The number of the message's failed attempts.
    pub attempts: Attempt,
    /// The hash of the message's key.
    pub key_hash: KeyHash,
    /// Key, headers and value, in bytes.
    pub size_bytes: u32,
    /// The dead letter that holds the message's payload, if it was redriven.
    pub source: Option<Seq>,
}

/// The result of a lease call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseOutcome {
    /// The leases, in delivery order. Within a key, that is sequence order.
    pub leased: Vec<Leased>,
    /// Messages that expired before they could be offered, in the order found.
    pub dropped: Vec<Dropped>,
    /// Messages that a later one of their key has superseded.
    pub superseded: Vec<Superseded>,
    /// The number of steps used.
    pub steps: u32,
}

/// The reason why a lease call stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseStop {
    /// Nothing can be leased until a publish, a settle or a message becoming due.
    NothingReady,
    /// The message limit is reached.
    LimitReached,
    /// The next message does not fit in the remaining bytes.
    TooLarge {
        /// The size of that message.
        size_bytes: u32,
    },
    /// The step budget is spent; more messages may be available.
    StepsSpent,
    /// More messages exist, but their index entries are not available.
    FactsMissing {
        /// The first message without an index entry.
        seq: Seq,
    },
    /// The limit on passed-over or packed messages is reached: only those can be leased.
    PassedOverFull,
    /// The group's `max_acked_ahead` is reached: nothing new is offered.
    AckedAheadFull,
    /// The group's limit on live leases is reached.
    InFlightFull,
    /// A key in another partition has the next turn.
    Outranked,
    /// The next message may be superseded, which the leader has yet to confirm.
    KeysUncompared,
}
