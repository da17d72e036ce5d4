//! FUSE request handlers.
//!
//! Kernel caching is disabled: entries and attributes have a TTL of zero, and file I/O bypasses the page cache. Data
//! dropped by a power loss therefore never reappears. Locks (`flock`, `fcntl`) are left to the kernel.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::Duration;

use fuser::{
    AccessFlags, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use rustix::fs::OFlags;

use crate::blocks::BLOCK_BYTES;
use crate::inodes::{MAX_NAME_BYTES, NewNode};
use crate::state::{Shared, State};

/// The time for which the kernel may cache a reply.
const NO_TIME: Duration = Duration::ZERO;

/// Inode numbers are never reused, so they need no generation.
const GENERATION: Generation = Generation(0);

/// The block count that `statfs` reports when capacity is unlimited: far more than fits in memory.
const UNLIMITED_BLOCKS: u64 = (1 << 40) / BLOCK_BYTES as u64;

/// Inodes that `statfs` reports as free; nothing limits them.
const FREE_INODES: u64 = 1 << 20;

/// Serves FUSE requests from the shared state.
pub(crate) struct Operations(pub(crate) Arc<Shared>);

impl Operations {
    fn with<T>(&self, act: impl FnOnce(&mut State) -> Result<T, Errno>) -> Result<T, Errno> {
        act(&mut self.0.lock())
    }

    fn make(&self, parent: INodeNo, name: &OsStr, node: NewNode, mode: Mode) -> Result<FileAttr, Errno> {
        self.with(|state| {
            let inode = state.inodes.make(parent.0, name, node, mode.bits())?;
            state.inodes.attributes(inode)
        })
    }
}

impl Filesystem for Operations {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let answer = self.with(|state| {
            let inode = *state.inodes.listing(parent.0)?.get(name).ok_or(Errno::ENOENT)?;
            state.inodes.attributes(inode)
        });
        answer_entry(reply, answer);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        answer_attributes(reply, self.with(|state| state.inodes.attributes(inode.0)));
    }

    fn setattr(&self, _: &Request, inode: INodeNo, change: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let answer = self.with(|state| {
            if let Some(mode) = change.mode {
                state.inodes.set_permissions(inode.0, mode.bits())?;
            }
            if let Some(size) = change.size {
                state.inodes.set_len(inode.0, size)?;
            }
            state.inodes.attributes(inode.0)
        });
        answer_attributes(reply, answer);
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if kind != FileType::RegularFile {
            return reply.error(Errno::EOPNOTSUPP);
        }
        answer_entry(reply, self.make(parent, name, NewNode::File, mode));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        answer_entry(reply, self.make(parent, name, NewNode::Directory, mode));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer_empty(reply, self.with(|state| state.inodes.remove(parent.0, name, NewNode::File)));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer_empty(reply, self.with(|state| state.inodes.remove(parent.0, name, NewNode::Directory)));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if flags.bits() & !RENAME_NOREPLACE != 0 {
            return reply.error(Errno::EINVAL);
        }
        let replaces = flags.is_empty();
        let (from, to) = ((parent.0, name), (new_parent.0, new_name));
        answer_empty(reply, self.with(|state| state.inodes.rename(from, to, replaces)));
    }

    fn open(&self, _: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        if is_refused(flags) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        // For O_TRUNC, the kernel truncates the file with a separate setattr.
        match self.with(|state| state.open(inode.0)) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO),
            Err(error) => reply.error(error),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        if is_refused(flags) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        match self.with(|state| state.create(parent.0, name, mode.bits())) {
            Ok((attributes, handle)) => {
                let handle = FileHandle(handle);
                reply.created(&NO_TIME, &attributes, GENERATION, handle, FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(error) => reply.error(error),
        }
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.with(|state| state.read(handle.0, offset, size as usize)) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let wait = self.0.lock().faults.charge(bytes.len());
        std::thread::sleep(wait);

        // For O_APPEND, the kernel has already set the offset to the end of the file.
        match self.with(|state| state.write(handle.0, offset, bytes)) {
            Ok(written) => reply.written(written as u32),
            Err(error) => reply.error(error),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.lock().close(handle.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.sync(handle.0, reply);
    }

    fn opendir(&self, _: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.with(|state| state.open(inode.0)) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(error) => reply.error(error),
        }
    }

    fn readdir(&self, _: &Request, _: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let first = usize::try_from(offset).unwrap_or(usize::MAX);
        let mut state = self.0.lock();
        let (directory, entries) = match state.entries(handle.0, first) {
            Ok(found) => found,
            Err(error) => return reply.error(error),
        };
        // The kernel resolves ".." itself, so that entry may carry any inode number.
        let dots = [".", ".."].map(|name| (directory, true, OsStr::new(name)));
        let names = entries.iter().map(|entry| (entry.inode, entry.is_directory, entry.name.as_os_str()));
        for (at, (inode, is_directory, name)) in dots.into_iter().chain(names).enumerate().skip(first) {
            let kind = if is_directory { FileType::Directory } else { FileType::RegularFile };
            if reply.add(INodeNo(inode), at as u64 + 1, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.0.lock().close(handle.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.sync(handle.0, reply);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let state = self.0.lock();
        let (space, inodes) = (state.inodes.space(), state.inodes.count());
        let blocks = space.capacity_blocks.unwrap_or(UNLIMITED_BLOCKS);
        let free = blocks.saturating_sub(space.used_blocks);
        let (block_bytes, name_bytes) = (BLOCK_BYTES as u32, MAX_NAME_BYTES as u32);
        reply.statfs(blocks, free, free, inodes + FREE_INODES, FREE_INODES, block_bytes, name_bytes, block_bytes);
    }

    fn access(&self, _: &Request, inode: INodeNo, _: AccessFlags, reply: ReplyEmpty) {
        answer_empty(reply, self.with(|state| state.inodes.attributes(inode.0).map(drop)));
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        if mode.bits() & !FALLOC_FL_KEEP_SIZE != 0 {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let range = offset..offset.saturating_add(length);
        let answer = self.with(|state| {
            let inode = state.handles.find(handle.0)?.inode;
            state.inodes.reserve(inode, range, mode.is_empty())
        });
        answer_empty(reply, answer);
    }
}

/// Whether the flags ask for synchronous writes. These are not modeled, so they are rejected rather than faked.
fn is_refused(flags: OpenFlags) -> bool {
    OFlags::from_bits_retain(flags.0.cast_unsigned()).contains(OFlags::DSYNC)
}

fn answer_entry(reply: ReplyEntry, answer: Result<FileAttr, Errno>) {
    match answer {
        Ok(attributes) => reply.entry(&NO_TIME, &attributes, GENERATION),
        Err(error) => reply.error(error),
    }
}

fn answer_attributes(reply: ReplyAttr, answer: Result<FileAttr, Errno>) {
    match answer {
        Ok(attributes) => reply.attr(&NO_TIME, &attributes),
        Err(error) => reply.error(error),
    }
}

pub(crate) fn answer_empty(reply: ReplyEmpty, answer: Result<(), Errno>) {
    match answer {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

// Linux's values in FUSE requests. The libraries define them only when they are compiled for Linux.
const RENAME_NOREPLACE: u32 = 1;
const FALLOC_FL_KEEP_SIZE: i32 = 1;
