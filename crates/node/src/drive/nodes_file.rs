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

#[cfg(test)]
mod tests {
    use mortarmq_storage::MemoryDisk;
    use std::assert_matches;

    use super::*;

    #[test]
    fn p11_version_1_bytes_are_pinned_and_checked() {
        let (disk, dir, table) =
            (MemoryDisk::new(), Path::new("data"), NodeTable { version: 5, ..NodeTable::default() });
        disk.create_dir_all(dir).unwrap();
        write_nodes(&disk, dir, [7; 16], &table).unwrap();
        let (path, body) =
            (dir.join(NODES_FILE), [&b"MMQT\x01\0"[..], &[7; 16], b"\0\0\0\0\0\0\0\x05\0\0\0\0"].concat());
        assert_eq!(disk.contents(&path).unwrap().split_last_chunk::<4>().unwrap().0, body);
        assert_eq!([[7; 16], [8; 16]].map(|cluster| read_nodes(&disk, dir, cluster).unwrap()), [Some(table), None]);
        for offset in 0..body.len() as u64 + 4 {
            let damaged = disk.after_process_kill();
            damaged.flip_bit(&path, offset, 0).unwrap();
            assert_matches!(read_nodes(&damaged, dir, [7; 16]), Err(SealedFileError::Damaged { .. }), "{offset}");
        }
    }
}
