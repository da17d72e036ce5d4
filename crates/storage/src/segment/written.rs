//! Length, checksum and sync state of every retained file: the data that a checkpoint lists and still has to sync.

use std::collections::BTreeMap;

use mortarmq_types::TopicIncarnation;

use super::SegmentOptions;
use super::checkpoint::Outstanding;
use super::files::Shared;
use super::layout::FileIdentity;

/// Every file with its length, its running checksum, and how much of it is durable.
///
/// # Invariants
/// 1. `bytes` and `crc` cover the file from its first byte, as the writer passed it to the disk.
/// 2. If `is_named` is false, no checkpoint has been told to sync the file's directory entry.
#[derive(Default)]
pub(crate) struct WrittenFiles {
    files: BTreeMap<FileIdentity, WrittenFile>,
}

/// The write state of one file.
#[derive(Clone, Copy, Default)]
pub(super) struct WrittenFile {
    pub(super) bytes: u64,
    /// CRC32C of all these bytes.
    pub(super) crc: u32,
    unsynced_bytes: u64,
    is_named: bool,
}

/// The destination of a flush, and the state that tracks its writes.
pub(crate) struct Sink<'a> {
    pub(crate) shared: &'a Shared,
    pub(super) options: &'a SegmentOptions,
    pub(super) written: &'a mut WrittenFiles,
    /// Whether each file keeps a small buffer for its next write.
    pub(super) keeps_buffers: bool,
}

impl WrittenFiles {
    /// Notes bytes that were written at a file's end.
    pub(super) fn wrote(&mut self, identity: FileIdentity, bytes: &[u8]) {
        let file = self.files.entry(identity).or_default();
        file.bytes += bytes.len() as u64;
        file.crc = crc32c::crc32c_append(file.crc, bytes);
        file.unsynced_bytes += bytes.len() as u64;
    }

    /// Notes that all bytes of a file were synced.
    pub(super) fn synced(&mut self, identity: FileIdentity) {
        self.files.entry(identity).or_default().unsynced_bytes = 0;
    }

    /// Registers a file from a checkpoint, which synced its name and these bytes.
    pub(super) fn restored(&mut self, identity: FileIdentity, bytes: u64, crc: u32) {
        self.files.insert(identity, WrittenFile { bytes, crc, unsynced_bytes: 0, is_named: true });
    }

    /// How many bytes of a file were written since it was synced.
    pub(super) fn unsynced_bytes(&self, identity: FileIdentity) -> u64 {
        self.files.get(&identity).map_or(0, |file| file.unsynced_bytes)
    }

    pub(super) fn get(&self, identity: &FileIdentity) -> Option<WrittenFile> {
        self.files.get(identity).copied()
    }

    /// Passes the duty to sync every changed file, and to sync the name of every new one, to a checkpoint.
    pub(super) fn hand_over(&mut self, outstanding: &mut Outstanding) {
        for (identity, file) in &mut self.files {
            outstanding.unsynced.extend((std::mem::take(&mut file.unsynced_bytes) > 0).then_some(*identity));
            outstanding.unnamed.extend((!std::mem::replace(&mut file.is_named, true)).then_some(*identity));
        }
    }

    /// Forgets one file.
    pub(super) fn forget_file(&mut self, identity: FileIdentity) {
        self.files.remove(&identity);
    }

    /// Forgets the files of the topics that match `gone`.
    pub(super) fn forget(&mut self, gone: impl Fn(TopicIncarnation) -> bool) {
        self.files.retain(|identity, _| !gone(identity.topic));
    }
}
