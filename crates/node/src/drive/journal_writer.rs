//! The driver's journal writer: appends batches in order, and takes space from the reserve when the disk is full.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_storage::{IdentityError, Journal, JournalBatch, JournalError, Released};

use super::disk_space::{DiskSpace, WriteKind};
use crate::api::output::Spares;

/// The journal, with the disk space that it may use.
pub struct JournalBatchWriter {
    journal: Journal,
    disk_space: Arc<DiskSpace>,
    /// Set until the first batch is durable, if the data directory holds only a pending bootstrap.
    complete_bootstrap: Option<CompleteBootstrap>,
    /// Whether the last batch is already durable and only the identity write is waiting for space.
    is_written: bool,
}

/// Turns a pending bootstrap into the final identity.
type CompleteBootstrap = Box<dyn FnMut() -> Result<(), IdentityError> + Send>;

impl JournalBatchWriter {
    /// Wraps a recovered journal.
    #[must_use]
    pub fn new(journal: Journal, disk_space: Arc<DiskSpace>) -> Self {
        Self { journal, disk_space, complete_bootstrap: None, is_written: false }
    }

    /// For a directory with only a pending bootstrap: `complete_bootstrap` runs once the first batch is durable and before that is
    /// reported (failure rule 4). It runs again if the disk was full.
    pub fn bootstrap_with_first_batch(
        &mut self,
        complete_bootstrap: impl FnMut() -> Result<(), IdentityError> + Send + 'static,
    ) {
        self.complete_bootstrap = Some(Box::new(complete_bootstrap));
    }

    /// The current journal file, and the offset of the next batch in it.
    #[must_use]
    pub fn end(&self) -> (&Path, u64) {
        self.journal.end()
    }

    /// Sets the membership that new journal files record.
    pub fn set_membership(&mut self, membership: Bytes) {
        self.journal.set_membership(membership);
    }

    /// Writes a batch. Returns the journal's error as `Ok(Some(_))` if the disk is full and the reserve is exhausted. That is
    /// not a failed write: retry the same batch once there is space (failure rule 8).
    ///
    /// # Durability
    /// The batch is durable on `Ok(None)`.
    /// # Errors
    /// A disk error. The process reports it and exits (failure rule 2).
    pub fn append(&mut self, batch: &JournalBatch) -> Result<Option<JournalError>, JournalError> {
        loop {
            match self.try_to_append(batch) {
                Ok(()) => return self.journal.mark_newest().map(|()| None),
                Err(JournalError::DiskFull { .. }) if self.disk_space.release_reserve(WriteKind::Journal, 0) => {}
                Err(full @ JournalError::DiskFull { .. }) => return Ok(Some(full)),
                Err(error) => return Err(error),
            }
        }
    }

    fn try_to_append(&mut self, batch: &JournalBatch) -> Result<(), JournalError> {
        let Some(complete_bootstrap) = &mut self.complete_bootstrap else { return self.journal.append(batch) };
        if !self.is_written {
            self.journal.append(batch)?;
            self.is_written = true;
        }
        complete_bootstrap()?;
        self.complete_bootstrap = None;
        Ok(())
    }

    /// Whether the current file has space that [`Self::prepare`] could zero-fill.
    #[must_use]
    pub fn may_prepare(&self) -> bool {
        self.journal.may_prepare()
    }

    /// Zero-fills a piece of the current file, if the disk has space to spare. Returns whether to call this again.
    ///
    /// # Errors
    /// A disk error. The process reports it and exits (failure rule 2).
    pub fn prepare(&mut self) -> Result<bool, JournalError> {
        if !self.disk_space.is_ample() {
            return Ok(false);
        }

        match self.journal.prepare() {
            Ok(()) => Ok(self.may_prepare()),
            Err(JournalError::DiskFull { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Releases the files that a checkpoint covers.
    ///
    /// # Errors
    /// A disk error. The process reports it and exits (failure rule 2).
    pub fn release(&mut self, log_index: u64, keep_bytes: u64, spares: Spares) -> Result<Released, JournalError> {
        if spares == Spares::Erase {
            match self.journal.discard_files() {
                Ok(()) => self.journal.mark_newest()?,
                Err(JournalError::DiskFull { .. }) => {}
                Err(error) => return Err(error),
            }
        }

        let released = self.journal.release(log_index, keep_bytes)?;
        if spares == Spares::Free {
            self.journal.drop_spares(SPARES_KEPT)?;
        }
        Ok(released)
    }
}

/// With one spare, the next journal file needs no free space.
const SPARES_KEPT: usize = 1;

#[cfg(test)]
mod tests {
    use super::{Arc, Bytes, DiskSpace, Journal, JournalBatch, JournalBatchWriter, Path};
    use crate::drive::persist_bootstrap;
    use mortarmq_storage::{Disk, Identity, IdentityState, JournalOptions, MemoryDisk};
    use mortarmq_types::{NodeId, ShardId};

    #[test]
    fn rule_8_first_batch_waits_for_identity_space() {
        let (disk, data) = (MemoryDisk::new(), Path::new("data"));
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut promised =
            persist_bootstrap(&disk, data, NodeId::ZERO, &[0, 1, 2].map(NodeId::new), [1; 16]).expect("written");
        let disk_space = DiskSpace::open(Arc::clone(&shared), data, 0, 0, |_| {}).expect("opened");
        let options = JournalOptions::new(ShardId::ZERO);
        let (journal, _) =
            Journal::recover(Arc::clone(&shared), data, options, Bytes::new(), None, &mut |_| Ok(())).expect("new");
        let mut journal = JournalBatchWriter::new(journal, Arc::new(disk_space));
        journal.bootstrap_with_first_batch(move || promised.fulfil(&*shared, data));
        let state = || Identity::read(&disk, data).expect("sound").expect("there").state;

        disk.set_capacity(Some(0));
        assert!(journal.append(&JournalBatch::default()).expect("no failed write").is_some());
        assert_eq!((state(), journal.end().1), (IdentityState::Promise, 8192));
        disk.set_capacity(None);
        assert!(journal.append(&JournalBatch::default()).expect("written").is_none());
        assert_eq!((state(), journal.end().1), (IdentityState::Made, 8192));
    }

    #[test]
    fn rule_8_small_disk_prepares_no_journal_space() {
        let disk = MemoryDisk::new();
        let data = Path::new("data");
        let options = JournalOptions::new(ShardId::ZERO);
        let (journal, _) =
            Journal::recover(Arc::new(disk.clone()), data, options, Bytes::new(), None, &mut |_| Ok(())).unwrap();
        let disk_space = DiskSpace::open(Arc::new(disk.clone()), data, 0, 0, |_| {}).unwrap();
        let mut journal = JournalBatchWriter::new(journal, Arc::new(disk_space));

        for (capacity, prepares) in [(1 << 30, false), (2 << 30, true)] {
            disk.set_capacity(Some(capacity));
            let free_before = disk.free_bytes(data).unwrap();
            assert_eq!(journal.prepare().unwrap(), prepares);
            assert_eq!(disk.free_bytes(data).unwrap() < free_before, prepares);
        }
    }
}
