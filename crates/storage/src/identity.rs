//! The identity file: records which node of which cluster a data directory belongs to (failure rule 4).
//!
//! `data_dir/identity` is created before any data. A cluster node is pending bootstrap until its first durable batch; one
//! that lost its data first requests readmission as the stored incarnation. Only the state changes, and the incarnation
//! until readmitted. The file is one little-endian header. Magic, version and length have the same offsets in every
//! version, and the last field is a checksum of the whole, so an unknown version can be distinguished from damage:
//!
//! | offset | field | meaning, or the fault it detects |
//! |---|---|---|
//! | 0 | magic `MMQI`, version u16, header_bytes u16 | the exact file size; a truncated or extended file is rejected |
//! | 8 | cluster_id 16 bytes | a directory of another cluster |
//! | 24 | incarnation u32 | numbers the node's data directories from 1, so a new, empty one cannot pass for the old one |
//! | 28 | node_id u16 | a directory of another node |
//! | 30 | state u8, zero u8 | 1 final; 2 pending bootstrap (cluster may exist, empty journal is valid); 3 awaits readmission; 4 no replica |
//! | 32 | peer_count u16, then u16 each | node ids, ascending; detects a directory created with a different set of peers |
//! | end − 4 | crc u32 | CRC32C of all preceding bytes |

mod verify;

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use mortarmq_types::NodeId;

use crate::checkpoint::CHECKPOINTS_DIR;
use crate::disk::Disk;
use crate::journal::{JOURNAL_DIR, Journal};
use crate::segment::TOPICS_DIR;
pub(crate) use verify::{check, verify};

/// Which node of which cluster a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's ID, generated randomly when the cluster was created.
    pub cluster_id: [u8; 16],
    pub node_id: NodeId,
    /// Which of the node's data directories it is: a wiped or replaced one gets the next number.
    pub incarnation: u32,
    /// The node IDs in the configuration that the directory was created with, ascending.
    pub peers: Vec<NodeId>,
    /// The node's progress in joining the cluster.
    pub state: IdentityState,
}

/// A node's progress in joining its cluster with this data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityState {
    /// Data has been durable in the directory, so a missing journal means data loss.
    Made,
    /// Pending bootstrap: the node belongs to the cluster, but no data has been durable yet.
    Promise,
    /// The node is requesting readmission as this incarnation, and is not part of the cluster.
    Asks,
    /// The node has joined without a replica of shard 0, so the directory never has a journal.
    NoReplica,
}

/// Why an identity could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The disk failed.
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The file is corrupt. Nothing was changed (failure rule 3, P11).
    #[error("{} is damaged at offset {offset}: {what}", .path.display())]
    Corrupt {
        /// The identity file.
        path: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The file is intact but has a format version that this build does not support (P11).
    #[error("{} has version {found}; this build reads version {supported}", .path.display())]
    UnknownVersion {
        /// The identity file.
        path: PathBuf,
        /// The version found.
        found: u16,
        /// The version this build reads and writes.
        supported: u16,
    },
    /// A different identity already exists. It was left untouched.
    #[error("{} already identifies a different node, cluster or set of peers, and was not replaced", .path.display())]
    Another {
        /// The identity file.
        path: PathBuf,
    },
    /// The identity to write is invalid, which is a bug in the caller.
    #[error("invalid identity: {what}")]
    Invalid {
        /// The reason.
        what: &'static str,
    },
}

/// Whether a data directory holds data that requires an identity: a journal or its marker, checkpoints or topics.
///
/// # Errors
/// Any disk error.
pub fn has_data(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
    for dir in [JOURNAL_DIR, CHECKPOINTS_DIR, TOPICS_DIR] {
        let dir = data_dir.join(dir);
        if disk.exists(&dir)? && !disk.list(&dir)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(Journal::marked_newest(disk, data_dir)?.is_some())
}

impl Identity {
    /// The number of a node's first data directory.
    pub const FIRST_INCARNATION: u32 = 1;

    /// Reads the identity of a data directory. Returns `None` only if the file does not exist. Changes nothing.
    ///
    /// # Errors
    /// [`IdentityError::Corrupt`] or [`IdentityError::UnknownVersion`], with the path. Bytes that [`Identity::write`] did not
    /// write always produce one of these.
    /// # Source
    /// Failure rule 4; P11.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = data_dir.join(IDENTITY_FILE);
        let file = match disk.open_to_read(&path) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            opened => opened.map_err(failed("open", &path))?,
        };
        let file_bytes = file.len().map_err(failed("read", &path))?;
        // One byte beyond the longest identity is enough to reject a longer file.
        let mut bytes = vec![0; file_bytes.min(MAX_BYTES as u64 + 1) as usize];
        file.read_exact_at(&mut bytes, 0).map_err(failed("read", &path))?;
        parse(&path, &bytes).map(Some)
    }

    /// Writes this identity to a data directory, and creates the directory if needed. Succeeds if the identity is
    /// already there. The caller holds the [`crate::DirectoryLock`].
    ///
    /// The file is written under a temporary name, synced and renamed, so it is either complete or absent. The
    /// temporary file of an interrupted call is removed.
    ///
    /// # Durability
    /// The file, its name, and the name of the data directory.
    /// # Errors
    /// [`IdentityError::Another`] if a different identity exists, and the errors of [`Identity::read`] if a damaged one
    /// does; neither is touched. [`IdentityError::Invalid`] if the peers are too many or not ascending, or the
    /// incarnation is 0.
    /// # Source
    /// Failure rules 4 and 5.
    pub fn write(&self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        self.check().map_err(|what| IdentityError::Invalid { what })?;
        let (path, aside) = (data_dir.join(IDENTITY_FILE), data_dir.join(UNFINISHED_FILE));
        disk.create_dir_all(data_dir).map_err(failed("create", data_dir))?;
        let found = Self::read(disk, data_dir)?;
        if disk.exists(&aside).map_err(failed("check for", &aside))? {
            disk.remove(&aside).map_err(failed("remove", &aside))?;
        }
        match found {
            Some(found) if found != *self => return Err(IdentityError::Another { path }),
            // The process that renamed the file may have died before it synced the directory.
            Some(_) => {}
            None => self.put(disk, &aside, &path)?,
        }
        for dir in [Some(data_dir), data_dir.parent()].into_iter().flatten() {
            disk.sync_dir(dir).map_err(failed("sync", dir))?;
        }
        Ok(())
    }

    /// Makes a pending bootstrap final. Succeeds if it already is. Call this once the journal's first batch is durable and before
    /// acknowledging it: from then on, an empty journal means data loss.
    ///
    /// # Durability
    /// The file is replaced atomically: after a crash it holds either the pending or the final identity.
    /// # Errors
    /// As [`Identity::write`].
    /// # Source
    /// Failure rule 4.
    pub fn fulfil(&mut self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        let made = Self { state: IdentityState::Made, ..self.clone() };
        self.become_next(disk, data_dir, made)
    }

    /// Records that the other nodes admitted this incarnation. The node is now part of the cluster, with an empty journal.
    ///
    /// # Durability
    /// The file is replaced atomically: after a crash it holds either the readmission request or the pending bootstrap.
    /// # Errors
    /// As [`Identity::write`].
    /// # Source
    /// Failure rule 4; docs/internals/readmission.md.
    pub fn admit(&mut self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        let promise = Self { state: IdentityState::Promise, ..self.clone() };
        self.become_next(disk, data_dir, promise)
    }

    /// As [`Identity::admit`], for the replica that starts the log of a new shard as its only voter.
    ///
    /// # Errors
    /// As [`Identity::write`].
    pub fn admit_as_founder(&mut self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        let promise = Self { state: IdentityState::Promise, peers: vec![self.node_id], ..self.clone() };
        self.become_next(disk, data_dir, promise)
    }

    /// As [`Identity::admit`], for a node that joins without a replica.
    ///
    /// # Errors
    /// As [`Identity::write`].
    pub fn admit_without_replica(&mut self, disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
        let joined = Self { state: IdentityState::NoReplica, ..self.clone() };
        self.become_next(disk, data_dir, joined)
    }

    /// Requests readmission as another incarnation, because the requested one is not newer than all earlier ones.
    ///
    /// # Durability
    /// The file is replaced atomically: after a crash it holds either the old or the new incarnation.
    /// # Errors
    /// As [`Identity::write`].
    pub fn ask_as(&mut self, disk: &dyn Disk, data_dir: &Path, incarnation: u32) -> Result<(), IdentityError> {
        if self.state != IdentityState::Asks || incarnation == 0 {
            return Err(IdentityError::Invalid {
                what: "only a node that awaits readmission may request another incarnation",
            });
        }
        let next = Self { incarnation, ..self.clone() };
        self.become_next(disk, data_dir, next)
    }

    /// Replaces the stored identity with `next`. Succeeds if `next` is already stored.
    fn become_next(&mut self, disk: &dyn Disk, data_dir: &Path, next: Self) -> Result<(), IdentityError> {
        let (path, aside) = (data_dir.join(IDENTITY_FILE), data_dir.join(UNFINISHED_FILE));
        match Self::read(disk, data_dir)? {
            Some(found) if found == next => {}
            Some(found) if found == *self => {
                if disk.exists(&aside).map_err(failed("check for", &aside))? {
                    disk.remove(&aside).map_err(failed("remove", &aside))?;
                }
                next.put(disk, &aside, &path)?;
            }
            _ => return Err(IdentityError::Another { path }),
        }
        disk.sync_dir(data_dir).map_err(failed("sync", data_dir))?;
        *self = next;
        Ok(())
    }

    /// Writes the identity to a temporary file and renames it.
    fn put(&self, disk: &dyn Disk, aside: &Path, path: &Path) -> Result<(), IdentityError> {
        let file = disk.create_new(aside).map_err(failed("create", aside))?;
        file.write_all_at(&self.encode(), 0).map_err(failed("write", aside))?;
        file.sync_data().map_err(failed("sync", aside))?;
        disk.rename(aside, path).map_err(failed("rename", aside))
    }

    fn check(&self) -> Result<(), &'static str> {
        if self.incarnation < Self::FIRST_INCARNATION {
            return Err("the incarnation is 0");
        }
        if self.peers.len() > MAX_PEERS {
            return Err("too many peers");
        }
        if !self.peers.is_sorted_by(|first, second| first < second) {
            return Err("the peers are not in ascending order");
        }
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(LEAST_BYTES + self.peers.len() * PEER_BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_u16_le(VERSION);
        // `check` keeps both within u16.
        bytes.put_u16_le((LEAST_BYTES + self.peers.len() * PEER_BYTES) as u16);
        bytes.put_slice(&self.cluster_id);
        bytes.put_u32_le(self.incarnation);
        bytes.put_u16_le(self.node_id.get());
        bytes.put_u8(self.state.number());
        bytes.put_u8(0);
        bytes.put_u16_le(self.peers.len() as u16);
        for peer in &self.peers {
            bytes.put_u16_le(peer.get());
        }
        let crc = crc32c::crc32c(&bytes);
        bytes.put_u32_le(crc);
        bytes
    }
}

impl IdentityState {
    const ALL: [(u8, Self); 4] = [(1, Self::Made), (2, Self::Promise), (3, Self::Asks), (4, Self::NoReplica)];

    fn number(self) -> u8 {
        Self::ALL.iter().find(|(_, state)| *state == self).map_or(0, |(number, _)| *number)
    }

    fn of(number: u8) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == number).map(|(_, state)| *state)
    }
}

/// Parses the bytes of an identity file.
fn parse(path: &Path, bytes: &[u8]) -> Result<Identity, IdentityError> {
    let corrupt = |offset, what| IdentityError::Corrupt { path: path.to_path_buf(), offset, what };
    if bytes.len() < LEAST_HEADER_BYTES {
        return Err(corrupt(bytes.len() as u64, "the identity file is truncated"));
    }
    let (version, header_bytes) = ((&bytes[4..6]).get_u16_le(), usize::from((&bytes[6..8]).get_u16_le()));
    let header = bytes.get(..header_bytes).filter(|header| header.len() >= LEAST_HEADER_BYTES);
    let sound = header.and_then(|header| {
        let (fields, crc) = header.split_at(header_bytes - 4);
        (header.starts_with(MAGIC) && crc32c::crc32c(fields).to_le_bytes() == crc).then_some(fields)
    });
    let Some(fields) = sound else { return Err(corrupt(0, "the file fails its checksum or is truncated")) };
    if version != VERSION {
        return Err(IdentityError::UnknownVersion { path: path.to_path_buf(), found: version, supported: VERSION });
    }
    if bytes.len() > header_bytes {
        return Err(corrupt(header_bytes as u64, "trailing bytes after the identity"));
    }
    if header_bytes < LEAST_BYTES {
        return Err(corrupt(0, "the length does not match the version"));
    }
    let (mut fields, mut cluster_id) = (&fields[8..], [0; 16]);
    fields.copy_to_slice(&mut cluster_id);
    let (incarnation, node_id, state) = (fields.get_u32_le(), NodeId::new(fields.get_u16_le()), fields.get_u8());
    let state = IdentityState::of(state).ok_or_else(|| corrupt(STATE_AT, "the state field has an unknown value"))?;
    fields.advance(3);
    let peers = fields.as_chunks::<PEER_BYTES>().0.iter().map(|peer| NodeId::new(u16::from_le_bytes(*peer))).collect();
    let identity = Identity { cluster_id, node_id, incarnation, peers, state };
    identity.check().map_err(|what| corrupt(0, what))?;
    // Re-encoding checks the skipped fields, and the length against the number of peers.
    if identity.encode() != bytes { Err(corrupt(0, "the fields are inconsistent")) } else { Ok(identity) }
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    let path = path.to_path_buf();
    move |source| IdentityError::Io { doing, path, source }
}

/// The identity file's name in the data directory.
/// The name of the file in a data directory.
pub const IDENTITY_FILE: &str = "identity";
/// The temporary name while the file is being written.
const UNFINISHED_FILE: &str = "identity.new";
const MAGIC: &[u8; 4] = b"MMQI";
/// The version written, and the only one read.
const VERSION: u16 = 1;
const STATE_AT: u64 = 30;
const PEER_BYTES: usize = 2;
/// Far more than any cluster has, and small enough for the file's length to fit its field.
const MAX_PEERS: usize = 1024;
/// Magic, version, length and checksum.
const LEAST_HEADER_BYTES: usize = 12;
/// The length of an identity without peers.
const LEAST_BYTES: usize = 8 + 16 + 4 + 2 + 2 + 2 + 4;
const MAX_BYTES: usize = LEAST_BYTES + MAX_PEERS * PEER_BYTES;
const _: () = assert!(MAX_BYTES <= u16::MAX as usize);

#[cfg(test)]
mod tests;
