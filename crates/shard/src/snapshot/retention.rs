//! The retention state that version 3 appends to other sections.
//!
//! # Partition
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | abandoned_below | 8 | delayed messages below it were dropped with the last group | a partition that is held for nobody |
//! | due time count | 8 | number of due times | |
//! | due times | n × 16 | cluster time in ms (8), sequence (8); both ascending | a delayed message dropped too early (P4) |

use bytes::{BufMut, BytesMut};
use mortarmq_delivery::DuePosition;
use mortarmq_types::{ClusterTime, Seq};

use super::SnapshotError;
use super::head::Head;
use super::section::Body;
use crate::retention::Kept;
use crate::retention::delays::DUE_TIMES_MAX;

pub(super) fn put_partition(out: &mut BytesMut, kept: &Kept) {
    out.put_u64(kept.abandoned_below.get());

    out.put_u64(kept.due_times.0.len() as u64);
    for entry in &kept.due_times.0 {
        out.put_u64(entry.due.get());
        out.put_u64(entry.seq.get());
    }
}

pub(super) fn take_partition(
    body: &mut Body,
    kept: &mut Kept,
    last_seq: Seq,
    head: &Head,
) -> Result<(), SnapshotError> {
    kept.abandoned_below = Seq::new(body.u64_in("abandoned_below", 0, last_seq.next().get())?);

    let mut entry = DuePosition::default();
    for _ in 0..body.u64_in("due times", 0, DUE_TIMES_MAX as u64)? {
        entry.due = ClusterTime::new(body.u64_in("due time", entry.due.get(), head.time.get())?);
        entry.seq = Seq::new(body.u64_in("due seq", entry.seq.next().get(), last_seq.get())?);
        kept.due_times.0.push(entry);
    }
    Ok(())
}
