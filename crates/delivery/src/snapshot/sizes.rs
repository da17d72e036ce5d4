//! The sizes that a group with a byte limit has recorded, and the bytes that they omit.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::Seq;

use super::fields::{Fields, put_list};
use super::{NUMBER_MAX, SnapshotError};
use crate::eviction::sizes::BacklogSizes;
use crate::eviction::uncounted::Uncounted;
use crate::path_partition::PathPartition;

/// `passed` is given if the omissions follow.
pub(super) fn put(out: &mut BytesMut, sizes: &BacklogSizes, passed: Option<&Uncounted>) {
    put_list(out, sizes.slots(), BytesMut::put_u32);
    let Some(passed) = passed else { return };

    out.put_u64(sizes.unknown);
    put_list(out, sizes.uncounted.iter().copied(), BytesMut::put_u32);
    put_list(out, passed.iter(), |out, (seq, bytes)| {
        out.put_u64(seq.get());
        out.put_u32(bytes);
    });
}

pub(super) fn take(fields: &mut Bytes, has_omissions: bool, path: &mut PathPartition) -> Result<(), SnapshotError> {
    let sizes = path.backlog_sizes.insert(Box::default());
    for _ in 0..fields.count("sizes", 4)? {
        sizes.push(fields.try_get_u32()?);
    }
    if !has_omissions {
        return Ok(());
    }

    sizes.unknown = fields.u64_in("unknown sizes", 0, NUMBER_MAX)?;
    let most = sizes.slots().len() as u64;
    for _ in 0..fields.u64_in("uncounted sizes", 0, most)? {
        sizes.uncounted.push_back(fields.try_get_u32()?);
    }

    let mut passed = Vec::new();
    for _ in 0..fields.count("uncounted messages", 12)? {
        passed.push((Seq::new(fields.try_get_u64()?), fields.try_get_u32()?));
    }
    path.restore_uncounted(passed).map_err(|seq| SnapshotError::Field { field: "uncounted", found: seq.get() })
}
