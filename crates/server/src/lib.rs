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
mod admin_listener;
mod certificates;
mod clock;
pub mod config;
mod connection;
mod courier;
mod event;
mod file_system;
mod inbox;
mod journal_writer;
mod listener;
mod machine;
pub mod metrics;
mod open_files;
mod outlet;
mod peers;
mod random;
mod read_pool;
mod recover;
mod relay;
mod room;
mod scrub_thread;
mod segment_thread;
pub mod server;
mod shard_loop;
mod shard_threads;
mod shared;
mod sockets;
mod standing;
mod threads;
mod turn_away;
mod web_socket;

/// Checking a data directory that no node uses, for the command that does it.
pub use mortarmq_storage::{DirectoryLock, Finding, LockError, RealDisk, Summary, VerifyError, verify};

/// Who may do what, for the commands that make tokens.
pub use mortarmq_http::access;

pub use config::{Config, ConfigError, Origin, Source};
pub use file_system::{FileSystem, Keeps, file_system, known_file_system};
pub use machine::free_bytes;
pub use mortarmq_node::drive::{ForeignData, RecoverError};
pub use open_files::{FILES_WANTED, TooFewFiles, client_places};
pub use peers::AssemblyError;
pub use recover::RecoverySummary;
pub use server::{Addresses, Running, Server, StartError};
pub use sockets::Sockets;
pub use threads::EXIT_DISK_FAILED;
pub use web_socket::Origins;
