//! The limit on proxied connections. Each takes a file descriptor on both nodes, in addition to the client's own.

use std::sync::Arc;

use mortarmq_node::{ErrorCode, Failure};
use mortarmq_types::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One slot for each connection that this node proxies to the leader, or that a follower proxies to it.
#[derive(Clone)]
pub(crate) struct ProxySlots {
    node: NodeId,
    limit: u32,
    free: Arc<Semaphore>,
}

impl ProxySlots {
    pub(crate) fn new(node: NodeId, limit: u32) -> Self {
        Self { node, limit, free: Arc::new(Semaphore::new(limit as usize)) }
    }

    /// Takes a slot, or returns the error for the client.
    pub(super) fn take(&self) -> Result<OwnedSemaphorePermit, Failure> {
        Arc::clone(&self.free).try_acquire_owned().map_err(|_| {
            let text = format!(
                "node {} has reached its limit of {} proxied connections (max_connections); connect to the leader, or \
                 raise the limit",
                self.node, self.limit
            );
            Failure::new(ErrorCode::QuotaExceeded, text)
        })
    }
}
