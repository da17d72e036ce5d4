//! The indexes of a shard's ledger files, within a limit on their memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::blocks::Blocks;
use crate::segment::FileIdentity;

/// The index of each ledger file that has been read recently.
///
/// A reader holds the lock of one index while it waits for the disk, so no method here waits for such a lock. The reader calls
/// [`Self::account`] afterward.
#[derive(Default)]
pub(crate) struct Indexes {
    files: BTreeMap<FileIdentity, Index>,
    /// The sum of the sizes of `files`.
    bytes: usize,
    uses: u64,
}

#[derive(Default)]
struct Index {
    blocks: Arc<Mutex<Blocks>>,
    /// The size of the index when it was last measured.
    bytes: usize,
    last_use: u64,
}

impl Indexes {
    /// The index of a file, which is empty at first.
    pub(super) fn of(&mut self, identity: FileIdentity) -> Arc<Mutex<Blocks>> {
        self.uses += 1;
        let index = self.files.entry(identity).or_default();
        index.last_use = self.uses;
        Arc::clone(&index.blocks)
    }

    /// Measures an index that a read may have extended, and frees memory if all together exceed `bytes_max`.
    pub(super) fn account(&mut self, identity: FileIdentity, bytes_max: usize) {
        self.change(identity, |_| {});
        if self.bytes > bytes_max {
            // Shrinking sorts all files, so it frees enough for many reads.
            self.shrink_to(bytes_max - bytes_max / 8);
        }
    }

    pub(crate) fn remove(&mut self, identity: FileIdentity) {
        self.bytes -= self.files.remove(&identity).map_or(0, |index| index.bytes);
    }

    pub(crate) fn remove_if(&mut self, is_gone: impl Fn(&FileIdentity) -> bool) {
        for (_, index) in self.files.extract_if(.., |identity, _| is_gone(identity)) {
            self.bytes -= index.bytes;
        }
    }

    /// Drops runs before whole indexes, because a file without an index must be scanned completely.
    fn shrink_to(&mut self, bytes: usize) {
        let mut oldest_first: Vec<_> = self.files.keys().copied().collect();
        oldest_first.sort_by_cached_key(|identity| self.files[identity].last_use);

        for identity in &oldest_first {
            if self.bytes <= bytes {
                return;
            }
            self.change(*identity, Blocks::drop_runs);
        }

        // The ranges alone fill the memory. Leave half of it for runs.
        for identity in oldest_first {
            if self.bytes <= bytes / 2 {
                return;
            }
            self.remove(identity);
        }
    }

    /// Changes an index and measures it again, unless a reader is using it.
    fn change(&mut self, identity: FileIdentity, change: impl FnOnce(&mut Blocks)) {
        let Some(index) = self.files.get_mut(&identity) else { return };
        let Ok(mut blocks) = index.blocks.try_lock() else { return };
        change(&mut blocks);

        self.bytes -= index.bytes;
        index.bytes = FILE_BYTES + blocks.memory_bytes();
        self.bytes += index.bytes;
    }
}

/// Enough for eight million events in random order (failure rule 9).
pub(super) const INDEX_BYTES_MAX: usize = 64 << 20;
/// The memory of an index without blocks, including its entry in the map.
const FILE_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use mortarmq_types::{Partition, Seq, TopicIncarnation};

    use super::{FileIdentity, Indexes};
    use crate::ledger::blocks::Block;
    use crate::segment::Kind;

    const BYTES_MAX: usize = 16 << 10;

    fn file(number: u64) -> FileIdentity {
        FileIdentity::new((TopicIncarnation::new(1), Partition::ZERO), 0.into(), Kind::Ledger, number)
    }

    fn add_even_sequences(indexes: &mut Indexes, number: u64) {
        let covered = (1..300).map(|half| Seq::new(2 * half)..Seq::new(2 * half + 1)).collect();
        indexes.of(file(number)).lock().unwrap().push(Block::new(32..64, covered));
        indexes.account(file(number), BYTES_MAX);

        let used: usize = indexes.files.values().map(|index| index.blocks.lock().unwrap().memory_bytes()).sum();
        assert!(used <= BYTES_MAX, "{used} bytes");
    }

    #[test]
    fn rule_9_old_indexes_lose_their_runs_and_then_leave() {
        let mut indexes = Indexes::default();
        (0..10).for_each(|number| add_even_sequences(&mut indexes, number));

        let mut reads = |number, seq| indexes.of(file(number)).lock().unwrap().covering(&[Seq::new(seq)]).count();
        assert_eq!([reads(0, 4), reads(0, 5), reads(9, 4), reads(9, 5)], [1, 1, 1, 0]);

        (10..100).for_each(|number| add_even_sequences(&mut indexes, number));
        assert!(!indexes.files.contains_key(&file(0)) && indexes.files.contains_key(&file(99)));

        indexes.remove_if(|_| true);
        assert_eq!(indexes.bytes, 0);
    }
}
