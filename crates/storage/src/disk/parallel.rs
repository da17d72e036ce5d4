//! Runs a blocking file system call for many paths at once.
//!
//! A sync mostly waits for the device to flush its cache, and concurrent syncs share one flush.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Calls `action` once for each path, and stops at the first error.
pub(super) fn for_each(
    paths: &[PathBuf],
    action: impl Fn(&Path) -> io::Result<()> + Sync,
) -> Result<(), (PathBuf, io::Error)> {
    let (next, failure) = (AtomicUsize::new(0), OnceLock::new());
    let work = || {
        while let Some(path) = paths.get(next.fetch_add(1, Ordering::Relaxed)).filter(|_| failure.get().is_none()) {
            if let Err(error) = action(path) {
                failure.get_or_init(|| (path.clone(), error));
            }
        }
    };
    thread::scope(|scope| {
        for _ in 1..(paths.len() / PATHS_PER_THREAD).min(THREADS_MAX) {
            // If a thread cannot start, the others do its share.
            let _ = thread::Builder::new().name("sync".to_owned()).spawn_scoped(scope, work);
        }
        work();
    });
    failure.into_inner().map_or(Ok(()), Err)
}

/// Each thread holds one file descriptor.
const THREADS_MAX: usize = 16;
/// Fewer calls do not pay for a thread.
const PATHS_PER_THREAD: usize = 4;

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};
    use std::path::PathBuf;
    use std::sync::Mutex;

    use super::for_each;

    #[test]
    fn every_path_is_visited_once_and_an_error_names_its_path() {
        let paths: Vec<PathBuf> = (0..1000).map(|number| format!("{number:04}").into()).collect();
        let visited = Mutex::new(Vec::new());
        let visit = |path: &std::path::Path| {
            visited.lock().expect("no panic").push(path.to_path_buf());
            Ok(())
        };
        for_each(&paths, visit).expect("no error");
        let mut visited = visited.into_inner().expect("no panic");
        visited.sort();
        assert_eq!(visited, paths);

        let failed = for_each(&paths, |path| if path == paths[700] { Err(Error::other("lost")) } else { Ok(()) });
        let (path, error) = failed.expect_err("one call fails");
        assert_eq!((&path, error.kind()), (&paths[700], ErrorKind::Other));
    }
}
