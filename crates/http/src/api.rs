//! The router's state: the queue service, the process that hosts it, and the options of its listener.

use std::pin::Pin;
use std::sync::Arc;

use mortarmq_admin_api::{BrokerStatus, Role, SqsConfig};
use mortarmq_service::{Caller, Queue, QueueEdit};
use mortarmq_shard::NodeAddresses;
use mortarmq_types::NodeId;

use crate::body::Budgets;
use crate::cross_site::CrossSiteGuard;

/// The state that all requests to one node share.
pub struct Api {
    pub(crate) queue: Arc<Queue>,
    pub(crate) process: Box<dyn Process>,
    pub(crate) options: Options,
    pub(crate) budgets: Budgets,
}

impl Api {
    /// Creates the state.
    #[must_use]
    pub fn new(queue: Arc<Queue>, process: impl Process, options: Options) -> Arc<Self> {
        Arc::new(Self { queue, process: Box::new(process), options, budgets: Budgets::new() })
    }
}

/// The configuration of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The longest that a consume waits.
    pub max_wait_ms: u64,
    /// Which requests count as possible cross-site requests.
    pub cross_site_guard: CrossSiteGuard,
}

/// The listener that a router serves. Both have every route, and differ only in how they list the cluster's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// `listen_http`, for applications.
    Http,
    /// `listen_admin`, for operators.
    Admin,
}

/// The process that hosts the API. Only `metrics` waits for the node.
pub trait Process: Send + Sync + 'static {
    /// The response to `GET /v1/broker`.
    fn broker(&self) -> BrokerStatus;

    /// The node's readiness.
    fn readiness(&self) -> Readiness;

    /// The addresses of the cluster's nodes, and of those that only the configuration lists.
    fn addresses(&self) -> Vec<(NodeId, NodeAddresses)>;

    /// The reason why the last reload of the configuration did not update those addresses, if it failed.
    fn reload_error(&self) -> Option<String> {
        None
    }

    /// Applies a change to a queue's SQS configuration, by the rules of the SQS API.
    ///
    /// # Errors
    /// A message that names the invalid value.
    fn configure_sqs(&self, queue: &str, change: &SqsConfig, edit: &mut QueueEdit) -> Result<(), String>;

    /// The cluster's id.
    fn cluster_id(&self) -> [u8; 16];

    /// Whether the node is about to be removed from its cluster.
    fn is_draining(&self) -> bool;

    /// The metrics of the process and of the topics that the caller may see, in the Prometheus text format 0.0.4.
    fn metrics(&self, caller: Caller) -> Pin<Box<dyn Future<Output = String> + Send + '_>>;

    /// Counts a response by method, route template and status.
    fn count_request(&self, method: &'static str, route: &str, status: u16);

    /// Counts the confirmed messages that were duplicates, and those that had nothing to deduplicate them by.
    fn count_publish(&self, deduplicated: u64, not_idempotent: u64);
}

/// The status that `GET /readyz` and `GET /healthz` report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the node serves requests or forwards them to the leader: recovery is done, and a leader is known.
    pub ready: bool,
    /// The node's role in its cluster.
    pub role: Role,
    /// Why the node is not ready; ignored if it is.
    pub why: String,
    /// Problems that do not stop the node from serving, one sentence each.
    pub degraded: Vec<String>,
    /// Whether a shutdown was requested.
    pub stopping: bool,
}
