//! The production driver: threads, TCP, the admin listener and metrics. It supplies I/O, time and threads, and implements no rule
//! of the contract: any decision that could be right in one driver and wrong in another belongs in `mortarmq-node`.
//!
//! | thread | location | role |
//! |---|---|---|
//! | shard | `runtime/shard_threads.rs` | runs `runtime/shard_loop.rs`; writes and fsyncs batches (`disk/journal_writer.rs`) |
//! | standby | `runtime/shard_threads.rs` | runs the loop for urgent events during a journal write |
//! | segment writer | `disk/segment_writer.rs` | appends records and ledger events after they are journaled |
//! | scrub | `disk/scrub.rs` | slowly rereads all data and reports corruption |
//! | read pool | `disk/read_pool.rs` | reads payloads for deliveries, peeks and traces |
//! | disk watch | `disk/space_watch.rs` | checks free disk space once a second |
//! | certificates | `cluster/certificates/watch.rs` | reloads changed TLS files |
//! | tokio | `listener.rs`, `admin/`, `cluster/` | the listeners, which run the protocol adapters; peer links |
//!
//! Reading order: [`server`] (start and stop), `disk/recovery.rs` (journal to node), `event.rs`, `inbox.rs` and `shard_loop.rs`
//! in `runtime/`. The rest: [`config`] (node configuration), `metrics` (Prometheus), `host/` (OS queries).

mod admin;
mod cluster;
pub mod config;
mod disk;
mod host;
mod listener;
pub mod metrics;
mod runtime;
pub mod server;

/// Offline work on data directories and backups, for the command line.
pub use mortarmq_storage::{
    DirectoryLock, Disk, Finding, LockError, RealDisk, Summary, VerifyError, backup, make_private,
};

pub use mortarmq_service::access;
/// Access control, for the commands that create tokens.
pub use mortarmq_service::access::audit::TARGET as AUDIT_TARGET;

/// Schema comparison, so that `topology` sees a change only where the broker does.
pub use mortarmq_service::schema;

pub use cluster::peers::BootstrapError;
pub use config::{Config, ConfigError, Origin, Source};
pub use disk::recovery::RecoverySummary;
pub use host::file_system::{Backing, FileSystem, file_system, known_file_system};
pub use host::machine::free_bytes;
pub use host::open_files::{FILES_WANTED, TooFewFiles, client_permits};
pub use mortarmq_http::CrossSiteGuard;
pub use mortarmq_native::Origins;
pub use mortarmq_node::drive::{
    ClusterRestore, Extent, ForeignData, RecoverError, RestoreError, Restored, ShardRestore, describe_damage,
    replica_dir, restore, restore_shard, verify,
};
pub use mortarmq_service::{backoff_warning, check_binding, check_exchange};
pub use mortarmq_shard::LinkError;
pub use mortarmq_shard::names::name_key;
pub use mortarmq_shard::queue::QueueSettingError;
pub use mortarmq_shard::recurring::check_name as check_schedule_name;
pub use mortarmq_shard::settings::Preset;
pub use mortarmq_shard::settings::{Scope, Setting, SettingsPatch, canonical_key};
pub use mortarmq_shard::state::links::{CHILDREN_MAX, LINK_DELAY_MAX_MS, RETENTION_MARGIN_MS};
pub use mortarmq_sqs::config as sqs_config;
pub use mortarmq_sqs::is_key_id as is_sqs_key_id;
pub use runtime::sockets::Sockets;
pub use runtime::threads::EXIT_DISK_FAILED;
pub use server::{Addresses, Running, Server, StartError};
