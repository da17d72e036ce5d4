//! Snapshot encoding of admin operation state: the messages that the position skips, and a purge or seek in progress.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use imbl::OrdSet;
use mortarmq_types::Seq;

use super::{Fields, NUMBER_MAX, SnapshotError};
use crate::admin::reposition::{Reposition, RepositionKind};

pub(super) fn put(out: &mut BytesMut, marks: &OrdSet<Seq>, reposition: Option<Reposition>) {
    out.put_u64(marks.len() as u64);
    for seq in marks {
        out.put_u64(seq.get());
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

pub(super) fn take_marks(fields: &mut Bytes, position: Seq) -> Result<Vec<Seq>, SnapshotError> {
    let count = fields.count("marks", 8)?;
    let mut marks = Vec::with_capacity(count);
    let mut lowest = position.get();
    for _ in 0..count {
        let seq = fields.u64_in("mark", lowest, NUMBER_MAX)?;
        lowest = seq + 1;
        marks.push(Seq::new(seq));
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
