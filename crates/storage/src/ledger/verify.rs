//! Verifies the entries of a ledger file.

use std::io;

use super::layout::{ENTRY_BYTES, EntryHeader};
use crate::disk::Window;
use crate::segment::{Checked, FileIdentity};
use crate::verify::Report;

/// Checks the entry at an offset, and returns the offset of the next. A damaged header ends the walk, because nothing
/// else locates the next entry.
pub(crate) fn check_entry(checked: &mut Checked, offset: u64, report: &mut Report<'_>) -> io::Result<Option<u64>> {
    let (identity, file_bytes) = (checked.identity, checked.file_bytes());
    let header = EntryHeader::parse(checked.read(offset, ENTRY_BYTES)?, identity.topic, identity.partition);
    let Some(header) = header else {
        let what = "the entry's header fails its checksum; later entries cannot be located";
        checked.found(offset, None, what, report);
        return Ok(None);
    };
    let begin = offset + ENTRY_BYTES as u64;
    let end = begin + u64::from(header.payload_bytes);
    if end > file_bytes {
        checked.found(offset, None, "the entry is longer than the file", report);
        return Ok(None);
    }
    let crc = crc32c::crc32c(checked.read(begin, header.payload_bytes as usize)?);
    if crc != header.payload_crc && !checked.found(offset, None, "the entry's payload fails its checksum", report) {
        return Ok(None);
    }
    Ok(Some(end))
}

/// Follows the intact entries from `offset` on, and returns the payload of the last one.
pub(crate) fn last_payload(mut window: Window, identity: FileIdentity, mut offset: u64) -> Option<Vec<u8>> {
    let next = || {
        let begin = Some(offset + ENTRY_BYTES as u64).filter(|begin| *begin <= window.file_bytes())?;
        let header = EntryHeader::parse(window.read(offset, ENTRY_BYTES).ok()?, identity.topic, identity.partition)?;
        offset = Some(begin + u64::from(header.payload_bytes)).filter(|end| *end <= window.file_bytes())?;
        let payload = window.read(begin, header.payload_bytes as usize).ok()?;
        (crc32c::crc32c(payload) == header.payload_crc).then(|| payload.to_vec())
    };
    std::iter::from_fn(next).last()
}

/// The length of the entry at the start of `bytes`, if it is intact.
pub(crate) fn intact_entry_bytes(bytes: &[u8], identity: FileIdentity) -> Option<usize> {
    let (header, rest) = bytes.split_at_checked(ENTRY_BYTES)?;
    let header = EntryHeader::parse(header, identity.topic, identity.partition)?;
    let payload = rest.get(..header.payload_bytes as usize)?;
    (crc32c::crc32c(payload) == header.payload_crc).then_some(ENTRY_BYTES + payload.len())
}
