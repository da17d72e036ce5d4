//! The retention state that version 3 appends to other sections.
//!
//! # Partition
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | abandoned_below | 8 | delayed messages below it were dropped with the last group | a partition that is held for nobody |
//! | has_dead_letters | 1 | 1 if a dead letter was ever stored | a dead letter dropped by a default (P4) |
//! | TTL run | 8 | the sequence from which all messages have a TTL; 0 = none | expired messages kept forever |
//! | longest TTL | 8 | only with a run: ms | a message dropped before its TTL (P4) |
//! | due time count | 8 | number of due times | |
//! | due times | n × 16 | cluster time in ms (8), sequence (8); both ascending | a delayed message dropped too early (P4) |
//! | finished_below | 8 | from version 4 on: what a deleted working group had settled | a finished job forwarded as expired (P6) |
//! | evicted_from | 8 | from version 4 on: the sequence from which only evicted dead letters stay; 0 = none | a rejected message dropped by a default (P4) |
//! | returned count | 8 | from version 4 on: number of ranges | |
//! | returned | n × 16 | start (8) and end (8) of messages from another queue; ascending | a new value superseded by an old one |
//! | history_from | 8 | from version 5 on: the first message whose history is retained | an outcome that is lost early |
//! | end times | 8 + n × 16 | from version 5 on: when messages have ended, as the due times | the same |
//! | deleted groups | 8 + n × 16 | from version 5 on: their number, then each name's hash (8) and end (8) | a finished job that runs again (P6) |
//! | expiry order | 8 + n × 16, 8 | from version 5 on: the early expiries, as the due times; then the newest expiry | expired messages that fill a queue |
//! | late ends | 8 + n × 24 | from version 6 on: their number, then each cluster time (8), start (8) and end (8) | an outcome that is lost early, or served late |
//!
//! # Group
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | is_unread | 1 | 1 if it has never had a consumer | unfinished work dropped by a default (P4) |
//! | is_spared | 1 | 1 if only unfinished work keeps it from expiring | replicas that expire it at different times |

use bytes::{BufMut, BytesMut};
use mortarmq_types::{KeyHash, Seq, TopicTime};

use super::SnapshotError;
use super::section::Body;
use crate::retention::Kept;
use crate::retention::ages::{AGE_STARTS_MAX, AgeStarts};
use crate::retention::late_ends::{LATE_ENDS_MAX, LateEnds};
use crate::retention::unfinished::TtlRun;
use crate::state::Group;
use crate::state::expiry::{EARLY_EXPIRIES_MAX, ExpiryOrder};
use crate::state::queues::deleted::{DELETED_GROUPS_MAX, DeletedGroup};
use crate::state::returned::RANGES_MAX;

pub(super) fn put_partition(out: &mut BytesMut, kept: &Kept) {
    out.put_u64(kept.abandoned_below.get());
    out.put_u8(kept.has_dead_letters.into());

    out.put_u64(kept.ttl_run.map_or(0, |run| run.first_seq.get()));
    if let Some(run) = kept.ttl_run {
        out.put_u64(run.longest_ms);
    }

    put_times(out, &kept.due_times.0);
}

pub(super) fn take_partition(
    body: &mut Body,
    kept: &mut Kept,
    last_seq: Seq,
    now: TopicTime,
) -> Result<(), SnapshotError> {
    kept.abandoned_below = Seq::new(body.u64_in("abandoned_below", 0, last_seq.next().get())?);
    kept.has_dead_letters = take_flag(body, "has_dead_letters")?;

    let first_seq = Seq::new(body.u64_in("TTL run", 0, last_seq.get())?);
    if first_seq != Seq::ZERO {
        kept.ttl_run = Some(TtlRun { first_seq, longest_ms: body.u64()? });
    }

    kept.due_times = AgeStarts(take_times(body, AGE_STARTS_MAX, last_seq, now)?);
    Ok(())
}

pub(super) fn put_partition_v4(out: &mut BytesMut, kept: &Kept) {
    out.put_u64(kept.finished_below.get());
    out.put_u64(kept.evicted_from.get());

    out.put_u64(kept.returned.0.len() as u64);
    for range in &kept.returned.0 {
        out.put_u64(range.start.get());
        out.put_u64(range.end.get());
    }
}

pub(super) fn take_partition_v4(body: &mut Body, kept: &mut Kept, last_seq: Seq) -> Result<(), SnapshotError> {
    kept.finished_below = Seq::new(body.u64_in("finished_below", 0, last_seq.next().get())?);
    kept.evicted_from = Seq::new(body.u64_in("evicted_from", 0, last_seq.next().get())?);

    let mut end = 0;
    for _ in 0..body.u64_in("returned ranges", 0, RANGES_MAX as u64)? {
        let start = body.u64_in("returned start", end + 1, last_seq.get())?;
        end = body.u64_in("returned end", start + 1, last_seq.next().get())?;
        kept.returned.0.push(Seq::new(start)..Seq::new(end));
    }
    Ok(())
}

pub(super) fn put_partition_v5(out: &mut BytesMut, kept: &Kept) {
    out.put_u64(kept.history_from.get());
    put_times(out, &kept.end_times.0);

    out.put_u64(kept.deleted_groups.len() as u64);
    for deleted in &kept.deleted_groups {
        out.put_u64(deleted.name.get());
        out.put_u64(deleted.end.get());
    }
}

pub(super) fn take_partition_v5(
    body: &mut Body,
    kept: &mut Kept,
    last_seq: Seq,
    now: TopicTime,
) -> Result<(), SnapshotError> {
    kept.history_from = Seq::new(body.u64_in("history_from", 1, kept.first_seq.get())?);
    kept.end_times = AgeStarts(take_times(body, AGE_STARTS_MAX, last_seq, now)?);

    for _ in 0..body.u64_in("deleted groups", 0, DELETED_GROUPS_MAX as u64)? {
        let name = KeyHash::new(body.u64()?);
        let end = Seq::new(body.u64_in("deleted end", kept.first_seq.next().get(), last_seq.next().get())?);
        kept.deleted_groups.push(DeletedGroup { name, end });
    }
    Ok(())
}

pub(super) fn put_late_ends(out: &mut BytesMut, ends: &LateEnds) {
    out.put_u64(ends.0.len() as u64);
    for (seqs, time) in &ends.0 {
        out.put_u64(time.get());
        out.put_u64(seqs.start.get());
        out.put_u64(seqs.end.get());
    }
}

pub(super) fn take_late_ends(body: &mut Body, last_seq: Seq, now: TopicTime) -> Result<LateEnds, SnapshotError> {
    let (mut ends, mut time) = (LateEnds::default(), 0);
    for _ in 0..body.u64_in("late ends", 0, LATE_ENDS_MAX as u64)? {
        time = body.u64_in("late time", time, now.get())?;
        let start = body.u64_in("late start", 1, last_seq.get())?;
        let end = body.u64_in("late end", start + 1, last_seq.next().get())?;
        ends.0.push_back((Seq::new(start)..Seq::new(end), TopicTime::new(time)));
    }
    Ok(ends)
}

fn put_times(out: &mut BytesMut, times: &[(Seq, TopicTime)]) {
    out.put_u64(times.len() as u64);
    for (seq, time) in times {
        out.put_u64(time.get());
        out.put_u64(seq.get());
    }
}

/// Reads a list that ascends in sequence and in time.
fn take_times(
    body: &mut Body,
    count_max: usize,
    last_seq: Seq,
    latest: TopicTime,
) -> Result<Vec<(Seq, TopicTime)>, SnapshotError> {
    let mut times = Vec::new();
    let (mut seq, mut time) = (Seq::ZERO, TopicTime::ZERO);
    for _ in 0..body.u64_in("listed times", 0, count_max as u64)? {
        time = TopicTime::new(body.u64_in("listed time", time.get(), latest.get())?);
        seq = Seq::new(body.u64_in("listed seq", seq.next().get(), last_seq.get())?);
        times.push((seq, time));
    }
    Ok(times)
}

pub(super) fn put_group(out: &mut BytesMut, group: &Group) {
    out.put_u8(group.is_unread.into());
    out.put_u8(group.is_spared.into());
}

pub(super) fn take_group(body: &mut Body, group: &mut Group) -> Result<(), SnapshotError> {
    group.is_unread = take_flag(body, "is_unread")?;
    group.is_spared = take_flag(body, "is_spared")?;
    Ok(())
}

pub(super) fn put_expiry_order(out: &mut BytesMut, order: &ExpiryOrder) {
    put_times(out, &order.early);
    out.put_u64(order.last_ms);
}

pub(super) fn take_expiry_order(body: &mut Body, last_seq: Seq) -> Result<ExpiryOrder, SnapshotError> {
    let early = take_times(body, EARLY_EXPIRIES_MAX, last_seq, TopicTime::new(u64::MAX))?;
    Ok(ExpiryOrder { early, last_ms: body.u64()? })
}

pub(super) fn take_flag(body: &mut Body, field: &'static str) -> Result<bool, SnapshotError> {
    match body.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        found => Err(body.wrong(field, found.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_keeps_its_encoding() {
        let ttl_run = Some(TtlRun { first_seq: Seq::new(3), longest_ms: 4 });
        let mut kept = Kept { abandoned_below: Seq::new(2), has_dead_letters: true, ttl_run, ..Kept::default() };
        kept.due_times.0.push((Seq::new(6), TopicTime::new(5)));

        let mut bytes = BytesMut::new();
        put_partition(&mut bytes, &kept);

        let golden = "0000000000000002 01 0000000000000003 0000000000000004 \
                      0000000000000001 0000000000000005 0000000000000006";
        assert_eq!(format!("{bytes:x}"), golden.replace(' ', ""));
    }

    #[test]
    fn version_5_keeps_its_encoding() {
        let mut kept = Kept { history_from: Seq::new(2), ..Kept::default() };
        kept.end_times.0.push((Seq::new(4), TopicTime::new(3)));
        kept.deleted_groups.push(DeletedGroup { name: KeyHash::new(5), end: Seq::new(6) });

        let mut bytes = BytesMut::new();
        put_partition_v5(&mut bytes, &kept);

        assert_eq!(bytes, [2, 1, 3, 4, 1, 5, 6].map(u64::to_be_bytes).concat());
    }
}
