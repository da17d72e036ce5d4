//! The errors of a starting node.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use mortarmq_node::drive::{ForeignData, RecoverError};
use mortarmq_storage::LockError;
use mortarmq_transport::FileFault;
use mortarmq_types::NodeId;

use super::READY_TIME;
use crate::cluster::peers::BootstrapError;
use crate::host::open_files::TooFewFiles;

/// The reason why a node failed to start, or to apply new `peers`.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is in use, or cannot be locked.
    #[error("cannot use the data directory")]
    Lock(#[source] LockError),
    /// The disk reserve file cannot be used.
    #[error("cannot use the disk reserve in {}", .path.display())]
    Reserve {
        /// The data directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The disk is full, the reserve is used up, and recovery must write more than it may hold in memory.
    #[error(
        "the disk is full: {} needs at least {} MiB more to start; free some space and start again, no data is lost",
        .path.display(), .bytes.div_ceil(1 << 20)
    )]
    NoSpace {
        /// The data directory.
        path: PathBuf,
        /// The bytes left to write when the start failed, or one growth step of a journal file.
        bytes: u64,
    },
    /// The data belongs to another node, or its owner cannot be determined.
    #[error("this node cannot use the data directory")]
    ForeignData(#[source] ForeignData),
    /// The node cannot join its cluster.
    #[error("this node cannot join its cluster")]
    Bootstrap(#[source] BootstrapError),
    /// The data belongs to a cluster of several nodes, but the configuration is that of a single node.
    #[error("this node's cluster has other nodes: set peers and peer_secret")]
    NoPeers,
    /// The configuration is the only source of a member's address, and lacks it.
    #[error("node {0} is in this cluster but not in peers: keep it there until mortarmq members remove has finished")]
    PeerMissing(NodeId),
    /// A running node cannot apply this configuration.
    #[error("{0}: restart the node")]
    NeedsRestart(&'static str),
    /// The directory of a replica is older than the placement table's record of it.
    #[error("{} is an old copy that was replaced: delete it, and the node fetches the shard again", .0.display())]
    ReplicaReplaced(PathBuf),
    /// The shard is being recovered on this node.
    #[error("it is being recovered: stop this node, and run mortarmq restore --shard {0} (runbook RB-8)")]
    AwaitsRestore(mortarmq_types::ShardId),
    /// Recovery failed.
    #[error(transparent)]
    Recover(RecoverError),
    /// The boot id cannot be read.
    #[error("cannot read the boot id")]
    Boot(#[source] io::Error),
    /// The system's random number generator failed.
    #[error("cannot read from the system's random number generator: {0}")]
    Random(String),
    /// The system allows too few open files.
    #[error("not enough file descriptors")]
    OpenFiles(#[source] TooFewFiles),
    /// A thread cannot be spawned.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    /// The node did not become ready in time.
    #[error("the node did not become ready within {} s; see its log", READY_TIME.as_secs())]
    NotReady,
    /// The TLS files cannot be used.
    #[error("cannot set up TLS (tls_cert, tls_key)")]
    Tls(#[source] FileFault),
    /// The TLS files for peer links cannot be used.
    #[error("cannot set up TLS between nodes (peer_tls_cert, peer_tls_key, peer_tls_ca)")]
    PeerTls(#[source] FileFault),
    /// A listener cannot be opened.
    #[error("cannot listen on {address} ({key})")]
    Bind {
        /// The configuration key of the address.
        key: &'static str,
        address: SocketAddr,
        source: io::Error,
    },
}
