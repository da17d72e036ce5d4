//! Model of deliveries that end without an ack, and of when that dead-letters the message.

use super::profiles::Route;
use super::{Fate, Lease, LedgerRow, Model, Stands};
use mortarmq_delivery::{Death, DropReason};
use mortarmq_shard::{Setting, ledger::LedgerKind};
use mortarmq_types::{Cause, GroupId};

/// Why a delivery ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Expired,
    Lost,
    Nacked {
        delay_ms: u64,
    },
    Rejected,
    GivenBack,
    Postponed,
    /// An earlier message with its key was returned.
    Follower,
    /// Its bytes cannot be read.
    Held,
}

/// A message whose dead letter is still to be created.
#[derive(Clone, Debug)]
pub(super) struct DeadMessage {
    pub(super) group: GroupId,
    pub(super) partition: usize,
    pub(super) seq: u64,
    pub(super) attempts: u32,
    pub(super) reason: Death,
    pub(super) error: String,
    pub(super) delivery: u64,
    /// The dead letter that it was redriven from.
    pub(super) source: Option<u64>,
}

impl Failure {
    fn cause(self) -> Cause {
        match self {
            Self::Expired => Cause::LeaseExpired,
            Self::Lost => Cause::ConsumerLost,
            Self::Nacked { .. } | Self::Rejected => Cause::Nacked,
            Self::GivenBack | Self::Postponed | Self::Follower | Self::Held => Cause::Released,
        }
    }

    fn counts(self) -> bool {
        matches!(self, Self::Expired | Self::Lost | Self::Nacked { .. } | Self::Rejected)
    }
}

impl Model {
    /// Ends a lease and the later leases of the same key (P8).
    pub(super) fn fail(&mut self, id: GroupId, number: usize, seq: u64, failure: Failure, error: &str) {
        let group = &self.groups[&id];
        let messages = &self.topics[&group.topic].partitions[number];
        let key = messages.get(seq).key;
        let behind =
            |other: &u64| *other > seq && group.keeps_order() && key.is_some() && messages.get(*other).key == key;
        // Only leases granted under key ordering end with others of their key.
        let ordered = group.partitions[number].leases().filter(|(_, lease)| lease.ordered).map(|(other, _)| other);
        let followers: Vec<u64> = ordered.filter(behind).collect();
        if !followers.is_empty() && matches!(failure, Failure::Nacked { .. }) {
            self.reach("nack of a key's first with followers leased");
        }
        self.end_one(id, number, seq, failure, error);
        for follower in followers {
            let left_ms = self
                .pair_mut(id, number, follower)
                .lease()
                .expect("found above")
                .deadline
                .saturating_sub(self.lease_time());
            self.end_one(id, number, follower, Failure::Follower, "");
            let (due, is_failure) = (self.time + left_ms, matches!(failure, Failure::Expired | Failure::Nacked { .. }));
            let open = self.pair_mut(id, number, follower).open.as_mut();
            if let Some(open) = open.filter(|open| open.first_received != 0 && is_failure && left_ms > 0) {
                open.stands = Stands::Scheduled { earliest: due, latest: due };
                self.reach("follower that stays hidden");
            }
        }
    }

    /// As [`Self::fail`], but the message is available again at once.
    pub(super) fn fail_without_backoff(&mut self, id: GroupId, number: usize, seq: u64, failure: Failure) {
        self.fail(id, number, seq, failure, "");
        self.retry(id, number, seq);
    }

    /// Makes a message wait for its next delivery, unless it is settled. One that keeps failing goes behind all stored messages.
    pub(super) fn retry(&mut self, id: GroupId, number: usize, seq: u64) {
        let end = self.topic_of(id).partitions[number].last() + 1;
        let requeues = self.defaults().apply_version >= 3;
        let has_limit = self.groups[&id].get(Setting::MaxAttempts) != 0 && self.route(id) != Route::Missing;
        let Some(open) = &mut self.pair_mut(id, number, seq).open else { return };
        open.stands = Stands::Waiting;

        let tries = match open.cause {
            Cause::Released => open.given_back,
            _ if open.first_received != 0 => u64::MAX,
            _ => u64::from(open.attempt) - 1,
        };
        let is_requeued = requeues && tries >= if has_limit { 5 } else { 2 };
        open.behind = if is_requeued { end } else { 0 };
        if is_requeued {
            self.reach("retry that is requeued");
        }
    }

    /// Why a failed delivery dead-letters its message, if it does.
    fn death(&mut self, id: GroupId, attempts: u32, failure: Failure) -> Option<Death> {
        let is_last =
            failure.counts() && (1..=u64::from(attempts)).contains(&self.groups[&id].get(Setting::MaxAttempts));
        match failure {
            Failure::Rejected => Some(Death::Rejected),
            _ if is_last && self.route(id) == Route::Missing => {
                self.reach("last attempt while the dead-letter topic is missing");
                None
            }
            _ => is_last.then(|| Death::Exhausted(failure.cause())),
        }
    }

    fn end_one(&mut self, id: GroupId, number: usize, seq: u64, failure: Failure, error: &str) {
        let death = self.death(id, self_attempt(&self.groups[&id], number, seq), failure);
        let group = &self.groups[&id];
        let backoff =
            |nth: u64| backoff(group.get(Setting::RetryBackoffBaseMs), group.get(Setting::RetryBackoffMaxMs), nth);
        let retry = |attempt: u32| backoff(u64::from(attempt) + 1);
        let waits = [retry(self_attempt(group, number, seq)), backoff(given_back(group, number, seq) + 1)];
        let now = self.time;
        let pair = &group.partitions[number].pairs[&seq];
        let lease = pair.lease().expect("the caller found the lease there");
        let open = pair.open.as_ref().expect("it is leased");
        let attempts = open.attempt;
        if let Some(reason) = death {
            let source = open.source;
            self.end_life(id, number, seq, Fate::Dead);
            let text = if matches!(failure, Failure::Nacked { .. } | Failure::Rejected) { error } else { "" };
            self.deaths.push(DeadMessage {
                group: id,
                partition: number,
                seq,
                attempts,
                reason,
                error: text.to_owned(),
                delivery: lease.delivery,
                source,
            });
            if source.is_some() {
                self.reach("redriven message that dies again");
            }
            self.tell_end(id, number, seq, lease, attempts, LedgerKind::Dead(reason));
            return self.reach("dead letter");
        }
        if self.goes_with_its_lease(id, number, seq) {
            return self.end_trimmed(id, number, seq, lease, LedgerKind::LeaseEnded(failure.cause()));
        }
        let is_exempt = self.terms(id, lease.member).is_exempt;
        let pair = self.pair_mut(id, number, seq);
        let open = pair.open.as_mut().expect("it is leased");
        open.cause = failure.cause();
        open.previous = lease.delivery;
        open.due = 0;
        if failure.counts() {
            open.attempt += 1;
            open.given_back = 0;
            open.alone = open.attempt >= ALONE_FROM
                && open.first_received == 0
                && matches!(failure, Failure::Expired | Failure::Lost);
        } else if failure == Failure::GivenBack || (failure == Failure::Postponed && open.given_back < 5) {
            open.given_back += 1;
        }
        open.alone &= !is_exempt;
        let wait = match failure {
            Failure::Nacked { delay_ms } if delay_ms != 0 => Some((delay_ms, delay_ms)),
            Failure::Expired | Failure::Lost | Failure::Nacked { .. } => waits[0],
            Failure::GivenBack if open.given_back >= 2 => waits[1],
            Failure::Postponed | Failure::GivenBack | Failure::Follower | Failure::Held | Failure::Rejected => None,
        };
        open.stands = match wait {
            _ if failure == Failure::Held => Stands::Held,
            Some((least, most)) => Stands::Scheduled { earliest: now + least, latest: now + most },
            None => Stands::Waiting,
        };
        if open.stands == Stands::Waiting && !is_exempt {
            self.retry(id, number, seq);
        }
        self.tell_end(id, number, seq, lease, attempts, LedgerKind::LeaseEnded(failure.cause()));
    }

    /// Drops a trimmed message when its lease ends.
    fn end_trimmed(&mut self, id: GroupId, number: usize, seq: u64, lease: Lease, ended: LedgerKind) {
        let attempt = self_attempt(&self.groups[&id], number, seq);
        self.end_life(id, number, seq, Fate::Dropped(DropReason::Retention));
        self.tell_end(id, number, seq, lease, attempt, ended);
        let kind = LedgerKind::Dropped(DropReason::Retention);
        self.told.push(LedgerRow { previous: lease.delivery, ..LedgerRow::new(id, number, kind, seq, 0) });
        self.reach("trimmed message that goes when its lease ends");
    }

    /// Expects a ledger event for the end of a delivery.
    pub(super) fn tell_end(
        &mut self,
        id: GroupId,
        number: usize,
        seq: u64,
        lease: Lease,
        attempt: u32,
        kind: LedgerKind,
    ) {
        let (delivery, member) = (lease.delivery, lease.member);
        self.told.push(LedgerRow { attempt, member, ..LedgerRow::new(id, number, kind, seq, delivery) });
    }
}

/// From this attempt on, a message is isolated if its last lease ended without a settle.
const ALONE_FROM: u32 = 3;

fn self_attempt(group: &super::Group, number: usize, seq: u64) -> u32 {
    group.partitions[number].open(seq).map_or(0, |open| open.attempt)
}

fn given_back(group: &super::Group, number: usize, seq: u64) -> u64 {
    group.partitions[number].open(seq).map_or(0, |open| open.given_back)
}

/// The shortest and the longest wait before attempt `nth`: half to all of min(max, base · 2^(nth − 2)); none if that is 0.
fn backoff(base: u64, max: u64, nth: u64) -> Option<(u64, u64)> {
    let doublings = u32::try_from(nth.saturating_sub(2)).unwrap_or(u32::MAX);
    let full = base.saturating_mul(2_u64.saturating_pow(doublings)).min(max);
    (full > 0).then(|| (full / 2, (full - 1).max(full / 2)))
}
