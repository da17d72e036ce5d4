//! Snapshot encoding of a group's changes to single messages. It ends a snapshot of version 2.
//!
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | deferral count | 8 | number of deferrals, which follow by ascending sequence | truncated deferrals |
//! | seq | 8 | an unsettled message | a timer for a settled message (P6) |
//! | phase | 1 | 0 pending, 1 pending and joins its key late, 2 ended; plus 128 if exempt; from apply version 6 on, plus 64 if it has begun in the backlog | reordering in a key (P8) |
//! | time | 8 | pending: the due time, in delay time; ended: cluster time | early delivery or retention (P4) |
//! | withdrawn count | 8 | number of withdrawn messages | truncated messages |
//! | withdrawn | n × 16 | due time and sequence in the partition's schedule, ascending | delivering a canceled message (P6) |
//! | request count | 8 | number of request ids, at most 1,024 | unbounded memory |
//! | requests | n × 8 | ids of the latest changes, oldest first, not 0 | a change applied twice |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{Seq, TopicTime};

use super::{Fields, NUMBER_MAX, SnapshotError, take_due_position};
use crate::jobs::{Deferral, Jobs, Phase, REQUESTS_MAX};
use crate::message_index::DuePosition;

pub(super) fn put(out: &mut BytesMut, jobs: &Jobs) {
    out.put_u64(jobs.deferrals.len() as u64);
    for (seq, deferral) in jobs.deferrals.iter() {
        let (phase, time) = match deferral.phase {
            Phase::Pending { due, joins_late } => (u8::from(joins_late), due),
            Phase::Ended { at } => (2, at),
        };
        out.put_u64(seq.get());
        out.put_u8(phase | (u8::from(deferral.is_exempt) * FLAG_EXEMPT) | (u8::from(deferral.has_begun) * FLAG_BEGUN));
        out.put_u64(time.get());
    }

    out.put_u64(jobs.withdrawn.len() as u64);
    for at in jobs.withdrawn.keys() {
        out.put_u64(at.due.get());
        out.put_u64(at.seq.get());
    }

    out.put_u64(jobs.requests.len() as u64);
    for id in &jobs.requests {
        out.put_u64(*id);
    }
}

/// Adds the decoded rows to those of `jobs`.
pub(super) fn take(fields: &mut Bytes, due_position: DuePosition, mut jobs: Jobs) -> Result<Jobs, SnapshotError> {
    let mut lowest = Seq::FIRST.get();
    for _ in 0..fields.count("deferrals", 17)? {
        let seq = fields.u64_in("deferral", lowest, NUMBER_MAX)?;
        lowest = seq + 1;
        if jobs.deferrals.contains_key(&Seq::new(seq)) {
            return Err(SnapshotError::Field { field: "deferral", found: seq });
        }
        jobs.insert(Seq::new(seq), take_deferral(fields)?);
    }

    let mut previous = due_position;
    for _ in 0..fields.count("withdrawn", 16)? {
        let at = take_due_position(fields)?;
        if at <= previous {
            return Err(SnapshotError::Field { field: "withdrawn", found: at.seq.get() });
        }
        previous = at;
        jobs.withdrawn.insert(at, ());
    }

    jobs.requests.clear();
    for _ in 0..fields.u64_in("requests", 0, REQUESTS_MAX as u64)? {
        jobs.requests.push_back(fields.u64_in("request", 1, u64::MAX)?);
    }
    Ok(jobs)
}

fn take_deferral(fields: &mut Bytes) -> Result<Deferral, SnapshotError> {
    let flags = fields.try_get_u8()?;
    let time = TopicTime::new(fields.try_get_u64()?);

    let phase = match flags & !(FLAG_EXEMPT | FLAG_BEGUN) {
        0 => Phase::Pending { due: time, joins_late: false },
        1 => Phase::Pending { due: time, joins_late: true },
        2 => Phase::Ended { at: time },
        _ => return Err(SnapshotError::Field { field: "phase", found: u64::from(flags) }),
    };
    Ok(Deferral { phase, is_exempt: flags & FLAG_EXEMPT != 0, has_begun: flags & FLAG_BEGUN != 0 })
}

const FLAG_EXEMPT: u8 = 0x80;
const FLAG_BEGUN: u8 = 0x40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferral_that_is_both_changed_and_unchanged_is_refused() {
        let (mut jobs, mut out) = (Jobs::default(), BytesMut::new());
        jobs.insert(
            Seq::new(7),
            Deferral { phase: Phase::Ended { at: TopicTime::new(1) }, is_exempt: false, has_begun: false },
        );
        put(&mut out, &jobs);

        let start = DuePosition { due: TopicTime::ZERO, seq: Seq::ZERO };
        assert_eq!(take(&mut out.freeze(), start, jobs), Err(SnapshotError::Field { field: "deferral", found: 7 }));
    }
}
