//! Snapshot encoding of sources: the dead letters that hold the payloads of redriven messages.

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::Seq;

use super::{Fields, NUMBER_MAX, SnapshotError};
use crate::collections::chunked::ChunkedMap;
use crate::entries::Entries;

pub(super) fn put(out: &mut BytesMut, sources: &ChunkedMap<Seq, Seq>) {
    out.put_u64(sources.len() as u64);
    for (seq, source) in sources.iter() {
        out.put_u64(seq.get());
        out.put_u64(source.get());
    }
}

pub(super) fn take(fields: &mut Bytes, entries: &Entries) -> Result<ChunkedMap<Seq, Seq>, SnapshotError> {
    let count = fields.count("sources", 16)?;
    let mut sources = Vec::with_capacity(count);
    let mut lowest = Seq::FIRST.get();
    for _ in 0..count {
        let seq = fields.u64_in("redriven sequence", lowest, NUMBER_MAX)?;
        lowest = seq + 1;
        let seq = Seq::new(seq);
        if !entries.contains(seq) {
            return Err(SnapshotError::Field { field: "redriven sequence", found: seq.get() });
        }
        sources.push((seq, Seq::new(fields.u64_in("source", Seq::FIRST.get(), NUMBER_MAX)?)));
    }
    Ok(sources.into_iter().collect())
}
