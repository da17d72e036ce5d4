//! Keeps the newest node table in the data directory, so that a node finds its peers even if its checkpoint is corrupt.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_node::drive::write_nodes;
use mortarmq_storage::Disk;
use mortarmq_util::error_chain;
use tokio::task::spawn_blocking;

use super::directory::Directory;
use crate::runtime::threads::AbortOnPanic;

/// Writes the table whenever it changes, until the process ends.
pub(crate) async fn save(directory: Directory, disk: Arc<dyn Disk>, data_dir: PathBuf, cluster_id: [u8; 16]) {
    let _guard = AbortOnPanic;
    let (mut changes, mut written) = (directory.changes(), 0);
    loop {
        let table = directory.table();
        if table.version == written {
            _ = changes.changed().await;
            continue;
        }
        let (disk, data_dir, version) = (Arc::clone(&disk), data_dir.clone(), table.version);
        match spawn_blocking(move || write_nodes(&*disk, &data_dir, cluster_id, &table)).await {
            Ok(Ok(())) => written = version,
            Ok(Err(error)) => {
                tracing::warn!("{}; trying again", error_chain(&error));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}

const RETRY_PAUSE: Duration = Duration::from_secs(10);
