//! State shared by the writer and readers: the written extent of each file, and a bounded cache of open files.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use mortarmq_types::{MoveId, Partition, Seq, TopicIncarnation};

use super::ReadError;
use super::checkpoint::Outstanding;
use super::layout::{FILE_HEADER_BYTES, FileIdentity, HeaderCheck, INDEX_ENTRY_BYTES, Kind, VERSION};
use crate::disk::{Disk, DiskFile};
use crate::ledger::{Indexes, LedgerExtent};

/// A partition of one incarnation of a topic.
pub(crate) type Key = (TopicIncarnation, Partition);

/// Shared by the writer and all readers.
pub(crate) struct Shared {
    pub(super) disk: Arc<dyn Disk>,
    /// `data_dir/topics`.
    pub(super) topics: PathBuf,
    views: RwLock<BTreeMap<Key, View>>,
    open_files: Mutex<OpenFiles>,
    indexes: Mutex<Indexes>,
    outstanding: Mutex<Outstanding>,
    /// Locked during each sync by the writer.
    has_failed_sync: Mutex<bool>,
}

/// The part of a partition that is written, and therefore visible to readers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// See [`FileIdentity::arrival`].
    pub(super) arrival: MoveId,
    /// In order, without gaps. Only the last can be empty.
    pub(super) segments: Vec<SegmentExtent>,
    /// In order of their numbers.
    pub(crate) ledgers: Vec<LedgerExtent>,
}

/// The written extent of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentExtent {
    pub(super) first_seq: Seq,
    pub(super) end_seq: Seq,
    pub(super) bytes: u64,
}

impl SegmentExtent {
    /// The length of the segment's index.
    pub(super) fn index_bytes(&self) -> u64 {
        FILE_HEADER_BYTES as u64 + self.end_seq.above(self.first_seq) * INDEX_ENTRY_BYTES as u64
    }
}

impl View {
    /// The segment that holds `seq`, or else the first one after it.
    pub(super) fn segment_at(&self, seq: Seq) -> Option<SegmentExtent> {
        let found = self.segments.get(self.segments.partition_point(|segment| segment.end_seq <= seq));
        found.copied().filter(|segment| segment.first_seq < segment.end_seq)
    }

    /// Records a segment's extent after a flush.
    pub(super) fn put_segment(&mut self, extent: SegmentExtent) {
        match self.segments.last_mut() {
            Some(last) if last.first_seq == extent.first_seq => *last = extent,
            _ => self.segments.push(extent),
        }
    }

    /// Records a ledger file's extent after a flush.
    pub(crate) fn put_ledger(&mut self, extent: LedgerExtent) {
        match self.ledgers.last_mut() {
            Some(last) if last.number == extent.number => *last = extent,
            _ => self.ledgers.push(extent),
        }
    }

    /// The total written size of the partition, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let segments: u64 = self.segments.iter().map(|extent| extent.bytes + extent.index_bytes()).sum();
        segments + self.ledgers.iter().map(|extent| extent.bytes).sum::<u64>()
    }
}

/// An LRU cache of open files.
#[derive(Default)]
struct OpenFiles {
    files: BTreeMap<FileIdentity, (Arc<dyn DiskFile>, u64)>,
    uses: u64,
}

/// Far below the usual limit of 1,024 file descriptors per process, which connections also count against.
const MAX_OPEN_FILES: usize = 224;
/// The files that are closed at once. Finding the oldest scans the whole cache, and a flush to many partitions misses every time.
const EVICTED_FILES: usize = MAX_OPEN_FILES / 8;

impl Shared {
    pub(super) fn new(disk: Arc<dyn Disk>, topics: PathBuf) -> Self {
        let (views, open_files, indexes, outstanding, has_failed_sync) = Default::default();
        Self { disk, topics, views, open_files, indexes, outstanding, has_failed_sync }
    }

    /// The disk work that is left to checkpoints. A checkpoint holds the lock while it is written.
    pub(super) fn outstanding(&self) -> MutexGuard<'_, Outstanding> {
        self.outstanding.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs a file for the writer, and remembers a failure.
    pub(super) fn sync(&self, file: &dyn DiskFile) -> io::Result<()> {
        let mut has_failed = self.has_failed_sync.lock().unwrap_or_else(PoisonError::into_inner);
        file.sync_data().inspect_err(|_| *has_failed = true)
    }

    /// Whether a sync by the writer has failed; waits for one that is running. The system may report lost writes only once, so
    /// a checkpoint's own sync of the same file would then have succeeded (failure rule 2).
    pub(super) fn has_failed_sync(&self) -> bool {
        *self.has_failed_sync.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `look` with a partition's view. Returns `None` if the partition is unknown.
    pub(crate) fn view<T>(&self, key: Key, look: impl FnOnce(&View) -> T) -> Option<T> {
        // A panic elsewhere cannot leave a view half-changed: each change is a single push or assignment.
        self.views.read().unwrap_or_else(PoisonError::into_inner).get(&key).map(look)
    }

    /// Identifies a file that readers see.
    pub(crate) fn identity(&self, key: Key, kind: Kind, number: u64) -> FileIdentity {
        FileIdentity::new(key, self.view(key, |view| view.arrival).unwrap_or_default(), kind, number)
    }

    /// Makes written bytes visible.
    pub(crate) fn publish(&self, key: Key, change: impl FnOnce(&mut View)) {
        change(self.views.write().unwrap_or_else(PoisonError::into_inner).entry(key).or_default());
    }

    /// Returns a copy of every partition's view.
    pub(super) fn views(&self) -> BTreeMap<Key, View> {
        self.views.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Drops the views of these partitions.
    pub(super) fn forget_views(&self, keys: impl RangeBounds<Key>) {
        let mut views = self.views.write().unwrap_or_else(PoisonError::into_inner);
        views.extract_if(keys, |_, _| true).for_each(drop);
    }

    /// Closes the files of the topics that match `gone`.
    pub(super) fn close_files(&self, gone: impl Fn(TopicIncarnation) -> bool) {
        self.open_files().files.retain(|identity, _| !gone(identity.topic));
        self.indexes().remove_if(|identity| gone(identity.topic));
    }

    /// Closes one file.
    pub(super) fn close_file(&self, identity: FileIdentity) {
        self.open_files().files.remove(&identity);
        self.indexes().remove(identity);
    }

    /// The indexes of the ledger files.
    pub(crate) fn indexes(&self) -> MutexGuard<'_, Indexes> {
        self.indexes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file's path.
    pub(crate) fn path(&self, identity: &FileIdentity) -> PathBuf {
        identity.path(&self.topics)
    }

    /// Creates a file, and its directory if needed. The caller writes the header.
    pub(super) fn create(&self, identity: FileIdentity) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create_dir_all(&identity.folder(&self.topics))?;
        let file = self.disk.create_new(&self.path(&identity))?;
        self.open_files().keep(identity, file.clone());
        Ok(file)
    }

    /// Returns a file from the cache, or opens it and checks its header.
    pub(crate) fn open(&self, identity: FileIdentity) -> Result<Arc<dyn DiskFile>, ReadError> {
        if let Some(file) = self.open_files().take(&identity) {
            return Ok(file);
        }
        // Opened without the lock, so that a slow disk does not hold up reads of open files.
        let path = self.path(&identity);
        let failed = |source| ReadError::Io { path: path.clone(), offset: 0, source };
        let file = self.disk.open(&path).map_err(failed)?;
        let mut header = [0; FILE_HEADER_BYTES];
        file.read_exact_at(&mut header, 0).map_err(|source| read_error(&path, 0, source))?;
        match identity.check(&header) {
            HeaderCheck::Good => {}
            HeaderCheck::UnknownVersion(found) => {
                return Err(ReadError::UnknownVersion { path, found, supported: VERSION });
            }
            HeaderCheck::Damaged(what) => return Err(ReadError::Corrupt { path, offset: 0, what }),
        }
        self.open_files().keep(identity, file.clone());
        Ok(file)
    }

    fn open_files(&self) -> MutexGuard<'_, OpenFiles> {
        self.open_files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenFiles {
    fn take(&mut self, identity: &FileIdentity) -> Option<Arc<dyn DiskFile>> {
        self.uses += 1;
        let (file, last_use) = self.files.get_mut(identity)?;
        *last_use = self.uses;
        Some(file.clone())
    }

    fn keep(&mut self, identity: FileIdentity, file: Arc<dyn DiskFile>) {
        self.uses += 1;
        self.files.insert(identity, (file, self.uses));
        if self.files.len() > MAX_OPEN_FILES {
            let mut uses: Vec<u64> = self.files.values().map(|(_, last_use)| *last_use).collect();
            let (_, oldest_kept, _) = uses.select_nth_unstable(EVICTED_FILES);
            self.files.retain(|_, (_, last_use)| last_use >= oldest_kept);
        }
    }
}

/// Classifies a read error: an unexpected end of file is corruption, and anything else is a disk failure.
pub(crate) fn read_error(path: &Path, offset: u64, source: io::Error) -> ReadError {
    let path = path.to_path_buf();
    if source.kind() == io::ErrorKind::UnexpectedEof {
        return ReadError::Corrupt { path, offset, what: "the file was cut short" };
    }
    ReadError::Io { path, offset, source }
}

#[cfg(test)]
mod tests {
    use super::{Disk, EVICTED_FILES, FileIdentity, MAX_OPEN_FILES, OpenFiles, Partition, Path, TopicIncarnation};
    use crate::disk::MemoryDisk;
    use crate::segment::layout::Kind;

    #[test]
    fn rule_9_a_full_cache_closes_only_the_least_recently_used_files() {
        let file = MemoryDisk::new().create_new(Path::new("file")).expect("created");
        let (topic, partition) = (TopicIncarnation::new(1), Partition::ZERO);
        let identity = |number: usize| FileIdentity::new((topic, partition), 0.into(), Kind::Segment, number as u64);
        let mut open = OpenFiles::default();
        for number in 0..=MAX_OPEN_FILES {
            open.keep(identity(number), file.clone());
            assert!(open.take(&identity(0)).is_some() && open.files.len() <= MAX_OPEN_FILES);
        }
        let closed: Vec<_> = (0..=MAX_OPEN_FILES).filter(|number| open.take(&identity(*number)).is_none()).collect();
        assert_eq!(closed, Vec::from_iter(1..=EVICTED_FILES));
    }
}
