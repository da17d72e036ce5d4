//! Monitors free disk space and logs changes in its state. The policy for allocating space is in `mortarmq_node::drive`.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use mortarmq_node::drive::{DiskSpace, DiskSpaceEvent, WaitGuard};
use mortarmq_storage::Disk;

use crate::runtime::event::Event;
use crate::runtime::inboxes::Inboxes;

/// Opens the disk reserve of a data directory. State changes are sent to all replicas.
///
/// # Errors
/// An I/O error. A full disk is not an error.
pub(crate) fn open(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    reserve_bytes: u64,
    journal_file_bytes: u64,
    inboxes: Inboxes,
) -> io::Result<DiskSpace> {
    let shown = data_dir.to_path_buf();
    DiskSpace::open(disk, data_dir, reserve_bytes, journal_file_bytes, move |event| {
        handle_event(&shown, &inboxes, event)
    })
}

fn handle_event(data_dir: &Path, inboxes: &Inboxes, event: DiskSpaceEvent<'_>) {
    let data_dir = data_dir.display();
    match event {
        DiskSpaceEvent::State(state) => inboxes.send_to_all(|| Event::Disk { state }),
        DiskSpaceEvent::Low { state, held_bytes } => tracing::warn!(
            free_bytes = state.free_bytes,
            held_bytes,
            "the disk is nearly full: publishes and results are rejected, plain acks and deliveries continue; {} \
             (the data directory is {data_dir})",
            state.remedy()
        ),
        DiskSpaceEvent::Recovered { state, held_bytes } => {
            tracing::info!(
                free_bytes = state.free_bytes,
                held_bytes,
                "disk space is available again; accepting publishes"
            )
        }
        DiskSpaceEvent::Released { bytes, left_bytes, wanted_for } => {
            tracing::debug!(bytes, left_bytes, ?wanted_for, "released space from the disk reserve");
        }
        DiskSpaceEvent::Grew { held_bytes } => tracing::debug!(held_bytes, "the disk reserve grew"),
        DiskSpaceEvent::CannotTruncate(error) => tracing::error!(%error, "cannot shrink the disk reserve"),
        DiskSpaceEvent::CannotGrow(error) => tracing::debug!(%error, "cannot grow the disk reserve"),
    }
}

/// Logs that a thread is waiting for disk space, with the consequence. The wait lasts until the returned guard is
/// dropped.
pub(crate) fn wait(disk_space: &Arc<DiskSpace>, refused: &str, meanwhile: &str) -> WaitGuard {
    let data_dir = disk_space.data_dir().display();
    tracing::warn!(
        "{refused}, and its share of the disk reserve is used up; {meanwhile}; free space on the disk that holds \
         {data_dir}"
    );
    disk_space.wait()
}

/// Checks free space once a second and then calls `report`, until the sender of `ended` is dropped.
pub(crate) fn watch(disk_space: &DiskSpace, ended: &Receiver<()>, report: impl Fn()) {
    while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        disk_space.check();
        report();
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The retry interval while waiting for disk space.
pub(crate) const FULL_PAUSE: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests;
