//! Length, checksum and sync state of every retained file: the data that a checkpoint lists and still has to sync.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use mortarmq_types::{MoveId, Partition, TopicIncarnation};

use super::SegmentOptions;
use super::checkpoint::Outstanding;
use super::files::Shared;
use super::layout::{FileIdentity, Kind};
use crate::disk::{DiskFile, SYNC_STEP_BYTES};

/// Every file with its length, its running checksum, and how much of it is durable.
///
/// # Invariants
/// 1. `bytes` and `crc` cover the file from its first byte, as the writer passed it to the disk.
/// 2. If `is_named` is false, no checkpoint has been told to sync the file's directory entry.
#[derive(Default)]
pub(crate) struct WrittenFiles {
    files: BTreeMap<FileIdentity, WrittenFile>,
    unsynced: BTreeMap<FileIdentity, UnsyncedRange>,
}

/// The write state of one file.
#[derive(Clone, Copy, Default)]
pub(super) struct WrittenFile {
    pub(super) bytes: u64,
    /// CRC32C of all these bytes.
    pub(super) crc: u32,
    is_named: bool,
}

/// The bytes that were appended to a file since its last sync.
pub(super) struct UnsyncedRange {
    pub(super) identity: FileIdentity,
    before: WrittenFile,
    after: WrittenFile,
    /// The handle that wrote the first of them. The cache of open files may close it at any time.
    handle: Weak<dyn DiskFile>,
}

impl UnsyncedRange {
    /// Checks, after a successful sync of the file, that the bytes are on the device (failure rule 2).
    ///
    /// The kernel may forget the writeback error of a closed file, but only along with its cached pages, so reading the bytes
    /// back reveals the loss. Syncing before each close would cost a sync per write once there are more files than descriptors.
    pub(super) fn confirm(&self, shared: &Shared) -> io::Result<()> {
        if self.handle.strong_count() > 0 {
            return Ok(());
        }

        let file = shared.disk.open_to_read(&shared.path(&self.identity))?;
        let mut crc = self.before.crc;
        let mut buffer = Vec::new();
        for offset in (self.before.bytes..self.after.bytes).step_by(SYNC_STEP_BYTES) {
            buffer.resize((self.after.bytes - offset).min(SYNC_STEP_BYTES as u64) as usize, 0);
            file.read_exact_at(&mut buffer, offset)?;
            crc = crc32c::crc32c_append(crc, &buffer);
        }

        if crc != self.after.crc {
            return Err(io::Error::other(format!("the disk lost a write after offset {}", self.before.bytes)));
        }
        Ok(())
    }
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
    pub(super) fn wrote(&mut self, identity: FileIdentity, handle: &Arc<dyn DiskFile>, bytes: &[u8]) {
        let file = self.files.entry(identity).or_default();
        let empty = || UnsyncedRange { identity, before: *file, after: *file, handle: Arc::downgrade(handle) };
        let range = self.unsynced.entry(identity).or_insert_with(empty);

        file.bytes += bytes.len() as u64;
        file.crc = crc32c::crc32c_append(file.crc, bytes);
        range.after = *file;
    }

    /// Notes that a file was synced, and confirms that this covered all its bytes.
    pub(super) fn confirm_sync(&mut self, identity: FileIdentity, shared: &Shared) -> io::Result<()> {
        self.unsynced.remove(&identity).map_or(Ok(()), |range| range.confirm(shared))
    }

    /// Registers a file from a checkpoint, which synced its name and these bytes.
    pub(super) fn restored(&mut self, identity: FileIdentity, bytes: u64, crc: u32) {
        self.files.insert(identity, WrittenFile { bytes, crc, is_named: true });
    }

    /// How many bytes of a file were written since it was synced.
    pub(super) fn unsynced_bytes(&self, identity: FileIdentity) -> u64 {
        self.unsynced.get(&identity).map_or(0, |range| range.after.bytes - range.before.bytes)
    }

    pub(super) fn get(&self, identity: &FileIdentity) -> Option<WrittenFile> {
        self.files.get(identity).copied()
    }

    /// Passes the duty to sync every changed file, and to sync the name of every new one, to a checkpoint.
    pub(super) fn hand_over(&mut self, outstanding: &mut Outstanding) {
        outstanding.unsynced.extend(std::mem::take(&mut self.unsynced).into_values());
        for (identity, file) in &mut self.files {
            outstanding.unnamed.extend((!std::mem::replace(&mut file.is_named, true)).then_some(*identity));
        }
    }

    /// Forgets one file.
    pub(super) fn forget_file(&mut self, identity: FileIdentity) {
        self.files.remove(&identity);
        self.unsynced.remove(&identity);
    }

    /// Forgets the files of a topic.
    pub(super) fn forget_topic(&mut self, topic: TopicIncarnation) {
        let first =
            FileIdentity { topic, arrival: MoveId::ZERO, partition: Partition::ZERO, kind: Kind::Segment, number: 0 };
        let last = FileIdentity {
            topic,
            arrival: MoveId::MAX,
            partition: Partition::MAX,
            kind: Kind::Ledger,
            number: u64::MAX,
        };

        self.files.extract_if(first..=last, |_, _| true).for_each(drop);
        self.unsynced.extract_if(first..=last, |_, _| true).for_each(drop);
    }
}
