//! Keeps the summaries of recently read histories, within a limit on their memory.
//!
//! A summary is a function of the ledger files alone, and its cursor detects their removal. So nothing has to invalidate it: not a
//! change of leader, a move or a deletion.
//!
//! # Invariants
//! 1. A reader holds the lock of one summary while it waits for the disk, so no holder of the table's lock waits for such a lock.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mortarmq_storage::LedgerCursor;

use super::{HistoryError, JobKey};

/// What a kind of read needs to know about the events before a cursor.
pub(super) trait Summary: Default {
    /// The limit on all cached summaries of this kind (failure rule 9).
    const CACHE_BYTES_MAX: usize;

    fn cursor(&self) -> &LedgerCursor;

    fn memory_bytes(&self) -> usize;
}

/// The summaries of one kind. Clones share them.
#[derive(Default)]
pub(super) struct Cache<T>(Arc<Mutex<Table<T>>>);

#[derive(Default)]
struct Table<T> {
    slots: BTreeMap<JobKey, Slot<T>>,
    by_last_use: BTreeMap<u64, JobKey>,
    /// The sum of the sizes of `slots`.
    bytes: usize,
    uses: u64,
}

struct Slot<T> {
    summary: Arc<Mutex<T>>,
    bytes: usize,
    last_use: u64,
}

impl<T: Summary> Cache<T> {
    /// Runs a read on a job's summary, which is empty unless it is cached.
    pub(super) fn read<R>(
        &self,
        job: JobKey,
        read: impl FnOnce(&mut T) -> Result<R, HistoryError>,
    ) -> Result<R, HistoryError> {
        let shared = lock(&self.0).slots.get(&job).map(|slot| Arc::clone(&slot.summary)).unwrap_or_default();
        let mut summary = lock(&shared);
        let result = read(&mut summary);
        if result.is_err() {
            // The cursor may have passed an event that the summary lacks.
            *summary = T::default();
        }

        let bytes = SLOT_BYTES + summary.memory_bytes();
        let mut table = lock(&self.0);
        table.remove(job);
        if is_long(summary.cursor()) {
            table.insert(job, Arc::clone(&shared), bytes);
        }
        result
    }
}

impl<T: Summary> Table<T> {
    fn insert(&mut self, job: JobKey, summary: Arc<Mutex<T>>, bytes: usize) {
        self.uses += 1;
        self.bytes += bytes;
        self.by_last_use.insert(self.uses, job);
        self.slots.insert(job, Slot { summary, bytes, last_use: self.uses });

        while self.bytes > T::CACHE_BYTES_MAX
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, job: JobKey) {
        if let Some(slot) = self.slots.remove(&job) {
            self.bytes -= slot.bytes;
            self.by_last_use.remove(&slot.last_use);
        }
    }
}

impl<T> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Cache<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Cache")
    }
}

/// Whether a history is worth caching. Most jobs have a few events and are read once, and would only displace the others.
const fn is_long(cursor: &LedgerCursor) -> bool {
    cursor.visited_entries() >= 16 || cursor.visited_bytes() >= 128 << 10
}

/// A panic elsewhere ends the process, so lock poisoning can be ignored.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The memory of an empty summary, with its cursor and its entries in the table.
const SLOT_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};

    use super::super::saved::Saves;
    use super::{Arc, JobKey, Summary, Table};

    #[test]
    fn rule_9_least_recently_read_summaries_leave() {
        let mut table = Table::<Saves>::default();
        for seq in [1, 2, 3, 1, 4].map(Seq::new) {
            let job = JobKey { topic: TopicIncarnation::new(1), partition: Partition::ZERO, seq, group: GroupId::ZERO };
            table.remove(job);
            table.insert(job, Arc::default(), Saves::CACHE_BYTES_MAX / 3);
        }
        assert_eq!(Vec::from_iter(table.slots.keys().map(|job| job.seq.get())), [1, 3, 4]);
    }
}
