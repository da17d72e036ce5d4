//! The state that all connections share, and their interface to the process.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_service::Queue;
use mortarmq_shard::NodeAddresses;
use mortarmq_types::NodeId;
use mortarmq_wire::{ErrorCode, Op};

use crate::connection::deadlines::Timeouts;

/// The wire protocol of one node.
pub struct Api {
    pub(crate) queue: Arc<Queue>,
    pub(crate) process: Box<dyn Process>,
    pub(crate) config: Config,
}

/// The node's identity and limits.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node_id: NodeId,
    pub cluster_id: [u8; 16],
    /// The address of its client listener.
    pub client_address: SocketAddr,
    /// The longest that a PULL waits.
    pub poll_max_wait_ms: u16,
    /// The connection timeouts.
    pub timeouts: Timeouts,
}

/// The process that serves the protocol.
pub trait Process: Send + Sync + 'static {
    /// All nodes of the cluster; none on a single node.
    fn nodes(&self) -> Vec<(NodeId, NodeAddresses)>;

    /// Counts a response; no code means OK.
    fn count_request(&self, op: Op, code: Option<ErrorCode>);

    /// Counts messages that were duplicates, and messages that had nothing to deduplicate them by.
    fn count_publish(&self, deduplicated: u64, not_idempotent: u64);

    /// Records the time from reading a request to its successful response.
    fn count_commit(&self, waited: Duration);

    /// Records the time from a message's publish to its ack.
    fn count_ack(&self, after_publish: Duration);
}

impl Api {
    /// Creates the adapter on top of the queue service.
    pub fn new(queue: Arc<Queue>, process: impl Process, config: Config) -> Arc<Self> {
        Arc::new(Self { queue, process: Box::new(process), config })
    }
}
