//! An in-memory FUSE file system for tests that loses unsynced writes on command.
//!
//! It behaves like a disk behind a page cache: a write is readable at once, but only an fsync makes it durable.
//! [`LossyFs::lose_power`] simulates a power loss: each pending write is kept, dropped or torn at sector boundaries, and
//! each pending name change is kept or dropped, regardless of order. It can also inject sync and write errors, a full
//! disk, stalls and a write rate. The real binary and shell tools run on it at full speed. It does not depend on the broker.
//!
//! A test mounts it, starts a process on it, kills the process, triggers a seeded power loss, and restarts the process. No
//! remount is needed: handles opened before the power loss become stale.
//!
//! # Limits
//! Hard and symbolic links, special files, shared memory maps and `O_SYNC` are rejected. Timestamps and owners are not
//! stored. `sync(2)` and `syncfs(2)` make nothing durable. The kernel blocks writes to a file while it is being synced, so
//! a process that wrongly treats such a write as covered by the sync is not caught here.
//!
//! # Where to start reading
//! [`mount`](LossyFs) has the test's handle. `file` holds one file's durable, visible and pending bytes, `names` does the
//! same for directories, and `power` reports what a power loss did to both. `inodes` joins them into a tree, and `blocks`
//! tracks space. `operations` handles FUSE requests and `sync` implements fsync. `state` holds the tree, `handles` and
//! `faults` under one lock.

mod blocks;
mod faults;
mod file;
mod handles;
mod inodes;
mod kernel;
mod mount;
mod names;
mod operations;
mod power;
mod state;
mod sync;

pub use mount::LossyFs;
pub use power::Loss;
