//! Checkpoint file format: header, membership, file list and state snapshot (the image), back to back with no trailing
//! bytes. All integers are little-endian.
//!
//! **The header** is 88 bytes. Magic, version and `header_bytes` have the same offsets in every version, and the last field
//! is the header's checksum, so an unknown version can be distinguished from a damaged header of a known one:
//!
//! | offset | field | meaning, or the fault it detects |
//! |---|---|---|
//! | 0 | magic `MMQC`, version u16, header_bytes u16 | |
//! | 8 | shard u32 | the shard that the state belongs to |
//! | 12 | membership_bytes u32 | length of the membership, which follows the header |
//! | 16 | log_index u64 | the last applied entry; also the file's name, so a renamed file is rejected |
//! | 24 | term u64 | that entry's term |
//! | 32 | commit_index u64 | the last applied command |
//! | 40 | last_stamp_ms u64 | the highest cluster time of any applied entry; cluster time never falls below it |
//! | 48 | file_count u64, list_bytes u64 | number of entries and length of the file list |
//! | 64 | snapshot_bytes u64 | with the lengths above, gives the exact file size; a truncated or extended file is rejected |
//! | 72 | membership_crc u32, list_crc u32, snapshot_crc u32 | CRC32C of each section, so damage can be reported by offset |
//! | 84 | crc u32 | CRC32C of the above |
//!
//! **The file list** has one entry per file of every partition, sorted by topic, partition, kind (segment, index, ledger)
//! and number:
//!
//! | offset | field | meaning, or the fault it detects |
//! |---|---|---|
//! | 0 | bytes u64 | the file's length at the checkpoint; anything beyond was written later and is truncated |
//! | 8 | crc u32 | CRC32C of those bytes, for copying or verifying the whole file |
//! | 12 | path_bytes u16 | |
//! | 14 | first_seq u64, end_seq u64 | the sequences that the file holds or refers to, so startup need not read it |
//! | 30 | path | relative to the data directory, `/`-separated |
//!
//! **Membership** and **image** are opaque.
//!
//! **Version 2** has the same layout, and allows a partition's last segment to be empty. It is written only if one is.

use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use mortarmq_types::{CommitIndex, Seq, ShardId};

use super::{CheckpointError, CheckpointFile, CheckpointFiles, CheckpointMeta, LoadedCheckpoint};

/// The newest version. Every earlier one is read too.
pub(super) const VERSION: u16 = 2;
pub(super) const HEADER_BYTES: usize = 88;
/// The maximum header size in any version.
pub(super) const MAX_HEADER_BYTES: usize = u16::MAX as usize;
const LIST_ENTRY_BYTES: usize = 30;
const MAGIC: &[u8; 4] = b"MMQC";
/// Magic, version, length and checksum.
const LEAST_HEADER_BYTES: usize = 12;

/// Encodes everything before the state snapshot: header, membership and file list.
pub(crate) fn encode_head(
    meta: &CheckpointMeta,
    files: &[CheckpointFile],
    snapshot: &[u8],
) -> Result<Vec<u8>, CheckpointError> {
    let within = |what, bytes: usize, limit: u64| {
        let bytes = bytes as u64;
        if bytes <= limit { Ok(()) } else { Err(CheckpointError::TooLarge { what, bytes, limit }) }
    };
    within("the membership", meta.membership.len(), u64::from(u32::MAX))?;
    let mut list = Vec::new();
    for file in files {
        within("a file path", file.path.len(), u64::from(u16::MAX))?;
        list.put_u64_le(file.bytes);
        list.put_u32_le(file.crc);
        list.put_u16_le(file.path.len() as u16);
        list.put_u64_le(file.first_seq.get());
        list.put_u64_le(file.end_seq.get());
        list.put_slice(file.path.as_bytes());
    }
    let mut head = Vec::with_capacity(HEADER_BYTES + meta.membership.len() + list.len());
    head.put_slice(MAGIC);
    head.put_u16_le(if files.iter().any(|file| file.first_seq == file.end_seq) { VERSION } else { 1 });
    head.put_u16_le(HEADER_BYTES as u16);
    head.put_u32_le(meta.shard.get());
    head.put_u32_le(meta.membership.len() as u32);
    for field in [meta.log_index, meta.term, meta.commit_index.get(), meta.last_stamp_ms] {
        head.put_u64_le(field);
    }
    for field in [files.len(), list.len(), snapshot.len()] {
        head.put_u64_le(field as u64);
    }
    for piece in [&meta.membership[..], &list, snapshot] {
        head.put_u32_le(crc32c::crc32c(piece));
    }
    let crc = crc32c::crc32c(&head);
    head.put_u32_le(crc);
    assert_eq!(head.len(), HEADER_BYTES, "the encoded header has its declared length");
    head.put_slice(&meta.membership);
    head.put_slice(&list);
    Ok(head)
}

/// Parses a whole checkpoint, checking every byte. `log_index` comes from the file name.
pub(crate) fn parse(path: &Path, log_index: u64, bytes: &Bytes) -> Result<LoadedCheckpoint, CheckpointError> {
    let header = Header::of_file(path, log_index, bytes, bytes.len() as u64)?;
    // All of these are at most the file's length, which is in memory.
    let pieces = header.pieces().map(|piece| (piece, bytes.slice(piece.start as usize..piece.end as usize)));
    for (piece, bytes) in &pieces {
        piece.check(path, crc32c::crc32c(bytes))?;
    }
    let file_bytes = bytes.len() as u64;
    let [(_, membership), (_, list), (_, snapshot)] = pieces;
    let files = header.files(path, &list)?;
    Ok(LoadedCheckpoint { meta: CheckpointMeta { membership, ..header.meta }, files, snapshot, bytes: file_bytes })
}

/// One of the three sections after the header: membership, file list or state snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece {
    pub(super) start: u64,
    pub(super) end: u64,
    crc: u32,
    what: &'static str,
}

impl Piece {
    /// Compares `crc` with the section's expected checksum.
    pub(super) fn check(&self, path: &Path, crc: u32) -> Result<(), CheckpointError> {
        if crc == self.crc { Ok(()) } else { Err(damaged(path, self.start, self.what)) }
    }
}

/// The header of a checkpoint.
pub(super) struct Header {
    /// The metadata, without the membership.
    meta: CheckpointMeta,
    membership_bytes: u32,
    file_count: u64,
    list_bytes: u64,
    snapshot_bytes: u64,
    membership_crc: u32,
    list_crc: u32,
    snapshot_crc: u32,
}

impl Header {
    /// Parses the header from the start of a file (at least [`MAX_HEADER_BYTES`], or the whole file if it is shorter),
    /// and checks that the file has exactly the length that the header declares.
    pub(super) fn of_file(path: &Path, log_index: u64, start: &[u8], file_bytes: u64) -> Result<Self, CheckpointError> {
        let header = Self::parse(path, start)?;
        if header.meta.log_index != log_index {
            return Err(damaged(path, 0, "the header's log index does not match the file name"));
        }
        let end = header.membership_end().checked_add(header.list_bytes);
        let Some(end) = end.and_then(|list_end| list_end.checked_add(header.snapshot_bytes)) else {
            return Err(damaged(path, 0, "the header has invalid lengths"));
        };
        if file_bytes < end {
            return Err(damaged(path, file_bytes, "the checkpoint is truncated"));
        }
        if file_bytes > end {
            return Err(damaged(path, end, "trailing bytes after the checkpoint"));
        }
        Ok(header)
    }

    fn membership_end(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.membership_bytes)
    }

    /// The parts after the header: membership, file list and state snapshot. Their bounds were checked with the header.
    pub(super) fn pieces(&self) -> [Piece; 3] {
        let (start, membership_end) = (HEADER_BYTES as u64, self.membership_end());
        let list_end = membership_end + self.list_bytes;
        let what = "the membership fails its checksum";
        let membership = Piece { start, end: membership_end, crc: self.membership_crc, what };
        let what = "the file list fails its checksum";
        let list = Piece { start: membership_end, end: list_end, crc: self.list_crc, what };
        let what = "the state snapshot fails its checksum";
        let snapshot = Piece { start: list_end, end: list_end + self.snapshot_bytes, crc: self.snapshot_crc, what };
        [membership, list, snapshot]
    }

    /// Parses a file list whose checksum has been verified.
    pub(super) fn files(&self, path: &Path, list: &[u8]) -> Result<CheckpointFiles, CheckpointError> {
        let start = self.membership_end();
        let (files, offsets) = parse_list(list, self.file_count)
            .map_err(|offset| damaged(path, start + offset, "the file list is invalid"))?;
        CheckpointFiles::new(files).map_err(|(position, what)| {
            damaged(path, start + offsets.get(position).copied().unwrap_or(self.list_bytes), what)
        })
    }

    fn parse(path: &Path, bytes: &[u8]) -> Result<Self, CheckpointError> {
        let damaged = |offset, what| damaged(path, offset, what);
        if bytes.len() < LEAST_HEADER_BYTES {
            return Err(damaged(bytes.len() as u64, "the checkpoint is truncated"));
        }
        let (version, header_bytes) = ((&bytes[4..6]).get_u16_le(), usize::from((&bytes[6..8]).get_u16_le()));
        let header = bytes.get(..header_bytes).filter(|header| header.len() >= LEAST_HEADER_BYTES);
        let sound = header.and_then(|header| {
            let (fields, crc) = header.split_at(header_bytes - 4);
            (header.starts_with(MAGIC) && crc32c::crc32c(fields).to_le_bytes() == crc).then_some(fields)
        });
        let Some(fields) = sound else { return Err(damaged(0, "the header fails its checksum")) };
        if !(1..=VERSION).contains(&version) {
            let path = path.to_path_buf();
            return Err(CheckpointError::UnknownVersion { path, found: version, supported: VERSION });
        }
        if header_bytes != HEADER_BYTES {
            return Err(damaged(0, "the header length does not match its version"));
        }
        let mut fields = &fields[8..];
        let (shard, membership_bytes) = (ShardId::new(fields.get_u32_le()), fields.get_u32_le());
        let mut next = || fields.get_u64_le();
        let (log_index, term, commit_index, last_stamp_ms) = (next(), next(), CommitIndex::new(next()), next());
        let (file_count, list_bytes, snapshot_bytes) = (next(), next(), next());
        let (membership_crc, list_crc, snapshot_crc) = (fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le());
        let meta = CheckpointMeta { shard, log_index, term, commit_index, membership: Bytes::new(), last_stamp_ms };
        Ok(Self {
            meta,
            membership_bytes,
            file_count,
            list_bytes,
            snapshot_bytes,
            membership_crc,
            list_crc,
            snapshot_crc,
        })
    }
}

fn damaged(path: &Path, offset: u64, what: &'static str) -> CheckpointError {
    CheckpointError::Damaged { path: path.to_path_buf(), offset, what }
}

/// Parses the file list and the offset of each entry. The error is the offset of the invalid entry.
fn parse_list(list: &[u8], file_count: u64) -> Result<(Vec<CheckpointFile>, Vec<u64>), u64> {
    let (mut files, mut offsets) = (Vec::new(), Vec::new());
    let mut rest = list;
    while !rest.is_empty() {
        let offset = (list.len() - rest.len()) as u64;
        if rest.len() < LIST_ENTRY_BYTES {
            return Err(offset);
        }
        let (bytes, crc, path_bytes) = (rest.get_u64_le(), rest.get_u32_le(), usize::from(rest.get_u16_le()));
        let (first_seq, end_seq) = (Seq::new(rest.get_u64_le()), Seq::new(rest.get_u64_le()));
        let path = rest.get(..path_bytes).and_then(|path| std::str::from_utf8(path).ok()).ok_or(offset)?;
        files.push(CheckpointFile { path: path.to_owned(), bytes, crc, first_seq, end_seq });
        offsets.push(offset);
        rest.advance(path_bytes);
    }
    if files.len() as u64 == file_count { Ok((files, offsets)) } else { Err(list.len() as u64) }
}

const _: () = assert!(HEADER_BYTES == 8 + 2 * 4 + 7 * 8 + 4 * 4);
