//! Snapshot encoding of entries: unsettled messages that were offered.

use std::num::NonZeroU32;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{
    Attempt, Cause, CommitIndex, DeliveryId, Epoch, KeyHash, LeaseTime, MemberId, Position, Seq, TopicTime,
};

use super::{Fields, NUMBER_MAX, SnapshotError};
use crate::{
    entry::{Entry, Lease, LeaseMode, Requeued, State},
    rules::Grant,
    tenure::{Granted, Tenures},
};

pub(super) fn put(out: &mut BytesMut, seq: Seq, entry: &Entry, tenures: &Tenures) {
    out.put_u64(seq.get());
    out.put_u64(entry.key_hash.get());
    out.put_u32(entry.size_bytes);
    out.put_u64(entry.expires_at_ms);
    out.put_u64(entry.fell_due().get());
    out.put_u32(entry.attempt.get());
    out.put_u8(entry.cause.number());
    out.put_u64(entry.previous.get());
    out.put_u16(entry.given_back);
    out.put_u8(flags(entry));
    if entry.first_received != 0 {
        out.put_u32(entry.first_received);
    }
    match &entry.state {
        State::Waiting { requeued: None, .. } => out.put_u8(0),
        State::Waiting { requeued: Some(requeued), .. } => {
            out.put_u8(4);
            out.put_u32(requeued.distance.get());
            out.put_u32(requeued.acks);
        }
        State::Held => out.put_u8(3),
        State::Deferred { later_key } => {
            out.put_u8(5);
            out.put_u64(later_key.get());
        }
        State::Scheduled { due } => {
            out.put_u8(1);
            out.put_u64(due.get());
        }
        State::Leased(lease) => {
            out.put_u8(2);
            out.put_u64(lease.delivery_id.get());
            let Granted { member, grant, granted_at, is_exempt } = tenures.of(lease);
            out.put_u64(member.get());
            out.put_u8(
                match grant {
                    Grant::Push => 0,
                    Grant::Pull => 1,
                } | if is_exempt { FLAG_EXEMPT } else { 0 },
            );
            out.put_u64(lease.deadline.get());
            let mode = match lease.mode {
                LeaseMode::Plain => 0,
                LeaseMode::Repeatable => FLAG_REPEATABLE,
                LeaseMode::Canceled => FLAG_CANCELED,
                LeaseMode::CanceledAfterRun => FLAG_CANCELED_AFTER_RUN,
            };
            out.put_u8(u8::from(lease.ordered) | mode);
            out.put_u64(granted_at.epoch.get());
            out.put_u64(granted_at.commit_index.get());
        }
    }
}

pub(super) fn take(
    fields: &mut Bytes,
    range: Range<Seq>,
    last_due: TopicTime,
) -> Result<(Vec<(Seq, Entry)>, Tenures), SnapshotError> {
    let count = fields.count("entries", ENTRY_LEAST_BYTES)?;
    let mut entries = Vec::with_capacity(count);
    let mut tenures = Tenures::default();
    let mut lowest = range.start.get();
    for _ in 0..count {
        let seq = fields.u64_in("seq", lowest, range.end.get() - 1)?;
        lowest = seq + 1;
        entries.push((Seq::new(seq), take_entry(fields, last_due, &mut tenures)?));
    }
    Ok((entries, tenures))
}

fn take_entry(fields: &mut Bytes, last_due: TopicTime, tenures: &mut Tenures) -> Result<Entry, SnapshotError> {
    let key_hash = KeyHash::new(fields.try_get_u64()?);
    let size_bytes = fields.try_get_u32()?;
    let expires_at_ms = fields.try_get_u64()?;
    let due = TopicTime::new(fields.u64_in("fell_due", 0, last_due.get())?);
    let attempt = Attempt::new(fields.try_get_u32()?);
    let number = fields.try_get_u8()?;
    let cause = Cause::from_number(number).ok_or(SnapshotError::Field { field: "cause", found: u64::from(number) })?;
    // A counted cause implies a used attempt, unless a step has reset them. A message that was never delivered is on attempt 1.
    let least = if cause.counts() && expires_at_ms != Entry::BEGUN { Attempt::new(2) } else { Attempt::FIRST };
    if attempt < least || (previous_is_none(cause) && attempt != Attempt::FIRST) {
        return Err(SnapshotError::Field { field: "attempt", found: u64::from(attempt.get()) });
    }
    let previous = DeliveryId::new(fields.u64_in("previous", 0, NUMBER_MAX)?);
    if (previous == DeliveryId::ZERO) != previous_is_none(cause) {
        return Err(SnapshotError::Field { field: "previous", found: previous.get() });
    }
    if due != TopicTime::ZERO && previous != DeliveryId::ZERO {
        return Err(SnapshotError::Field { field: "fell_due", found: due.get() });
    }
    let given_back = fields.try_get_u16()?;
    if given_back > 0 && cause != Cause::Released {
        return Err(SnapshotError::Field { field: "given_back", found: u64::from(given_back) });
    }
    let (alone, first_received) = take_flags(fields, attempt, cause)?;
    let state = match fields.try_get_u8()? {
        0 => State::Waiting { fell_due: due, requeued: None },
        1 => State::Scheduled { due: TopicTime::new(fields.try_get_u64()?) },
        2 => State::Leased(take_lease(fields, previous, tenures)?),
        // Only a delivery can find a message unreadable.
        3 if previous != DeliveryId::ZERO => State::Held,
        4 if previous != DeliveryId::ZERO => State::Waiting { fell_due: due, requeued: Some(take_requeued(fields)?) },
        5 => {
            let may_join_late = previous == DeliveryId::ZERO && !key_hash.is_some();
            let most = if may_join_late { u64::MAX } else { 0 };
            State::Deferred { later_key: KeyHash::new(fields.u64_in("later_key", 0, most)?) }
        }
        found => return Err(SnapshotError::Field { field: "state", found: u64::from(found) }),
    };
    if due != TopicTime::ZERO && !matches!(state, State::Waiting { .. }) {
        return Err(SnapshotError::Field { field: "fell_due", found: due.get() });
    }
    Ok(Entry {
        key_hash,
        size_bytes,
        expires_at_ms,
        attempt,
        cause,
        previous,
        given_back,
        alone,
        first_received,
        state,
    })
}

fn flags(entry: &Entry) -> u8 {
    if entry.first_received != 0 {
        return u8::from(entry.alone) | FLAG_RECEIVED;
    }

    let is_exempt = !entry.alone && calls_for_isolation(entry.attempt, entry.cause);
    if is_exempt { FLAG_WAS_EXEMPT } else { u8::from(entry.alone) }
}

fn calls_for_isolation(attempt: Attempt, cause: Cause) -> bool {
    Entry::may_be_alone(attempt) && matches!(cause, Cause::LeaseExpired | Cause::ConsumerLost)
}

/// Reads the isolation flag and the time of the first receive. The cause and attempt determine the flag, except after a release, a
/// visibility timeout or an exempt lease.
fn take_flags(fields: &mut Bytes, attempt: Attempt, cause: Cause) -> Result<(bool, u32), SnapshotError> {
    let must_be_alone = calls_for_isolation(attempt, cause);
    let may_be_alone = must_be_alone || (cause == Cause::Released && Entry::may_be_alone(attempt));

    let flags = fields.try_get_u8()?;
    let is_received = flags & FLAG_RECEIVED != 0;
    let alone = match flags & !FLAG_RECEIVED {
        0 if !must_be_alone || is_received => false,
        1 if may_be_alone => true,
        FLAG_WAS_EXEMPT if must_be_alone && !is_received => false,
        _ => return Err(SnapshotError::Field { field: "alone", found: u64::from(flags) }),
    };
    match if is_received { fields.try_get_u32()? } else { 0 } {
        0 if is_received => Err(SnapshotError::Field { field: "first_received", found: 0 }),
        first_received => Ok((alone, first_received)),
    }
}

/// Whether a delivery with this cause has no predecessor: it is the first, or the first since a replay.
const fn previous_is_none(cause: Cause) -> bool {
    matches!(cause, Cause::First | Cause::Replayed)
}

fn take_requeued(fields: &mut Bytes) -> Result<Requeued, SnapshotError> {
    let distance =
        NonZeroU32::new(fields.try_get_u32()?).ok_or(SnapshotError::Field { field: "distance", found: 0 })?;
    Ok(Requeued { distance, acks: fields.try_get_u32()? })
}

fn take_lease(fields: &mut Bytes, previous: DeliveryId, tenures: &mut Tenures) -> Result<Lease, SnapshotError> {
    let delivery_id = DeliveryId::new(fields.u64_in("delivery_id", previous.get() + 1, NUMBER_MAX)?);
    let member = MemberId::new(fields.try_get_u64()?);
    let grant_byte = fields.try_get_u8()?;
    let is_exempt = grant_byte & FLAG_EXEMPT != 0;
    let grant = match grant_byte & !FLAG_EXEMPT {
        0 => Grant::Push,
        1 => Grant::Pull,
        found => return Err(SnapshotError::Field { field: "grant", found: u64::from(found) }),
    };
    let deadline = LeaseTime::new(fields.try_get_u64()?);
    let flags = fields.try_get_u8()?;
    let mode = match flags & !1 {
        0 => LeaseMode::Plain,
        FLAG_REPEATABLE => LeaseMode::Repeatable,
        FLAG_CANCELED => LeaseMode::Canceled,
        FLAG_CANCELED_AFTER_RUN => LeaseMode::CanceledAfterRun,
        _ => return Err(SnapshotError::Field { field: "ordered", found: u64::from(flags) }),
    };
    let granted_at =
        Position { epoch: Epoch::new(fields.try_get_u64()?), commit_index: CommitIndex::new(fields.try_get_u64()?) };
    if tenures.is_full() {
        return Err(SnapshotError::Field { field: "member", found: member.get() });
    }
    let (tenure, commit_low) = tenures.begin(Granted { member, grant, granted_at, is_exempt });
    Ok(Lease { delivery_id, deadline, ordered: flags & 1 != 0, mode, tenure, commit_low })
}

const ENTRY_LEAST_BYTES: usize = 8 + 8 + 4 + 8 + 8 + 4 + 1 + 8 + 2 + 1 + 1;

// These flags occur only from apply version 2 on, in a shard snapshot whose version an older build rejects.
const FLAG_RECEIVED: u8 = 0x80;
const FLAG_REPEATABLE: u8 = 0x80;
// These likewise need apply version 3.
const FLAG_EXEMPT: u8 = 0x80;
const FLAG_WAS_EXEMPT: u8 = 0x40;
// This needs apply version 5.
const FLAG_CANCELED: u8 = 0x40;
// This needs apply version 6.
const FLAG_CANCELED_AFTER_RUN: u8 = 0x20;
