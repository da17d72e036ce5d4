//! Mounting, unmounting, and the API through which a test controls the mounted file system.
//!
//! Mounting calls mount(2) directly instead of `fusermount`, so it requires root but no installed tools.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fuser::{BackgroundSession, Config, Errno, Session, SessionACL};

use crate::blocks::BLOCK_BYTES;
use crate::kernel::{mount, unmount};
use crate::operations::Operations;
use crate::power::Loss;
use crate::state::Shared;

/// A mounted file system. Dropping it unmounts it, even if files are still open.
///
/// Paths given to it are absolute (below the mount point) or relative to the mount point.
pub struct LossyFs {
    mount_point: PathBuf,
    shared: Arc<Shared>,
    /// `Some` until dropped.
    session: Option<BackgroundSession>,
}

impl LossyFs {
    /// Checks whether this process can mount the file system.
    ///
    /// # Errors
    /// A description of the missing requirement, for the notice of a skipped test.
    pub fn is_available() -> Result<(), String> {
        if !cfg!(target_os = "linux") {
            return Err("lossyfs needs Linux".to_owned());
        }
        if !rustix::process::geteuid().is_root() {
            return Err("lossyfs must be mounted by root".to_owned());
        }
        if !may_mount() {
            return Err("lossyfs needs the capability CAP_SYS_ADMIN to mount".to_owned());
        }
        open_device().map(drop).map_err(|error| format!("lossyfs cannot open {DEVICE}: {error}"))
    }

    /// Mounts an empty file system over a directory.
    ///
    /// With long sync delays, do not mount from the process that uses the files. If it is killed while waiting for a reply from
    /// its own threads, it hangs forever.
    ///
    /// # Errors
    /// `PermissionDenied` with the text of [`LossyFs::is_available`]; otherwise the operating system's.
    pub fn mount(dir: &Path) -> io::Result<Self> {
        Self::is_available().map_err(|missing| io::Error::new(io::ErrorKind::PermissionDenied, missing))?;
        drop_dead_mount(dir);
        let mount_point = dir.canonicalize()?;
        let device = open_device()?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0,allow_other", device.as_raw_fd());
        let options = CString::new(options)?;
        mount(&mount_point, &options)?;
        let shared = Arc::new(Shared::new());
        match serve(device, &shared) {
            Ok(session) => Ok(Self { mount_point, shared, session: Some(session) }),
            Err(error) => {
                unmount(&mount_point)?;
                Err(error)
            }
        }
    }

    /// The mount point.
    #[must_use]
    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Simulates a power loss. Synced data stays. Each pending write is kept, dropped or torn at 512-byte sectors, and each
    /// pending name change is kept or dropped, regardless of order, as the seed decides. The result is durable.
    ///
    /// Call this after the process that used the file system has died. Handles that are still open return `ESTALE` from then on.
    pub fn lose_power(&self, seed: u64) -> Loss {
        self.shared.lose_power(seed)
    }

    /// Makes the `nth` file or directory sync from now fail with `EIO`; 1 is the next one. The changes it covers stay
    /// readable, but neither this sync nor a later one makes them durable.
    ///
    /// # Panics
    /// If `nth` is 0.
    /// # Source
    /// Failure rule 2: Linux marks pages clean whose write-back failed.
    pub fn fail_next_sync(&self, nth: u64) {
        self.shared.lock().faults.fail_sync(nth);
    }

    /// Makes the `nth` write from now fail with `EIO`, having written nothing; 1 is the next one.
    ///
    /// # Panics
    /// If `nth` is 0.
    pub fn fail_next_write(&self, nth: u64) {
        self.shared.lock().faults.fail_write(nth);
    }

    /// Sets the capacity in bytes, rounded down to whole blocks; `None` lifts the limit. A full file system returns `ENOSPC` for
    /// new names and for writes that need another 4,096-byte block. Existing data can still be overwritten and removed.
    pub fn set_capacity(&self, capacity_bytes: Option<u64>) {
        let blocks = capacity_bytes.map(|bytes| bytes / BLOCK_BYTES as u64);
        self.shared.lock().inodes.set_capacity(blocks);
    }

    /// Delays every later sync by `delay`. The changes it covers become durable when it completes; reads, writes and other syncs
    /// continue meanwhile.
    pub fn set_sync_delay(&self, delay: Duration) {
        self.shared.lock().faults.sync_delay = delay;
    }

    /// Limits the bytes per second of all later writes together; `None` lifts the limit. A write that waits occupies one of the
    /// file system's threads, so other operations can queue behind writes, as on a busy disk.
    pub fn set_write_rate(&self, bytes_per_s: Option<NonZeroU64>) {
        self.shared.lock().faults.write_rate = bytes_per_s;
    }

    /// The number of file and directory syncs requested.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.shared.lock().faults.syncs()
    }

    /// The number of writes requested. The kernel splits large writes into several.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.shared.lock().faults.writes()
    }
}

impl Drop for LossyFs {
    fn drop(&mut self) {
        self.shared.lock().is_unmounted = true;
        self.shared.woken.notify_all();
        if let Err(error) = unmount(&self.mount_point) {
            eprintln!("cannot unmount lossyfs at {}: {error}", self.mount_point.display());
            return;
        }
        // The connection is aborted, so its threads exit even if a process has files open.
        if let Some(session) = self.session.take()
            && let Err(error) = session.join()
        {
            eprintln!("the lossyfs session at {} failed: {error}", self.mount_point.display());
        }
    }
}

const DEVICE: &str = "/dev/fuse";

/// Threads that serve kernel requests. With two, a large read does not block a small write.
const THREADS: usize = 2;

fn open_device() -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(DEVICE)
}

fn serve(device: File, shared: &Arc<Shared>) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.acl = SessionACL::All;
    config.n_threads = Some(THREADS);
    let operations = Operations(Arc::clone(shared));
    Session::from_fd(operations, OwnedFd::from(device), SessionACL::All, config)?.spawn()
}

/// Detaches a mount left by a killed test. Until then, the directory returns `ENOTCONN`.
fn drop_dead_mount(dir: &Path) {
    if dir.metadata().is_err_and(|error| error.raw_os_error() == Some(Errno::ENOTCONN.code())) {
        // If detaching fails, the caller gets the same ENOTCONN.
        let _ = unmount(dir);
    }
}

/// Whether the effective capabilities include `CAP_SYS_ADMIN`, which root in a container often lacks.
fn may_mount() -> bool {
    const CAP_SYS_ADMIN: u64 = 1 << 21;
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else { return true };
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    capabilities.is_none_or(|bits| u64::from_str_radix(bits.trim(), 16).is_ok_and(|bits| bits & CAP_SYS_ADMIN != 0))
}
