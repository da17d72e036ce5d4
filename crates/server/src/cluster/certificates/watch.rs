//! Reloads TLS files when they change, and warns before their certificates expire.
//!
//! It polls, because a watch on a file misses the swap of a symbolic link above it, which is how Kubernetes updates a Secret.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mortarmq_util::error_chain;

use super::FileSet;
use crate::runtime::threads;

/// Watches the files of one [`FileSet`].
pub(super) struct Watcher {
    paths: Vec<PathBuf>,
    /// The files at the previous poll.
    versions: Vec<Option<Version>>,
    has_changed: bool,
    /// The latest warning about each certificate, so that it is logged once.
    warnings: BTreeMap<&'static str, Option<String>>,
}

/// Identifies a file's contents. Unlike the modification time, the change time cannot be preserved by a copy.
#[derive(PartialEq, Eq)]
struct Version {
    inode: u64,
    bytes: u64,
    changed_at: (i64, i64),
}

impl Watcher {
    /// Call this before reading the files, so that no change is missed.
    pub(super) fn new(paths: Vec<PathBuf>) -> Self {
        Self { versions: versions(&paths), paths, has_changed: false, warnings: BTreeMap::new() }
    }

    /// Polls until `set` is dropped. It takes a thread, because the files may be on a mount that hangs.
    pub(super) fn start(mut self, set: Weak<FileSet>) -> io::Result<()> {
        let run = move || {
            while let Some(set) = set.upgrade() {
                self.reload_if_changed(&set);
                self.warn_of_expiry(&set);
                std::thread::sleep(POLL_INTERVAL);
            }
        };
        threads::spawn("certificates", run).map(drop)
    }

    fn reload_if_changed(&mut self, set: &FileSet) {
        // Wait until the files stop changing: half of a chain or of a list of CAs would load without an error.
        let versions = versions(&self.paths);
        if versions != self.versions {
            self.versions = versions;
            self.has_changed = true;
            return;
        }

        // A failure can pass without a change, as when a certificate becomes valid.
        let has_changed = std::mem::take(&mut self.has_changed);
        if !has_changed && !set.reload_failed.load(Ordering::Relaxed) {
            return;
        }
        match set.reload() {
            Ok(()) => tracing::info!(files = ?self.paths, "reloaded changed TLS files; new connections use them"),
            Err(error) if has_changed => {
                tracing::error!(
                    reason = error_chain(&error),
                    "cannot load changed TLS files; keeping the previous ones"
                );
            }
            Err(_) => {}
        }
    }

    fn warn_of_expiry(&mut self, set: &FileSet) {
        for (name, validity) in set.validities() {
            let warning = validity.warning();
            let previous = self.warnings.insert(name, warning.clone()).flatten();
            if warning != previous
                && let Some(warning) = warning
            {
                tracing::warn!("a certificate in {name} {warning}; replace the file");
            }
        }
    }
}

/// Follows symbolic links. A pipe has no version, because it cannot be read again.
fn versions(paths: &[PathBuf]) -> Vec<Option<Version>> {
    let version = |path: &PathBuf| {
        let file = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some(Version { inode: file.ino(), bytes: file.len(), changed_at: (file.ctime(), file.ctime_nsec()) })
    };
    paths.iter().map(version).collect()
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
