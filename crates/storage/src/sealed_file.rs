//! Small files that are checksummed as a whole and replaced atomically.
//!
//! The layout is a magic of 4 bytes, the version as a little-endian u16, the body, and the little-endian CRC32C of all of that.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::Disk;

/// One kind of such a file.
#[derive(Clone, Copy, Debug)]
pub struct SealedFile {
    /// Its name in its directory.
    pub name: &'static str,
    /// Its first bytes.
    pub magic: [u8; 4],
}

/// Why a sealed file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SealedFileError {
    /// The disk failed.
    #[error("cannot {doing} {}", .path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        source: io::Error,
    },
    /// The file is corrupt or truncated (P11).
    #[error("{} is damaged: it fails its checksum or is truncated", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// The file is intact, but this build does not know its version (P11).
    #[error("{} has version {found}; this build reads version {VERSION}", .path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version found.
        found: u16,
    },
}

impl SealedFile {
    /// Reads the file and passes its body to `decode`. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Disk errors; [`SealedFileError::Damaged`] also if `decode` rejects the body.
    pub fn read<T>(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, SealedFileError> {
        let path = dir.join(self.name);
        let failed = |source| SealedFileError::Io { doing: "read", path: path.clone(), source };
        let file = match disk.open_to_read(&path) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            opened => opened.map_err(failed)?,
        };
        // A longer file fails its checksum.
        let mut bytes = vec![0; file.len().map_err(failed)?.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0).map_err(failed)?;
        let sealed = bytes.split_last_chunk().filter(|(rest, crc)| crc32c::crc32c(rest).to_le_bytes() == **crc);
        match sealed.and_then(|(rest, _)| rest.strip_prefix(&self.magic)?.split_first_chunk()) {
            Some((version, _)) if u16::from_le_bytes(*version) != VERSION => {
                Err(SealedFileError::UnknownVersion { path, found: u16::from_le_bytes(*version) })
            }
            found => found.and_then(|(_, body)| decode(body)).map(Some).ok_or(SealedFileError::Damaged { path }),
        }
    }

    /// Writes the file as `NAME.new`, and renames it.
    ///
    /// # Durability
    /// The file and its name. After a crash, the directory holds either the previous file or this one.
    /// # Errors
    /// Disk errors.
    pub fn write(&self, disk: &dyn Disk, dir: &Path, body: &[u8]) -> Result<(), SealedFileError> {
        let mut bytes = [&self.magic[..], &VERSION.to_le_bytes(), body].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        let (path, unfinished) = (dir.join(self.name), dir.join(format!("{}.new", self.name)));
        let write = || {
            if disk.exists(&unfinished)? {
                disk.remove(&unfinished)?;
            }
            let file = disk.create_new(&unfinished)?;
            file.write_all_at(&bytes, 0)?;
            file.sync_data()?;
            disk.rename(&unfinished, &path)?;
            disk.sync_dir(dir)
        };
        write().map_err(|source| SealedFileError::Io { doing: "write", path: path.clone(), source })
    }
}

const VERSION: u16 = 1;
const FILE_BYTES_MAX: u64 = 256 << 20;
