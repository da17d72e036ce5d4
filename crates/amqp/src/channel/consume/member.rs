//! One session of a channel in the group of a queue.

use amq_protocol::types::ShortString;
use mortarmq_calls::{Delivery, SingleSettle};
use mortarmq_shard::settings::LEASE_MAX_MS;
use mortarmq_shard::{MemberTerms, Role, SettleKind};
use mortarmq_types::{DeliveryId, MemberId, MonotonicTime, Partition, Seq};

use crate::channel::FoundQueue;
use crate::message::Source;

pub(in crate::channel) struct Member {
    pub(super) id: MemberId,
    /// The queue, as the client names it.
    pub(super) name: String,
    pub(super) queue: FoundQueue,
    pub(super) purpose: Purpose,
    pub(super) phase: Phase,
    /// The consumer timeout; 0 for none.
    pub(super) timeout_ms: u64,
    /// The number of its deliveries whose settle is not confirmed.
    pub(super) held: usize,
    /// Whether its client was lost with unacked deliveries. If not, its leave releases those that are still on their way here.
    pub(super) is_lost: bool,
}

pub(super) enum Purpose {
    Consumer(Consumer),
    /// It serves `basic.get`, until it is unused for a heartbeat interval.
    Get {
        was_used: bool,
    },
    /// It owns an exclusive queue, which the channel with this number has declared.
    Lock {
        requester: u16,
    },
    /// It leaves once it holds nothing.
    Retired,
}

pub(super) struct Consumer {
    pub(super) tag: ShortString,
    pub(super) is_no_ack: bool,
    pub(super) is_direct_reply: bool,
    /// The limit per consumer when it started; 0 for none.
    pub(super) prefetch: u16,
    pub(super) priority: i32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Joining,
    Joined,
    Leaving,
    /// Its queue is gone. It reserves its subscription id while delivery tags refer to it.
    Deleted,
}

/// Identifies a delivery in a settle.
#[derive(Clone, Copy)]
pub(in crate::channel) struct Lease {
    pub(super) subscription: u16,
    partition: Partition,
    seq: Seq,
    delivery_id: DeliveryId,
}

impl Member {
    pub(super) const fn new(id: u64, name: String, queue: FoundQueue, purpose: Purpose) -> Self {
        Self {
            id: MemberId::new(id),
            name,
            queue,
            purpose,
            phase: Phase::Joining,
            timeout_ms: 0,
            held: 0,
            is_lost: false,
        }
    }

    pub(super) const fn consumer(&self) -> Option<&Consumer> {
        if let Purpose::Consumer(consumer) = &self.purpose { Some(consumer) } else { None }
    }

    pub(super) fn source(&self) -> Source<'_> {
        let FoundQueue { counts_deliveries, has_priorities, .. } = self.queue;
        Source { queue: &self.name, counts_deliveries, has_priorities }
    }

    pub(super) fn terms(&self, role: Role) -> MemberTerms {
        let lease_ms = if self.extends_leases() { LEASE_MAX_MS } else { self.timeout_ms + GRACE_MS };
        MemberTerms { role, lease_ms: lease_ms as u32, is_exempt: true }
    }

    /// Whether its timeout is longer than any lease.
    pub(super) const fn extends_leases(&self) -> bool {
        self.timeout_ms == 0 || self.timeout_ms > LEASE_MAX_MS - GRACE_MS
    }

    /// When a delivery that is written now times out.
    pub(super) fn timeout_at(&self, now: MonotonicTime, delivery: &Delivery) -> MonotonicTime {
        match self.timeout_ms {
            0 => MonotonicTime::MAX,
            timeout_ms if self.extends_leases() => now.after_ms(timeout_ms),
            timeout_ms => now.after_ms(timeout_ms).min(delivery.lease_until),
        }
    }
}

impl Lease {
    pub(super) const fn new(subscription: u16, delivery: &Delivery) -> Self {
        Self { subscription, partition: delivery.partition, seq: delivery.seq, delivery_id: delivery.delivery_id }
    }

    pub(super) const fn settle(self, kind: SettleKind) -> SingleSettle {
        SingleSettle { partition: self.partition, seq: self.seq, delivery_id: self.delivery_id, kind }
    }
}

/// A lease outlasts the consumer timeout, so that an ack that arrives just in time still commits.
const GRACE_MS: u64 = 1000;
