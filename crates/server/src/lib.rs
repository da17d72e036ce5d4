//! The driver: threads, TCP, the admin listener, metrics. It moves bytes, time and threads, and holds no rule of the
//! contract: whatever could be right in one driver and wrong in another is decided in `mortarmq-node`.
//!
//! | thread | file | what it does |
//! |---|---|---|
//! | the shard's | `shard_threads.rs` | turns the loop (`shard_loop.rs`: events in, outputs out), and writes and fsyncs its batches (`journal_writer.rs`) |
//! | its stand-in | `shard_threads.rs` | turns the loop meanwhile, for what cannot wait |
//! | segment writer | `segment_thread.rs` | appends records and ledger events behind the journal |
//! | scrub | `scrub_thread.rs` | reads everything again, slowly, and names damage |
//! | read pool | `read_pool.rs` | reads payloads for deliveries, peeks and traces |
//! | disk watch | `room.rs` | looks once a second how full the disk is |
//! | tokio | `sockets.rs`, `listener.rs`, `connection/`, `web_socket/`, `admin.rs` | sockets and frames, the operator routes |
//!
//! Reading order: [`server`] (start and stop), `recover.rs` (journal to node), `event.rs`, `inbox.rs` and `shard_loop.rs`, then
//! `connection/mod.rs` (one task per connection) with `connection/intake.rs` (frames to requests) and
//! `connection/answers.rs` (answers to frames). [`config`] is what a node is told.

mod admin;
mod client;
mod cluster;
pub mod config;
mod disk;
mod host;
pub mod metrics;
mod runtime;
pub mod server;

/// Checking a data directory that no node uses, for the command that does it.
pub use mortarmq_storage::{DirectoryLock, Finding, LockError, RealDisk, Summary, VerifyError, verify};

/// Who may do what, for the commands that make tokens.
pub use mortarmq_http::access;

pub use client::sockets::Sockets;
pub use client::web_socket::Origins;
pub use cluster::peers::AssemblyError;
pub use config::{Config, ConfigError, Origin, Source};
pub use disk::recovery::RecoverySummary;
pub use host::file_system::{FileSystem, Keeps, file_system, known_file_system};
pub use host::machine::free_bytes;
pub use host::open_files::{FILES_WANTED, TooFewFiles, client_places};
pub use mortarmq_node::drive::{ForeignData, RecoverError};
pub use runtime::threads::EXIT_DISK_FAILED;
pub use server::{Addresses, Running, Server, StartError};
