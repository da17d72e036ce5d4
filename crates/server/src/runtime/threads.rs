//! Spawns fail-stop threads: a panic in any of them aborts the process.
//!
//! The last log event before an exit has the field `fatal`, which tells an asynchronous logger to flush.

use std::io;
use std::thread::{Builder, JoinHandle};

use mortarmq_util::error_chain;

/// Starts a thread whose panic ends the process.
pub(crate) fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.to_owned()).spawn(move || {
        let _guard = AbortOnPanic;
        body();
    })
}

/// Aborts the process when dropped during a panic. A stopped node is safer than one that runs with a component missing.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // The panic hook has already logged the panic's own message.
            tracing::error!(
                fatal = true,
                "internal error: aborting the process; the next start recovers from the journal"
            );
            std::process::abort();
        }
    }
}

/// The exit code of a process whose disk failed: `EX_IOERR` of sysexits(3).
///
/// # Source
/// Failure rule 2: a failed write or fsync is never retried on the same file; the process logs the cause and exits.
pub const EXIT_DISK_FAILED: i32 = 74;

/// Logs a disk failure and exits the process.
pub(crate) fn end_after_disk_failure(what: &str, error: &dyn std::error::Error) -> ! {
    let chain = error_chain(error);
    tracing::error!(fatal = true, "{what} failed: {chain}; exiting, the next start recovers from what is on disk");
    std::process::exit(EXIT_DISK_FAILED);
}
