//! The disk reserve: a preallocated ballast file that the broker shrinks when the disk is full.
//!
//! `data_dir/reserve` occupies real blocks; its contents are meaningless. Truncating it frees space for the journal,
//! segments and checkpoints, so that acks, deliveries and deletes continue on a full disk (failure rule 8).
//!
//! # Invariants
//! 1. The file never exceeds the requested size, and `held_bytes` is its length.
//! 2. It grows only into space beyond the required free margin, so growing it never fills the disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::disk::{Disk, DiskFile, is_full};

/// The reserve of one data directory, shared between threads. Until the disk is full, it is only checked once a second.
pub struct Reserve {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    options: ReserveOptions,
    held: Mutex<Held>,
}

/// The size of a reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReserveOptions {
    /// The full size; 0 for no reserve.
    pub bytes: u64,
    /// The space that must remain free when the reserve grows.
    pub margin_bytes: u64,
}

/// The reserve file and its current size.
struct Held {
    /// `None` if there is no reserve, or while there is no space even to create the file.
    file: Option<Arc<dyn DiskFile>>,
    bytes: u64,
}

impl Reserve {
    /// Opens the reserve of a data directory and grows it as far as free space allows. A full disk is not an error. Call this
    /// before writing anything else.
    ///
    /// # Durability
    /// None is needed: after a crash, the next start refills the reserve.
    /// # Errors
    /// Disk errors.
    pub fn open(disk: Arc<dyn Disk>, data_dir: &Path, options: ReserveOptions) -> io::Result<Self> {
        let path = data_dir.join(RESERVE_FILE);
        let reserve =
            Self { disk, data_dir: data_dir.to_path_buf(), options, held: Mutex::new(Held { file: None, bytes: 0 }) };
        let is_there = reserve.disk.exists(&path)?;
        if options.bytes == 0 {
            if is_there {
                reserve.disk.remove(&path)?;
            }
            return Ok(reserve);
        }
        if is_there {
            let file = reserve.disk.open(&path)?;
            let bytes = file.len()?.min(options.bytes);
            file.set_len(bytes)?;
            // A copy of the directory may have made the file sparse, but the reserve must occupy real blocks.
            let bytes = if allocated(&*file, bytes, 0)? { bytes } else { 0 };
            *reserve.lock() = Held { file: Some(file), bytes };
        }
        reserve.refill()?;
        Ok(reserve)
    }

    /// Releases up to `bytes` to the file system, keeping at least `keep_bytes`. Returns the number of bytes released; 0 means
    /// that nothing is left to release.
    ///
    /// # Errors
    /// Disk errors.
    pub fn give(&self, bytes: u64, keep_bytes: u64) -> io::Result<u64> {
        let mut held = self.lock();
        let given = bytes.min(held.bytes.saturating_sub(keep_bytes));
        if given > 0
            && let Some(file) = &held.file
        {
            file.set_len(held.bytes - given)?;
            held.bytes -= given;
        }
        Ok(given)
    }

    /// Grows back into the free space beyond the margin, and returns whether it grew. Small amounts are ignored, to avoid
    /// repeated allocations on a nearly full disk.
    ///
    /// # Errors
    /// Disk errors. A full disk is not an error.
    pub fn refill(&self) -> io::Result<bool> {
        let mut held = self.lock();
        let missing_bytes = self.options.bytes - held.bytes;
        if missing_bytes == 0 {
            return Ok(false);
        }
        let room_bytes = self.disk.free_bytes(&self.data_dir)?.saturating_sub(self.options.margin_bytes);
        let step_bytes = missing_bytes.min(room_bytes);
        if step_bytes < missing_bytes.min(GROW_BYTES_MIN) {
            return Ok(false);
        }
        let file = match &held.file {
            Some(file) => Arc::clone(file),
            None => match self.disk.create_new(&self.data_dir.join(RESERVE_FILE)) {
                Ok(file) => Arc::clone(held.file.insert(file)),
                Err(error) if is_full(&error) => return Ok(false),
                Err(error) => return Err(error),
            },
        };
        if !allocated(&*file, held.bytes + step_bytes, held.bytes)? {
            return Ok(false);
        }
        held.bytes += step_bytes;
        Ok(true)
    }

    /// Whether the reserve has its full size.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.held_bytes() == self.options.bytes
    }

    /// The current size, in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.lock().bytes
    }

    /// The options that it was opened with.
    #[must_use]
    pub fn options(&self) -> ReserveOptions {
        self.options
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        // The length is noted right after it was changed: a panic elsewhere leaves nothing half-done.
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Allocates `bytes` for a file. If the disk is full, sets the length to `else_bytes` and returns `false`.
fn allocated(file: &dyn DiskFile, bytes: u64, else_bytes: u64) -> io::Result<bool> {
    match file.allocate(bytes) {
        Ok(()) => Ok(true),
        Err(error) if is_full(&error) => file.set_len(else_bytes).map(|()| false),
        Err(error) => Err(error),
    }
}

/// The file's name in the data directory.
const RESERVE_FILE: &str = "reserve";
/// The minimum growth step, unless less than this is missing.
const GROW_BYTES_MIN: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::{Reserve, ReserveOptions};
    use crate::disk::{Disk, MemoryDisk, RealDisk};
    use std::path::Path;
    use std::sync::Arc;

    const MIB: u64 = 1 << 20;
    const OPTIONS: ReserveOptions = ReserveOptions { bytes: 8 * MIB, margin_bytes: 2 * MIB };

    fn data() -> &'static Path {
        Path::new("data")
    }

    fn disk(capacity_bytes: u64) -> MemoryDisk {
        let disk = MemoryDisk::new();
        disk.create_dir_all(data()).expect("a folder");
        disk.set_capacity(Some(capacity_bytes));
        disk
    }

    fn open(disk: &MemoryDisk, options: ReserveOptions) -> Reserve {
        Reserve::open(Arc::new(disk.clone()), data(), options).expect("no lack of room is an error")
    }

    fn length(disk: &MemoryDisk) -> u64 {
        disk.open(&data().join("reserve")).and_then(|file| file.len()).expect("it is there")
    }

    /// Fills the disk until only `left_bytes` are free.
    fn fill(disk: &MemoryDisk, name: &str, left_bytes: u64) {
        let bytes = disk.free_bytes(data()).expect("looked") - left_bytes;
        disk.create_new(&data().join(name)).and_then(|file| file.allocate(bytes)).expect("it fits");
    }

    #[test]
    fn rule_8_what_is_given_can_be_written_by_others() {
        let disk = disk(20 * MIB);
        let reserve = open(&disk, OPTIONS);
        assert!(reserve.is_whole() && length(&disk) == 8 * MIB);
        fill(&disk, "filler", 0);
        let file = disk.open(&data().join("filler")).expect("it is there");
        let end = file.len().expect("length");
        file.write_all_at(&[1; 4096], end).expect_err("the disk is full");
        assert_eq!(reserve.give(3 * MIB, 0).expect("given"), 3 * MIB);
        file.write_all_at(&[1; 4096], end).expect("there is room now");
        assert_eq!((reserve.held_bytes(), reserve.is_whole(), length(&disk)), (5 * MIB, false, 5 * MIB));
        assert_eq!(reserve.give(9 * MIB, MIB).expect("given"), 4 * MIB, "what is to be kept stays");
        assert_eq!(reserve.give(9 * MIB, MIB).expect("given"), 0);
        assert_eq!(reserve.give(9 * MIB, 0).expect("given"), MIB);
        assert_eq!(reserve.give(9 * MIB, 0).expect("given"), 0, "nothing is left");
    }

    #[test]
    fn it_grows_back_into_what_is_free_beyond_the_margin() {
        let disk = disk(20 * MIB);
        let reserve = open(&disk, OPTIONS);
        fill(&disk, "a", 0);
        reserve.give(8 * MIB, 0).expect("given");
        fill(&disk, "b", 2 * MIB);
        assert!(!reserve.refill().expect("looked"), "what must stay free stays");
        disk.remove(&data().join("b")).expect("removed");
        fill(&disk, "b", 2 * MIB + MIB / 2);
        assert!(!reserve.refill().expect("looked"), "no crumbs");
        disk.remove(&data().join("b")).expect("removed");
        fill(&disk, "b", 5 * MIB);
        assert!(reserve.refill().expect("looked"));
        assert_eq!((reserve.held_bytes(), disk.free_bytes(data()).expect("looked")), (3 * MIB, 2 * MIB));
        disk.remove(&data().join("a")).expect("removed");
        assert!(reserve.refill().expect("looked") && reserve.is_whole());
        assert!(!reserve.refill().expect("looked"), "it is whole");
    }

    #[test]
    fn a_start_takes_what_there_is_and_never_fails_for_lack_of_room() {
        for (capacity_bytes, held_bytes) in [(0, 0), (2 * MIB, 0), (6 * MIB, 4 * MIB), (10 * MIB, 8 * MIB)] {
            let reserve = open(&disk(capacity_bytes), OPTIONS);
            assert_eq!(reserve.held_bytes(), held_bytes, "{capacity_bytes}");
        }
        let disk = disk(20 * MIB);
        drop(open(&disk, OPTIONS));
        fill(&disk, "filler", 0);
        let reserve = open(&disk, OPTIONS);
        assert!(reserve.is_whole(), "what was held is held again on a full disk");
        reserve.give(5 * MIB, 0).expect("given");
        fill(&disk, "more", 0);
        assert_eq!(open(&disk, OPTIONS).held_bytes(), 3 * MIB, "and no more than that");
    }

    #[test]
    fn another_size_is_taken_over_at_the_next_start() {
        let disk = disk(20 * MIB);
        drop(open(&disk, OPTIONS));
        let smaller = open(&disk, ReserveOptions { bytes: 3 * MIB, ..OPTIONS });
        assert!(smaller.is_whole() && length(&disk) == 3 * MIB);
        let none = open(&disk, ReserveOptions { bytes: 0, ..OPTIONS });
        assert!(none.is_whole() && !disk.exists(&data().join("reserve")).expect("looked"));
        assert_eq!((none.give(MIB, 0).expect("given"), none.refill().expect("looked")), (0, false));
        assert!(open(&disk, OPTIONS).is_whole());
    }

    #[test]
    #[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "only a real file has holes")]
    fn what_it_holds_is_on_real_blocks_also_after_somebody_copied_it_with_holes() {
        use std::os::unix::fs::MetadataExt;
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("reserve");
        let blocks = || std::fs::metadata(&path).expect("it is there").blocks() * 512;
        let options = ReserveOptions { bytes: 4 * MIB, margin_bytes: 0 };
        std::fs::File::create(&path).and_then(|file| file.set_len(4 * MIB)).expect("a file with a hole");
        let reserve = Reserve::open(Arc::new(RealDisk), folder.path(), options).expect("opened");
        assert!(reserve.is_whole() && blocks() >= 4 * MIB, "{} bytes on disk", blocks());
        reserve.give(3 * MIB, 0).expect("given");
        assert!(blocks() < 2 * MIB, "{} bytes on disk", blocks());
    }
}
