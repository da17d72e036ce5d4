//! Snapshot encoding of admin operation state: the messages that the position skips, and a purge or seek in progress.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::Seq;

use super::{Fields, NUMBER_MAX, SnapshotError};
use crate::admin::reposition::{Reposition, RepositionKind};
use crate::collections::marks::Marks;

pub(super) fn put(out: &mut BytesMut, marks: &Marks, reposition: Option<Reposition>) {
    if marks.is_compact() {
        out.put_u64(RANGES_FLAG | marks.ranges().len() as u64);
        for range in marks.ranges() {
            out.put_u64(range.start.get());
            out.put_u64(range.end.get());
        }
    } else {
        out.put_u64(marks.len());
        marks.iter().for_each(|seq| out.put_u64(seq.get()));
    }

    out.put_u8(match reposition.map(|reposition| reposition.kind) {
        None => 0,
        Some(RepositionKind::Purge) => 1,
        Some(RepositionKind::Forwards) => 2,
        Some(RepositionKind::Backwards) => 3,
    });
    if let Some(reposition) = reposition {
        out.put_u64(reposition.to.get());
        out.put_u64(reposition.from.get());
    }
}

pub(super) fn take_marks(fields: &mut Bytes, position: Seq) -> Result<Marks, SnapshotError> {
    let found = fields.try_get_u64()?;
    let is_compact = found > RANGES_FLAG;
    let count = if is_compact { found - RANGES_FLAG } else { found };
    if count > fields.remaining() as u64 / 8 {
        return Err(SnapshotError::Field { field: "marks", found });
    }

    let mut marks = Marks::default();
    let mut lowest = position.get();
    for _ in 0..count {
        let start = fields.u64_in("mark", lowest, NUMBER_MAX)?;
        let end = if is_compact { fields.u64_in("mark", start + 1, NUMBER_MAX)? } else { start + 1 };
        marks.insert_range(Seq::new(start)..Seq::new(end));
        // Ranges that touch would have been stored as one.
        lowest = end + u64::from(is_compact);
    }
    if is_compact {
        marks.make_compact();
    }
    Ok(marks)
}

pub(super) fn take_reposition(fields: &mut Bytes, position: Seq) -> Result<Option<Reposition>, SnapshotError> {
    let kind = match fields.try_get_u8()? {
        0 => return Ok(None),
        1 => RepositionKind::Purge,
        2 => RepositionKind::Forwards,
        3 => RepositionKind::Backwards,
        found => return Err(SnapshotError::Field { field: "reposition", found: u64::from(found) }),
    };
    let most = if kind == RepositionKind::Backwards { position.get() - 1 } else { NUMBER_MAX };
    let to = Seq::new(fields.u64_in("to", Seq::FIRST.get(), most)?);
    let from = Seq::new(fields.u64_in("from", Seq::FIRST.get(), to.get())?);
    Ok(Some(Reposition { kind, to, from }))
}

/// Set in the count of marks if ranges follow.
const RANGES_FLAG: u64 = 1 << 63;
