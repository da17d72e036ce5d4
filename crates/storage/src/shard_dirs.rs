//! The directories of the shards in a data directory or a backup.

use std::io;
use std::path::{Path, PathBuf};

use mortarmq_types::ShardId;

use crate::disk::Disk;

/// The directory of a replica. That of shard 0 is the data directory itself.
#[must_use]
pub fn replica_dir(data_dir: &Path, shard: ShardId) -> PathBuf {
    if shard == ShardId::ZERO { data_dir.to_path_buf() } else { data_dir.join(SHARDS_DIR).join(shard.to_string()) }
}

/// The shards other than 0 that have a directory in a data directory.
#[must_use]
pub fn stored_replicas(disk: &dyn Disk, data_dir: &Path) -> Vec<ShardId> {
    let names = disk.list(&data_dir.join(SHARDS_DIR)).unwrap_or_default();
    names.iter().filter_map(|name| name.parse().ok().filter(|id| *id > 0).map(ShardId::new)).collect()
}

/// Deletes a file, or a directory with all its contents.
///
/// # Errors
/// Disk errors.
pub fn delete_tree(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let Ok(names) = disk.list(path) else { return disk.remove(path) };
    for name in names {
        delete_tree(disk, &path.join(name))?;
    }
    disk.remove_dir(path)
}

/// The directory that holds those of the shards other than 0.
pub const SHARDS_DIR: &str = "shards";
