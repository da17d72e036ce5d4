//! Snapshot encoding of the packed messages of hot keys.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{KeyHash, Seq, TopicTime};

use super::SnapshotError;
use super::fields::{Fields, put_counted, put_list};
use crate::message_index::MessageMeta;
use crate::ordering::hot_keys::{Packed, Waiting};

/// The messages must ascend by key, and then by sequence.
pub(super) fn put(out: &mut BytesMut, messages: impl Iterator<Item = Waiting>) {
    let mut messages = messages.peekable();
    put_counted(out, |out| {
        let mut keys = 0;
        while let Some(key) = messages.peek().map(|next| next.fact.key_hash) {
            out.put_u64(key.get());
            let of_key = std::iter::from_fn(|| messages.next_if(|next| next.fact.key_hash == key));
            put_list(out, of_key, put_waiting);
            keys += 1;
        }
        keys
    });
}

fn put_waiting(out: &mut BytesMut, Waiting { seq, fact, due, is_replay }: Waiting) {
    let (expires, was_delayed) = (fact.expires_at_ms != 0, due != TopicTime::ZERO);
    out.put_u64(seq.get());
    out.put_u32(fact.size_bytes);
    out.put_u8(u8::from(expires) | u8::from(was_delayed) << 1 | u8::from(is_replay) << 2);
    if expires {
        out.put_u64(fact.expires_at_ms);
    }
    if was_delayed {
        out.put_u64(due.get());
    }
}

/// Adds the decoded messages to `packed`.
pub(super) fn take(
    fields: &mut Bytes,
    range: Range<Seq>,
    last_due: TopicTime,
    packed: &mut Packed,
) -> Result<(), SnapshotError> {
    let mut lowest_key = 0;
    for _ in 0..fields.count("packed keys", 8 + 8 + WAITING_LEAST_BYTES)? {
        let key_hash = fields.u64_in("packed key", lowest_key, u64::MAX)?;
        // No key can follow the highest hash. Saturating admits only that same hash again.
        lowest_key = key_hash.saturating_add(1);
        let count = fields.count("packed", WAITING_LEAST_BYTES)?;
        if count == 0 {
            return Err(SnapshotError::Field { field: "packed", found: 0 });
        }
        let mut lowest = range.start.get();
        for _ in 0..count {
            let seq = fields.u64_in("packed", lowest, range.end.get() - 1)?;
            lowest = seq + 1;
            let waiting = take_waiting(fields, KeyHash::new(key_hash), Seq::new(seq), last_due)?;
            if !packed.insert(waiting) {
                return Err(SnapshotError::Field { field: "packed", found: seq });
            }
        }
    }
    Ok(())
}

fn take_waiting(
    fields: &mut Bytes,
    key_hash: KeyHash,
    seq: Seq,
    last_due: TopicTime,
) -> Result<Waiting, SnapshotError> {
    let size_bytes = fields.try_get_u32()?;
    let flags = fields.try_get_u8()?;
    let is_replay = flags & 4 != 0;
    if flags > 7 || (is_replay && flags & 2 != 0) {
        return Err(SnapshotError::Field { field: "flags", found: u64::from(flags) });
    }
    let expires_at_ms = if flags & 1 == 0 { 0 } else { fields.u64_in("expires_at", 1, u64::MAX)? };
    let due = if flags & 2 == 0 { 0 } else { fields.u64_in("fell_due", 1, last_due.get())? };
    let fact = MessageMeta { key_hash, size_bytes, expires_at_ms };
    Ok(Waiting { seq, fact, due: TopicTime::new(due), is_replay })
}

const WAITING_LEAST_BYTES: usize = 8 + 4 + 1;
