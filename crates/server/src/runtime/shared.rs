//! State shared by all connections of a process.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;

use mortarmq_admin_api::NodeHealth;
use mortarmq_node::PeerView;
use mortarmq_service::Queue;
use mortarmq_service::access::Access;
use mortarmq_shard::Catalog;
use mortarmq_shard::Placement;
use mortarmq_types::{NodeId, ShardId};
use tokio::sync::watch;

use crate::config::Config;
use crate::metrics::Metrics;
use crate::runtime::backend::LoopBackend;
use crate::runtime::inbox::EventSender;
use crate::runtime::inboxes::Inboxes;

/// State shared by all connections of a process.
pub(crate) struct Shared {
    pub(crate) inboxes: Inboxes,
    /// The queue service, which also holds the access rules and the schemas.
    pub(crate) queue: Arc<Queue>,
    /// Set to true when a shutdown begins.
    pub(crate) stop: watch::Sender<bool>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) status: Arc<Status>,
}

/// The status that the shard loop publishes, readable without a query.
pub(crate) struct Status {
    pub(crate) started: Instant,
    /// Whether the node serves.
    pub(crate) is_ready: AtomicBool,
    /// Whether the node is rebuilding from peers because it is new, or its data is corrupt or out of date.
    pub(crate) is_rejoining: AtomicBool,
    /// Whether the node is about to be removed from its cluster.
    pub(crate) is_draining: AtomicBool,
    /// Whether the process is shutting down.
    pub(crate) is_stopping: AtomicBool,
    /// 0 healthy, 1 degraded, 2 read-only.
    pub(crate) quorum_state: AtomicU8,
    leadership: Mutex<LeadershipStatus>,
    /// The state of the storage, which the disk watch samples.
    pub(crate) health: Mutex<Option<NodeHealth>>,
    /// Whether the apply version is still below the lowest that the node serves.
    pub(crate) is_outdated: AtomicBool,
    /// The apply version in force.
    pub(crate) apply_version: AtomicU32,
    /// Whether the cluster has several shards. The catalog then comes from the host.
    pub(crate) is_sharded: AtomicBool,
    catalog: RwLock<Arc<Catalog>>,
    /// The host's copy of the placement table.
    placement: Mutex<Arc<Placement>>,
    /// Each shard with its leader, once the host runs.
    shard_leaders: Mutex<Vec<(ShardId, Option<NodeId>)>>,
    /// This node's replicas of other shards.
    replicas: Mutex<Vec<(ShardId, ReplicaStatus)>>,
}

/// The state of a replica of a shard other than 0.
#[derive(Clone)]
pub(crate) enum ReplicaStatus {
    /// The process has started, and has yet to recover it.
    Recovering,
    /// It cannot start, for this reason.
    Failed(String),
    Running(Arc<Status>),
}

/// The current leader and the replication status of its followers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeadershipStatus {
    /// The leader, if known.
    pub(crate) leader: Option<NodeId>,
    /// Whether this node is catching up from the leader's snapshot.
    pub(crate) is_catching_up: bool,
    /// The reason why this node has left the cluster, if its committed log conflicts with the leader's.
    pub(crate) divergence: Option<String>,
    /// The reason why this node must not serve, if it was removed or would split a cluster.
    pub(crate) fence: Option<String>,
    /// The followers' replication status, if this node is the leader.
    pub(crate) peers: Vec<PeerView>,
}

impl Status {
    /// Creates the status of a node that is not serving yet.
    pub(crate) fn new() -> Self {
        let no = || AtomicBool::new(false);
        let (is_ready, is_rejoining, is_stopping) = (no(), no(), no());
        let quorum_state = AtomicU8::new(READ_ONLY);
        let (leadership, health, catalog) = Default::default();
        Self {
            started: Instant::now(),
            is_ready,
            is_rejoining,
            is_draining: no(),
            is_stopping,
            quorum_state,
            leadership,
            health,
            is_outdated: AtomicBool::new(true),
            apply_version: AtomicU32::new(1),
            is_sharded: no(),
            catalog,
            placement: Mutex::default(),
            shard_leaders: Mutex::default(),
            replicas: Mutex::default(),
        }
    }

    /// The catalog that the shard loop last published.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Publishes the catalog of shard 0, unless the host has taken over.
    pub(crate) fn set_catalog(&self, catalog: Arc<Catalog>) {
        let mut published = self.catalog.write().unwrap_or_else(PoisonError::into_inner);
        if !self.is_sharded.load(Ordering::Relaxed) {
            *published = catalog;
        }
    }

    pub(crate) fn set_host_catalog(&self, catalog: &Arc<Catalog>, is_sharded: bool) {
        if Arc::ptr_eq(&self.catalog(), catalog) {
            return;
        }

        let mut published = self.catalog.write().unwrap_or_else(PoisonError::into_inner);
        *published = Arc::clone(catalog);
        self.is_sharded.fetch_or(is_sharded, Ordering::Relaxed);
    }

    pub(crate) fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.placement.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_placement(&self, placement: &Arc<Placement>) {
        *self.placement.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(placement);
    }

    pub(crate) fn shard_leaders(&self) -> Vec<(ShardId, Option<NodeId>)> {
        self.shard_leaders.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_shard_leaders(&self, leaders: Vec<(ShardId, Option<NodeId>)>) {
        *self.shard_leaders.lock().unwrap_or_else(PoisonError::into_inner) = leaders;
    }

    /// Whether this node can serve a shard other than 0.
    pub(crate) fn reaches_other_shard(&self) -> bool {
        let LeadershipStatus { divergence, fence, .. } = self.leadership();
        divergence.or(fence).is_none() && self.shard_leaders().iter().skip(1).any(|(_, leader)| leader.is_some())
    }

    pub(crate) fn replicas(&self) -> Vec<(ShardId, ReplicaStatus)> {
        self.replicas.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_replicas(&self, replicas: Vec<(ShardId, ReplicaStatus)>) {
        *self.replicas.lock().unwrap_or_else(PoisonError::into_inner) = replicas;
    }

    /// The leadership status that the shard loop last published.
    pub(crate) fn leadership(&self) -> LeadershipStatus {
        self.leadership.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Publishes the leadership status.
    pub(crate) fn set_leadership(&self, leadership: LeadershipStatus) {
        *self.leadership.lock().unwrap_or_else(PoisonError::into_inner) = leadership;
    }
}

pub(crate) const READ_ONLY: u8 = 2;

impl Shared {
    /// `replica` is the inbox of the replica of shard 0, if the node has one.
    pub(crate) fn new(
        replica: Option<EventSender>,
        inboxes: Inboxes,
        config: &Config,
        metrics: Arc<Metrics>,
        status: Arc<Status>,
    ) -> Self {
        let (stop, stopping) = watch::channel(false);
        let backend = Arc::new(LoopBackend::new(
            replica,
            inboxes.clone(),
            Arc::clone(&status),
            stopping,
            config.send_budget_bytes,
        ));
        let access = Access::new(config.tokens.clone(), config.users.clone());
        Self { inboxes, queue: Arc::new(Queue::new(backend, access, config.limits)), stop, metrics, status }
    }
}
