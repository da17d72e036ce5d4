//! The `Disk` implementation backed by the operating system's file system.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustix::fs::statvfs;

use super::{Disk, DiskFile, Reread, freeing, parallel, platform};

/// The operating system's file system. Only their owner can access the files and directories that it creates.
///
/// # Source
/// fsync(2): a sync of a file does not make its name durable; that needs an fsync of the directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(named(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        platform::sync_all(&File::open(named(dir))?)
    }

    fn sync_all(&self, files: &[PathBuf], dirs: &[PathBuf]) -> Result<(), (PathBuf, io::Error)> {
        parallel::for_each(files, |path| self.open(path)?.sync_data())?;
        parallel::for_each(dirs, |dir| self.sync_dir(dir))
    }

    fn sync_open(&self, files: &BTreeMap<PathBuf, Arc<dyn DiskFile>>) -> Result<(), (PathBuf, io::Error)> {
        let paths: Vec<PathBuf> = files.keys().cloned().collect();
        parallel::for_each(&paths, |path| files[path].sync_data())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(named(dir))? {
            let name = entry?.file_name().into_string();
            names.push(name.map_err(|name| {
                io::Error::new(io::ErrorKind::InvalidData, format!("file name {name:?} is not UTF-8"))
            })?);
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE).open(path)?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::new(OpenOptions::new().read(true).write(true).open(path)?)))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::new(File::open(path)?)))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        freeing::remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::remove_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if from.parent() != to.parent() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "cannot rename across directories"));
        }
        std::fs::rename(from, to)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        named(path).try_exists()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let found = statvfs(named(dir))?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }
}

/// The permissions of a new file.
pub(super) const FILE_MODE: u32 = 0o600;

/// Takes the permissions of other users away from the directories that hold messages, which earlier releases left open.
/// The group keeps its permissions, because an operator may have granted them for backups.
///
/// # Errors
/// Any file system error. A missing directory is skipped.
pub fn make_private(data_dir: &Path) -> io::Result<()> {
    for dir in [crate::journal::JOURNAL_DIR, crate::checkpoint::CHECKPOINTS_DIR, crate::segment::TOPICS_DIR] {
        let dir = data_dir.join(dir);
        match std::fs::metadata(&dir).map(|found| found.permissions().mode()) {
            Ok(mode) if mode & 0o007 != 0 => std::fs::set_permissions(&dir, Permissions::from_mode(mode & !0o007))?,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Maps the empty path to `.`. It is the parent of a one-component relative path, but the OS does not accept it.
fn named(dir: &Path) -> &Path {
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}

/// The alignment of a direct write in the file: the largest logical block size of common devices.
///
/// # Source
/// open(2), "O_DIRECT".
const DIRECT_ALIGN_BYTES: usize = 4096;

/// The minimum size of a direct write of bytes that may be read soon. A smaller one goes through the page cache.
///
/// # Source
/// docs/internals/storage.md.
pub(super) const DIRECT_MIN_BYTES: usize = 128 << 10;

/// Cached bytes go to the device in steps of this size. Left to one large sync, they would stall the journal.
const WRITEBACK_STEP_BYTES: u64 = 64 << 10;

/// The unit of `st_blocks` in stat(2).
const STAT_BLOCK_BYTES: u64 = 512;

struct RealFile {
    file: File,
    /// The descriptor for direct writes, if they are possible. Partition files do not keep one, because there are so many.
    direct: OnceLock<Option<File>>,
}

impl DiskFile for RealFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(&self.file, buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(&self.file, bytes, offset)
    }

    fn write_bulk_at(&self, bytes: &[u8], offset: u64, reread: Reread) -> io::Result<()> {
        match reread {
            Reread::Likely if bytes.len() < DIRECT_MIN_BYTES => self.write_behind_at(bytes, offset),
            Reread::Likely => self.write_direct_at(platform::open_direct(&self.file).as_ref(), bytes, offset),
            Reread::Unlikely => {
                let direct = self.direct.get_or_init(|| platform::open_direct(&self.file));
                self.write_direct_at(direct.as_ref(), bytes, offset)
            }
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        platform::sync_data(&self.file)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        // XFS wants free space for the whole range, even for the part that is allocated already.
        let metadata = self.file.metadata()?;
        let has_holes = metadata.blocks() * STAT_BLOCK_BYTES < metadata.len();
        let start = if has_holes { 0 } else { metadata.len() };

        if start >= bytes || platform::allocate(&self.file, start..bytes)? { Ok(()) } else { self.fill(bytes) }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

impl RealFile {
    const fn new(file: File) -> Self {
        Self { file, direct: OnceLock::new() }
    }

    /// Writes to the page cache, and starts the writeback.
    fn write_behind_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)?;

        // Only whole steps: the next append would dirty the last page again.
        let step_start = |offset: u64| offset - offset % WRITEBACK_STEP_BYTES;
        platform::start_writeback(&self.file, step_start(offset)..step_start(offset + bytes.len() as u64));
        Ok(())
    }

    /// Writes whole blocks past the page cache where that is possible, and everything else through it.
    fn write_direct_at(&self, direct: Option<&File>, bytes: &[u8], offset: u64) -> io::Result<()> {
        let aligned = offset.next_multiple_of(DIRECT_ALIGN_BYTES as u64);
        let Some((direct, (head, rest))) = direct.zip(bytes.split_at_checked((aligned - offset) as usize)) else {
            return self.write_behind_at(bytes, offset);
        };
        let (blocks, tail) = rest.split_at(rest.len() - rest.len() % DIRECT_ALIGN_BYTES);

        self.write_all_at(head, offset)?;
        self.write_blocks_at(direct, blocks, aligned)?;
        self.write_all_at(tail, aligned + blocks.len() as u64)
    }

    /// Writes to the direct descriptor, or through the page cache if the device refuses.
    fn write_blocks_at(&self, direct: &File, blocks: &[u8], offset: u64) -> io::Result<()> {
        if platform::write_direct_at(direct, blocks, offset)? { Ok(()) } else { self.write_behind_at(blocks, offset) }
    }

    /// Extends the file by writing zeros, for file systems without `fallocate`.
    fn fill(&self, bytes: u64) -> io::Result<()> {
        self.write_zeros(self.len()?..bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::{DIRECT_MIN_BYTES, DiskFile, RealFile, Reread};

    /// Bytes that this thread has read from a device so far; 0 if the system does not count them.
    fn fetched_bytes() -> usize {
        let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
        counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0)
    }

    /// How much of a file is not in the page cache.
    fn uncached_bytes(file: &RealFile) -> usize {
        let (mut all, before) = (vec![0; file.len().expect("length") as usize], fetched_bytes());
        file.read_exact_at(&mut all, 0).expect("read");
        fetched_bytes() - before
    }

    #[test]
    fn a_large_buffer_goes_past_the_page_cache_and_a_small_one_into_it() {
        let written = |bytes, reread| {
            let file = RealFile::new(tempfile::tempfile().expect("a temporary file"));
            file.write_bulk_at(&vec![7; bytes], 100, reread).expect("written");
            file
        };
        let dropped = written(DIRECT_MIN_BYTES / 2, Reread::Likely);
        dropped.sync_data().expect("synced");
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&dropped.file, 0, None, rustix::fs::Advice::DontNeed).expect("advised");
        if uncached_bytes(&dropped) < DIRECT_MIN_BYTES / 2 {
            return writeln!(std::io::stderr(), "SKIPPED: reads from a device are not counted here").expect("open");
        }
        // Reading may also fetch a block of file system metadata.
        let least = DIRECT_MIN_BYTES;
        assert!(uncached_bytes(&written(least - 1, Reread::Likely)) < least / 2);
        assert!(uncached_bytes(&written(least, Reread::Likely)) > least / 2);
        assert!(uncached_bytes(&written(least / 4, Reread::Unlikely)) > least / 8);
    }

    #[test]
    fn other_users_cannot_read_new_files_or_the_directories_of_an_earlier_release() {
        use super::{Disk, Permissions, PermissionsExt, RealDisk, make_private};
        let folder = tempfile::tempdir().expect("a temporary directory");
        let data = folder.path().join("data");
        let mode = |name| std::fs::metadata(data.join(name)).expect("it exists").permissions().mode() & 0o777;
        let _lock = crate::DirectoryLock::acquire(&data).expect("locked");
        RealDisk.create_dir_all(&data.join("topics/1")).expect("created");
        RealDisk.create_new(&data.join("topics/1/file")).expect("created");
        assert_eq!(["", "topics", "topics/1", "topics/1/file", "lock"].map(mode), [0o700, 0o700, 0o700, 0o600, 0o600]);
        std::fs::set_permissions(data.join("topics"), Permissions::from_mode(0o755)).expect("changed");
        make_private(&data).expect("changed");
        assert_eq!(mode("topics"), 0o750);
    }

    #[test]
    fn what_a_device_does_not_take_directly_goes_through_the_page_cache() {
        let file = RealFile::new(tempfile::tempfile().expect("a temporary file"));
        file.write_bulk_at(b"no whole block", 3, Reread::Unlikely).expect("written");
        let mut found = [1; 17];
        file.read_exact_at(&mut found, 0).expect("read");
        assert_eq!(&found, b"\0\0\0no whole block");

        if let Some(direct) = super::platform::open_direct(&file.file) {
            file.write_blocks_at(&direct, b"is not aligned", 3).expect("a refusal is not a failed write");
            file.read_exact_at(&mut found, 0).expect("read");
            assert_eq!(&found, b"\0\0\0is not aligned");
        }
    }

    #[test]
    fn where_room_cannot_be_taken_zeros_are_written() {
        let file = RealFile::new(tempfile::tempfile().expect("a temporary file"));
        file.write_all_at(&[7; 10], 0).expect("written");
        file.fill((2 << 20) + 5).expect("filled");
        assert_eq!(file.len().expect("length"), (2 << 20) + 5);
        let mut start = [1; 12];
        file.read_exact_at(&mut start, 0).expect("read");
        assert_eq!(start, [7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 0, 0]);
    }
}
