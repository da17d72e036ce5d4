//! Reads the ledger: the history of some sequences, or all entries page by page.

use std::ops::Range;
use std::sync::PoisonError;

use bytes::Bytes;
use mortarmq_types::Seq;

use super::blocks::{BLOCK_BYTES, Block, Blocks, among};
use super::indexes::INDEX_BYTES_MAX;
use super::layout::{ENTRY_BYTES, EntryHeader};
use super::{LedgerCursor, LedgerExtent, LedgerPage, LedgerPlace, LedgerRecord};
use crate::disk::Window;
use crate::segment::{FILE_HEADER_BYTES, FileIdentity, Key, Kind, ReadError, Shared, read_error};

/// Visits the payloads after `cursor` that cover any of the ascending `seqs`, oldest first.
pub(crate) fn visit(
    shared: &Shared,
    key: Key,
    seqs: &[Seq],
    cursor: &mut LedgerCursor,
    visitor: &mut dyn FnMut(LedgerPlace, Bytes),
) -> Result<(), ReadError> {
    let last = cursor.last;
    let is_new = |extent: &&LedgerExtent| (extent.number, extent.bytes) > (last.file, last.end);
    let holds = |extent: &&LedgerExtent| !among(seqs, &(extent.lowest_seq..extent.end_seq)).is_empty();
    let files = shared.view(key, |view| view.ledgers.iter().filter(is_new).filter(holds).copied().collect::<Vec<_>>());

    for extent in files.unwrap_or_default() {
        let identity = shared.identity(key, Kind::Ledger, extent.number);
        let index = shared.indexes().of(identity);
        let from = if extent.number == last.file { last.end } else { 0 };
        let mut found = |place, record: LedgerRecord| {
            cursor.advance(identity, place);
            visitor(place, record.payload);
        };

        let mut blocks = index.lock().unwrap_or_else(PoisonError::into_inner);
        let result = visit_file(shared, identity, from..extent.bytes, &mut blocks, seqs, &mut found);
        drop(blocks);

        // A read that has failed may have added blocks too.
        shared.indexes().account(identity, INDEX_BYTES_MAX);
        result?;
    }
    Ok(())
}

/// Scans the blocks that may cover any of `seqs`, and then indexes the entries after the last block. `unread` ends with the file.
fn visit_file(
    shared: &Shared,
    identity: FileIdentity,
    unread: Range<u64>,
    blocks: &mut Blocks,
    seqs: &[Seq],
    found: &mut dyn FnMut(LedgerPlace, LedgerRecord),
) -> Result<(), ReadError> {
    let file_bytes = unread.end;
    let is_new = |header: &EntryHeader, end| !among(seqs, &header.seqs()).is_empty() && end > unread.start;
    blocks.reopen_last(file_bytes);

    for block in blocks.covering(seqs).filter(|block| block.offsets.end > unread.start) {
        let mut covered = Vec::new();
        let is_wanted = |header: &EntryHeader, end| {
            covered.push(header.seqs());
            is_new(header, end)
        };
        scan(shared, identity, block.offsets.end, block.offsets.clone(), is_wanted, found)?;

        if !block.has_runs() {
            *block = Block::new(block.offsets.clone(), covered);
        }
    }

    let indexed = blocks.end();
    if indexed < file_bytes {
        let mut covered = Vec::new();
        let is_wanted = |header: &EntryHeader, end| {
            covered.push(header.seqs());
            if end >= file_bytes.min(blocks.end() + BLOCK_BYTES) {
                blocks.push(Block::new(blocks.end()..end, std::mem::take(&mut covered)));
            }
            is_new(header, end)
        };
        scan(shared, identity, file_bytes, indexed..file_bytes, is_wanted, found)?;
    }
    Ok(())
}

/// Whether a partition still has every file in which a cursor has visited an entry.
pub(crate) fn retains(shared: &Shared, key: Key, cursor: &LedgerCursor) -> bool {
    cursor.files.iter().all(|file| {
        let found = shared.view(key, |view| view.ledgers.binary_search_by_key(&file.number, |extent| extent.number));
        // A topic that has left and returned has other files with the same numbers.
        matches!(found, Some(Ok(_))) && shared.identity(key, Kind::Ledger, file.number) == *file
    })
}

/// Reads the payload of one entry.
pub(crate) fn read_entry(shared: &Shared, key: Key, place: LedgerPlace) -> Result<Bytes, ReadError> {
    let identity = shared.identity(key, Kind::Ledger, place.file);
    let mut payload = Bytes::new();
    scan(shared, identity, place.end, place.start..place.end, |_, _| true, &mut |_, record| payload = record.payload)?;
    Ok(payload)
}

/// Reads the entries that start within `max_bytes` of a position, which is a file's number and an offset.
pub(crate) fn read_page(
    shared: &Shared,
    key: Key,
    from: (u64, u64),
    mut max_bytes: u64,
) -> Result<LedgerPage, ReadError> {
    let files = shared.view(key, |view| view.ledgers.clone()).unwrap_or_default();
    let mut page = LedgerPage { records: Vec::new(), end: from, remaining_bytes: 0 };

    for extent in files.into_iter().filter(|extent| (extent.number, extent.bytes) > from) {
        let mut offset = if extent.number == from.0 { from.1 } else { FILE_HEADER_BYTES as u64 };
        if max_bytes > 0 {
            let identity = shared.identity(key, Kind::Ledger, extent.number);
            let starts = offset..extent.bytes.min(offset + max_bytes);
            let end =
                scan(shared, identity, extent.bytes, starts, |_, _| true, &mut |_, record| page.records.push(record))?;

            max_bytes = max_bytes.saturating_sub(end - offset);
            offset = end;
            page.end = (extent.number, end);
        }
        page.remaining_bytes += extent.bytes - offset;
    }
    Ok(page)
}

/// Passes `found` the wanted entries among those that start in a range, and returns the end of the last of those. `is_wanted` sees
/// each entry with the offset of its end.
fn scan(
    shared: &Shared,
    identity: FileIdentity,
    file_bytes: u64,
    starts: Range<u64>,
    mut is_wanted: impl FnMut(&EntryHeader, u64) -> bool,
    found: &mut dyn FnMut(LedgerPlace, LedgerRecord),
) -> Result<u64, ReadError> {
    let FileIdentity { topic, partition, .. } = identity;
    let path = shared.path(&identity);
    let corrupt = |offset, what| Err(ReadError::Corrupt { path: path.clone(), offset, what });
    let mut window = Window::over(shared.open(identity)?, file_bytes);
    let mut offset = starts.start;
    while offset < starts.end {
        // Past the written bytes the window reads zeros, which fail the checksum.
        let header = window.read(offset, ENTRY_BYTES).map_err(|source| read_error(&path, offset, source))?;
        let Some(header) = EntryHeader::parse(header, topic, partition) else {
            return corrupt(offset, "the entry's header fails its checksum");
        };
        let payload_at = offset + ENTRY_BYTES as u64;
        let end = payload_at + u64::from(header.payload_bytes);
        if end > file_bytes {
            return corrupt(offset, "the entry is longer than the file");
        }
        if is_wanted(&header, end) {
            let bytes = header.payload_bytes as usize;
            let payload = window.read(payload_at, bytes).map_err(|source| read_error(&path, payload_at, source))?;
            if crc32c::crc32c(payload) != header.payload_crc {
                return corrupt(offset, "the payload fails its checksum");
            }
            let EntryHeader { first_seq, count, .. } = header;
            let record = LedgerRecord { topic, partition, first_seq, count, payload: Bytes::copy_from_slice(payload) };
            found(LedgerPlace { file: identity.number, start: offset, end }, record);
        }
        offset = end;
    }
    Ok(offset)
}
