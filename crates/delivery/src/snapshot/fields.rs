//! Reads and writes the numbers and lists of a snapshot.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::SnapshotError;

/// Reads numbers that must lie within bounds.
pub(super) trait Fields: Buf {
    /// Reads a number in `least..=most`.
    fn u64_in(&mut self, field: &'static str, least: u64, most: u64) -> Result<u64, SnapshotError> {
        let found = self.try_get_u64()?;
        if found < least || found > most { Err(SnapshotError::Field { field, found }) } else { Ok(found) }
    }

    /// Reads a count of items of at least `least_bytes` each. Rejects a count that the remaining bytes cannot hold.
    fn count(&mut self, field: &'static str, least_bytes: usize) -> Result<usize, SnapshotError> {
        let found = self.try_get_u64()?;
        let most = self.remaining() / least_bytes;
        usize::try_from(found).ok().filter(|count| *count <= most).ok_or(SnapshotError::Field { field, found })
    }
}

impl Fields for Bytes {}

/// Writes a count, and then that many items.
pub(super) fn put_list<T>(out: &mut BytesMut, items: impl Iterator<Item = T>, put: impl Fn(&mut BytesMut, T)) {
    put_counted(out, |out| {
        let mut count = 0;
        for item in items {
            put(out, item);
            count += 1;
        }
        count
    });
}

/// Writes the count that `put` returns ahead of what it writes.
pub(super) fn put_counted(out: &mut BytesMut, put: impl FnOnce(&mut BytesMut) -> u64) {
    let start = out.len();
    out.put_u64(0);
    let count = put(out).to_be_bytes();
    out[start..][..count.len()].copy_from_slice(&count);
}
