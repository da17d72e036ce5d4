//! Maps each byte of a data directory to its on-disk structure, following docs/internals/formats.md independently of the code under test.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use mortarmq_storage::{MemoryDisk, load_checkpoint};

use super::directory::files;

/// The kind of data in a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Identity,
    JournalHeader,
    JournalBatch,
    /// A journal sector that no batch has been written to yet. It is all zeros.
    Unwritten,
    /// The mark of a stale sector from the file's previous use.
    OlderMark,
    /// The payload of such a sector.
    OlderPayload,
    Spare,
    CheckpointHeader,
    CheckpointMembership,
    CheckpointList,
    CheckpointSnapshot,
    SegmentHeader,
    Record,
    IndexHeader,
    IndexEntry,
    LedgerHeader,
    LedgerEntryHeader,
    LedgerEvent,
    /// Bytes past the length that the checkpoint lists. The next start rewrites them.
    NotListed,
}

impl Kind {
    /// Whether the bytes are ever read, so that damage to them must be reported.
    pub(crate) fn is_used(self) -> bool {
        !matches!(self, Self::Unwritten | Self::OlderMark | Self::OlderPayload | Self::Spare | Self::NotListed)
    }

    /// Whether damage to this kind must prevent startup.
    pub(crate) fn prevents_startup(self) -> bool {
        use Kind::{
            CheckpointHeader, CheckpointList, CheckpointMembership, CheckpointSnapshot, Identity, JournalBatch,
            JournalHeader,
        };
        matches!(
            self,
            Identity
                | JournalHeader
                | JournalBatch
                | CheckpointHeader
                | CheckpointMembership
                | CheckpointList
                | CheckpointSnapshot
        )
    }
}

/// A range of a file that is checked as a whole. Damage to any of its bytes is reported with an offset in the range, at or before
/// that byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unit {
    pub(crate) path: PathBuf,
    pub(crate) kind: Kind,
    /// The bytes that are of this kind.
    pub(crate) bytes: Range<u64>,
    /// The offset where the checked range begins.
    pub(crate) begin: u64,
    /// For records and index entries, the message's position in its file.
    pub(crate) seq: Option<u64>,
}

/// Splits every byte of the data directory into contiguous units.
pub(crate) fn units(disk: &MemoryDisk) -> Vec<Unit> {
    let loaded = load_checkpoint(&disk.after_process_kill(), Path::new("data")).expect("sound").expect("a checkpoint");
    let listed: BTreeMap<PathBuf, u64> =
        loaded.files.list().iter().map(|file| (Path::new("data").join(&file.path), file.bytes)).collect();
    let mut units = Vec::new();
    for (path, bytes) in files(disk) {
        let mut file = File { path: path.clone(), bytes: &bytes, units: Vec::new() };
        let extension = path.extension().map(|kind| kind.to_string_lossy().into_owned());
        match extension.as_deref() {
            Some("journal") => file.journal(),
            Some("checkpoint") => file.checkpoint(),
            Some(kind @ ("segment" | "index" | "ledger")) => {
                file.topic_file(kind);
                file.cut_at(listed.get(&path).copied().unwrap_or(0));
            }
            None if path.ends_with("identity") => file.add(Kind::Identity, 0..bytes.len() as u64, 0),
            None if path.to_string_lossy().contains("spare-") => file.add(Kind::Spare, 0..bytes.len() as u64, 0),
            _ => panic!("{} is no file of docs/internals/formats.md", path.display()),
        }
        let mut end = 0;
        for unit in &file.units {
            assert_eq!(unit.bytes.start, end, "{}: no gap before {unit:?}", path.display());
            end = unit.bytes.end;
        }
        assert_eq!(end, bytes.len() as u64, "{}: all of it is known", path.display());
        units.extend(file.units);
    }
    units
}

struct File<'a> {
    path: PathBuf,
    bytes: &'a [u8],
    units: Vec<Unit>,
}

const SECTOR: u64 = 512;
const BLOCK: u64 = 4096;
const MARK: u64 = 24;

impl File<'_> {
    fn add(&mut self, kind: Kind, bytes: Range<u64>, begin: u64) {
        if !bytes.is_empty() {
            self.units.push(Unit { path: self.path.clone(), kind, bytes, begin, seq: None });
        }
    }

    fn u64(&self, at: u64) -> u64 {
        let at = at as usize;
        u64::from_le_bytes(self.bytes[at..at + 8].try_into().expect("eight bytes"))
    }

    fn u32(&self, at: u64) -> u64 {
        let at = at as usize;
        u64::from(u32::from_le_bytes(self.bytes[at..at + 4].try_into().expect("four bytes")))
    }

    fn length(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn journal(&mut self) {
        self.add(Kind::JournalHeader, 0..BLOCK, 0);
        let generation = self.u64(0);
        let mut offset = BLOCK;
        while offset < self.length() && self.u64(offset) == generation {
            // The batch header follows the mark. The length of header plus entries is at offset 40.
            let sectors = self.u64(offset + MARK + 40).div_ceil(SECTOR - MARK);
            let end = offset + (sectors * SECTOR).next_multiple_of(BLOCK);
            self.add(Kind::JournalBatch, offset..end, offset);
            offset = end;
        }
        for sector in (offset..self.length()).step_by(SECTOR as usize) {
            let end = sector + SECTOR;
            if self.bytes[sector as usize..end as usize].iter().all(|byte| *byte == 0) {
                self.add(Kind::Unwritten, sector..end, sector);
            } else {
                self.add(Kind::OlderMark, sector..sector + MARK, sector);
                self.add(Kind::OlderPayload, sector + MARK..end, sector);
            }
        }
    }

    fn checkpoint(&mut self) {
        let membership_end = 88 + self.u32(12);
        let list_end = membership_end + self.u64(56);
        self.add(Kind::CheckpointHeader, 0..88, 0);
        self.add(Kind::CheckpointMembership, 88..membership_end, 88);
        self.add(Kind::CheckpointList, membership_end..list_end, membership_end);
        self.add(Kind::CheckpointSnapshot, list_end..self.length(), list_end);
    }

    fn topic_file(&mut self, kind: &str) {
        let header = match kind {
            "segment" => Kind::SegmentHeader,
            "index" => Kind::IndexHeader,
            _ => Kind::LedgerHeader,
        };
        self.add(header, 0..32, 0);
        let (mut offset, mut seq) = (32, self.u64(16));
        while offset < self.length() {
            let end = match kind {
                "segment" => offset + 44 + self.u32(offset),
                "index" => offset + 24,
                _ => offset + 24 + self.u32(offset),
            };
            match kind {
                "segment" => self.add(Kind::Record, offset..end, offset),
                "index" => self.add(Kind::IndexEntry, offset..end, offset),
                _ => {
                    self.add(Kind::LedgerEntryHeader, offset..offset + 24, offset);
                    self.add(Kind::LedgerEvent, offset + 24..end, offset);
                }
            }
            if kind != "ledger" {
                self.units.last_mut().expect("just added").seq = Some(seq);
            }
            (offset, seq) = (end, seq + 1);
        }
    }

    /// Marks everything past the listed bytes as unused.
    fn cut_at(&mut self, listed: u64) {
        for unit in self.units.iter_mut().filter(|unit| unit.bytes.start >= listed) {
            unit.kind = Kind::NotListed;
        }
    }
}
