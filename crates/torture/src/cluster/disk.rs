//! A node's storage: a plain directory, or a disk that can lose unsynced writes.

use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mortarmq_lossyfs::LossyFs;

use crate::failure::{Failure, Outcome, machine};

/// A disk of one node.
pub(crate) struct Disk {
    folder: PathBuf,
    lossy: Option<LossyFs>,
}

impl Disk {
    /// Creates a plain directory on this machine's disk.
    pub(crate) fn folder(folder: PathBuf) -> Outcome<Self> {
        std::fs::create_dir_all(&folder).map_err(machine("cannot create a node's directory"))?;
        Ok(Self { folder, lossy: None })
    }

    /// Mounts a lossyfs file system at `folder`.
    pub(crate) fn lossy(folder: PathBuf) -> Outcome<Self> {
        let disk = Self::folder(folder)?;
        let lossy = LossyFs::mount(&disk.folder).map_err(machine("cannot mount lossyfs"))?;
        Ok(Self { lossy: Some(lossy), ..disk })
    }

    /// The node's data directory.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// Returns the lossyfs mount, which exists only if the scenario requested it.
    fn as_lossy(&self) -> Outcome<&LossyFs> {
        self.lossy.as_ref().ok_or_else(|| Failure::Broken("the scenario did not request a lossy disk".to_owned()))
    }

    /// Simulates a power loss: unsynced sectors are kept, dropped or torn, in any order. The node's process must be dead.
    /// Returns whether anything was lost.
    pub(crate) fn lose_power(&self, seed: u64) -> Outcome<bool> {
        Ok(self.as_lossy()?.lose_power(seed).is_real())
    }

    /// Makes the next sync fail. The writes that it covers never become durable.
    pub(crate) fn fail_next_sync(&self) -> Outcome {
        self.as_lossy()?.fail_next_sync(1);
        Ok(())
    }

    /// Makes every sync take `delay`.
    pub(crate) fn set_sync_delay(&self, delay: Duration) -> Outcome {
        self.as_lossy()?.set_sync_delay(delay);
        Ok(())
    }

    /// Limits the bytes that are written per second; `None` lifts the limit.
    pub(crate) fn set_write_rate(&self, bytes_per_s: Option<NonZeroU64>) -> Outcome {
        self.as_lossy()?.set_write_rate(bytes_per_s);
        Ok(())
    }

    /// The size of the topics' files in shards 0 and 1.
    pub(crate) fn topic_bytes(&self) -> u64 {
        ["topics", "shards/1/topics"].iter().map(|dir| tree_bytes(&self.data_dir().join(dir))).sum()
    }

    /// The number of syncs requested so far.
    pub(crate) fn syncs(&self) -> Outcome<u64> {
        Ok(self.as_lossy()?.syncs())
    }

    /// Limits the capacity to the current usage plus `free_bytes`.
    pub(crate) fn fill_up_to(&self, free_bytes: u64) -> Outcome {
        let found = rustix::fs::statvfs(&self.folder).map_err(|error| machine("statvfs")(error.into()))?;
        let used = (found.f_blocks - found.f_bfree) * found.f_frsize;
        self.as_lossy()?.set_capacity(Some(used + free_bytes));
        Ok(())
    }

    /// Removes the capacity limit.
    pub(crate) fn make_room(&self) -> Outcome {
        self.as_lossy()?.set_capacity(None);
        Ok(())
    }

    /// Deletes the node's data directory.
    pub(crate) fn wipe(&self) -> Outcome {
        std::fs::remove_dir_all(self.data_dir()).map_err(machine("cannot delete a node's data directory"))
    }

    /// Flips a bit in a file to simulate disk corruption.
    pub(crate) fn flip_bit(path: &Path, offset: u64, bit: u8) -> Outcome {
        let shown = format!("cannot flip a bit of {}", path.display());
        let flip = || {
            let file = std::fs::File::options().read(true).write(true).open(path)?;
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset)?;
            file.write_all_at(&[byte[0] ^ (1 << (bit % 8))], offset)?;
            file.sync_all()
        };
        flip().map_err(machine(shown))
    }
}

/// Whatever the running node deletes meanwhile counts as empty.
fn tree_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| tree_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}
