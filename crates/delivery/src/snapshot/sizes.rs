//! The sizes that a group with a byte limit has recorded, and the bytes that they omit.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::Seq;

use super::fields::{Fields, put_list};
use super::{GroupPartitionSnapshot, NUMBER_MAX, SnapshotError};
use crate::eviction::sizes::BacklogSizes;
use crate::eviction::uncounted::Uncounted;
use crate::group_partition::GroupPartition;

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

/// Gives `group` the unchanged sizes, followed by the decoded ones.
pub(super) fn take(
    fields: &mut Bytes,
    has_omissions: bool,
    unchanged: BacklogSizes,
    group: &mut GroupPartition,
) -> Result<(), SnapshotError> {
    let sizes = group.backlog_sizes.insert(Box::new(unchanged));
    for _ in 0..fields.count("sizes", 4)? {
        sizes.push(fields.try_get_u32()?);
    }
    if !has_omissions {
        return Ok(());
    }

    sizes.unknown = fields.u64_in("unknown sizes", 0, NUMBER_MAX)?;
    let most = (sizes.slots().len() - sizes.uncounted.len()) as u64;
    for _ in 0..fields.u64_in("uncounted sizes", 0, most)? {
        sizes.uncounted.push_back(fields.try_get_u32()?);
    }

    let mut passed = Vec::new();
    for _ in 0..fields.count("uncounted messages", 12)? {
        passed.push((Seq::new(fields.try_get_u64()?), fields.try_get_u32()?));
    }
    group.restore_uncounted(passed).map_err(|seq| SnapshotError::Field { field: "uncounted", found: seq.get() })
}

/// Leaves only the sizes that follow those of an earlier snapshot, and appends what has become of those.
pub(super) fn reduce(snapshot: &mut GroupPartitionSnapshot, earlier: &GroupPartitionSnapshot, out: &mut BytesMut) {
    let [all, old] = [&*snapshot, earlier].map(|it| it.backlog_sizes.clone().unwrap_or_default());
    let kept = overlap(&old, earlier.position, &all, snapshot.position).unwrap_or(0);

    out.put_u64(kept as u64);
    let pairs = (0..).zip(newest(old.slots(), kept).zip(all.slots()));
    put_list(out, pairs.filter(|(_, (before, after))| before != after), |out, (index, (_, slot))| {
        out.put_u64(index);
        out.put_u32(slot);
    });

    if let Some(sizes) = snapshot.backlog_sizes.as_deref_mut() {
        let added = all.slots().len() - kept;
        *sizes = BacklogSizes::default();
        newest(all.slots(), added).for_each(|slot| sizes.push(slot));
        sizes.uncounted = newest(all.uncounted.iter().copied(), added).collect();
        sizes.unknown = all.unknown;
    }
}

/// Reads what [`reduce`] has appended, and applies it to the earlier sizes.
pub(super) fn take_changes(fields: &mut Bytes, sizes: &mut BacklogSizes) -> Result<(), SnapshotError> {
    let count = sizes.slots().len() as u64;
    sizes.pop(sizes.unknown + count - fields.u64_in("kept sizes", 0, count)?);

    for _ in 0..fields.count("changed sizes", 12)? {
        let index = fields.get_u64();
        if !sizes.set(index as usize, fields.get_u32()) {
            return Err(SnapshotError::Field { field: "changed size", found: index });
        }
    }
    Ok(())
}

/// The number of the newest `old` sizes with which the `new` ones begin; `None` if they do not continue them.
fn overlap(old: &BacklogSizes, old_position: Seq, new: &BacklogSizes, new_position: Seq) -> Option<usize> {
    let gone = new_position.plus(new.unknown).get().checked_sub(old_position.plus(old.unknown).get())?;
    let kept = old.slots().len().checked_sub(usize::try_from(gone).ok()?)?;
    let added = new.slots().len().checked_sub(kept)?;

    let uncounted = new.uncounted.iter().take(new.uncounted.len().saturating_sub(added));
    newest(old.uncounted.iter(), kept).eq(uncounted).then_some(kept)
}

fn newest<T>(items: impl ExactSizeIterator<Item = T>, count: usize) -> impl Iterator<Item = T> {
    let older = items.len().saturating_sub(count);
    items.skip(older)
}
