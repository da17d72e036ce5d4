//! The file operations that differ between operating systems, on Linux.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use memmap2::MmapMut;
use rustix::fs::{Advice, FallocateFlags, Mode, OFlags, fadvise, fallocate, open};
use rustix::io::Errno;

/// Makes a file's bytes and length durable.
pub(super) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes a file or directory durable, with all of its metadata.
pub(super) fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Starts writing the dirty pages of a range, without waiting for them.
///
/// # Source
/// posix_fadvise(2): `POSIX_FADV_DONTNEED` may write dirty pages back, which Linux does, and frees only clean ones.
/// `sync_file_range` would free none, but needs unsafe code.
pub(super) fn start_writeback(file: &File, range: Range<u64>) {
    if let Some(bytes) = NonZeroU64::new(range.end - range.start) {
        // Without the hint, the next sync writes these pages.
        let _ = fadvise(file, range.start, Some(bytes), Advice::DontNeed);
    }
}

/// Allocates a range of a file. Returns `false` if the file system cannot do that.
///
/// # Source
/// fallocate(2): without flags, it allocates the blocks and extends the file.
pub(super) fn allocate(file: &File, range: Range<u64>) -> io::Result<bool> {
    loop {
        match fallocate(file, FallocateFlags::empty(), range.start, range.end - range.start) {
            Ok(()) => return Ok(true),
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Opens a file again with `O_DIRECT`, if its file system allows that. The flag applies to a descriptor, and readers share the
/// first one. This works even if the file was renamed or unlinked.
pub(super) fn open_direct(file: &File) -> Option<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    open(path, OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty()).ok().map(File::from)
}

/// Writes to a descriptor from [`open_direct`]. Returns `false` if it refuses, and the caller must then write all of the bytes.
///
/// # Source
/// write(2): `EINVAL` for insufficient alignment, before anything is written. Any other error is a failed write, which a retry
/// must not mask (failure rule 2).
pub(super) fn write_direct_at(direct: &File, blocks: &[u8], offset: u64) -> io::Result<bool> {
    let written = with_huge_page(|page| {
        blocks.chunks(page.len()).zip((offset..).step_by(page.len())).try_for_each(|(piece, offset)| {
            let staged = &mut page[..piece.len()];
            staged.copy_from_slice(piece);
            direct.write_all_at(staged, offset)
        })
    });
    match written {
        None => Ok(false),
        Some(Err(error)) if Errno::from_io_error(&error) == Some(Errno::INVAL) => Ok(false),
        Some(written) => written.map(|()| true),
    }
}

/// Calls `action` with this thread's buffer for direct writes. Returns `None` if the buffer cannot be mapped.
///
/// A direct write needs aligned memory, and the device handles each physically contiguous range separately. Copying the bytes
/// into one huge page costs less than sending hundreds of small pages.
fn with_huge_page<T>(action: impl FnOnce(&mut [u8]) -> T) -> Option<T> {
    thread_local! {
        // Twice the size, so that it contains an aligned page. The rest is never touched, so it uses no memory.
        static MAPPING: RefCell<Option<MmapMut>> = RefCell::new(MmapMut::map_anon(2 * HUGE_PAGE_BYTES).ok().inspect(|mapping| {
            // Small pages work too.
            let _ = mapping.advise(memmap2::Advice::HugePage);
        }));
    }
    MAPPING.with_borrow_mut(|mapping| {
        let mapping = mapping.as_mut()?;
        let start = mapping.as_ptr().align_offset(HUGE_PAGE_BYTES);
        Some(action(&mut mapping[start..start + HUGE_PAGE_BYTES]))
    })
}

const HUGE_PAGE_BYTES: usize = 2 << 20;
