//! The file `nodes`: a copy of the node table that a node can read before it has recovered.
//!
//! It is a [`SealedFile`] with the magic `MMQT`. Its body is the cluster id (16 bytes) and the encoded table.

use std::path::Path;

use mortarmq_shard::NodeTable;
use mortarmq_storage::{Disk, SealedFile, SealedFileError};

/// Reads the table; `None` if there is none, or it is of another cluster.
///
/// # Errors
/// If the file is damaged or cannot be read.
pub fn read_nodes(
    disk: &dyn Disk,
    data_dir: &Path,
    cluster_id: [u8; 16],
) -> Result<Option<NodeTable>, SealedFileError> {
    let found = NODES.read(disk, data_dir, |body| {
        let (id, table) = body.split_first_chunk::<16>()?;
        Some((*id, NodeTable::decode(table)?))
    })?;
    Ok(found.filter(|(id, _)| *id == cluster_id).map(|(_, table)| table))
}

/// Replaces the table.
///
/// # Durability
/// The file and its name.
/// # Errors
/// Disk errors.
pub fn write_nodes(
    disk: &dyn Disk,
    data_dir: &Path,
    cluster_id: [u8; 16],
    table: &NodeTable,
) -> Result<(), SealedFileError> {
    let mut body = cluster_id.to_vec();
    table.encode(&mut body);
    NODES.write(disk, data_dir, &body)
}

/// The name of the file. It exists only once the membership has changed.
pub const NODES_FILE: &str = "nodes";
const NODES: SealedFile = SealedFile { name: NODES_FILE, magic: *b"MMQT" };
