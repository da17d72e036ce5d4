//! The process as the HTTP API sees it: its status, readiness and metrics.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use mortarmq_admin_api::{BrokerStatus, PeerStatus, ShardsView, SqsConfig, StatsView, TopicMoveView};
use mortarmq_http::{Process, Readiness};
use mortarmq_node::drive::DiskSpace;
use mortarmq_node::drive::replica_dir;
use mortarmq_node::{Gauges, NodeAddresses, Query, QueryResponse};
use mortarmq_service::{Caller, QueueEdit};
use mortarmq_shard::{APPLY_VERSION_MAX, NodeStatus};
use mortarmq_types::{NodeId, ShardId};
use tokio::sync::{Semaphore, oneshot, watch};

use crate::admin::health::{self, role};
use crate::cluster::certificates::CertificatesInUse;
use crate::cluster::peers::Peers;
use crate::host::file_system::file_system;
use crate::host::machine;
use crate::host::open_files;
use crate::metrics::Scrape;
use crate::runtime::event::Event;
use crate::runtime::shared::{ReplicaStatus, Shared, Status};

/// The HTTP API's view of the process.
pub(crate) struct AdminHandle {
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: [u8; 16],
    pub(crate) peers: Peers,
    pub(crate) shared: Arc<Shared>,
    /// Limits concurrent scrapes: the counters of thousands of topics are large and expensive to collect.
    pub(crate) scrapes: Semaphore,
    pub(crate) certificates: CertificatesInUse,
    pub(crate) metrics_enabled: bool,
    pub(crate) metrics_per_partition: bool,
    pub(crate) data_dir: PathBuf,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) stopping: watch::Receiver<bool>,
}

impl Process for AdminHandle {
    fn broker(&self) -> BrokerStatus {
        let status = &self.shared.status;
        let leadership = status.leadership();
        let others = self.peers.directory.others(self.node_id);
        BrokerStatus {
            node_id: self.node_id.get(),
            zone: self.peers.statuses.zone(self.node_id),
            uptime_s: status.started.elapsed().as_secs(),
            connections: self.shared.metrics.connections(),
            certificates: self.certificates.statuses(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            quorum_state: status.quorum_state.load(Ordering::Relaxed),
            role: role(self.node_id, leadership.leader),
            leader_id: leadership.leader.map(NodeId::get),
            peers: health::peers(&others, &leadership, &self.peers.statuses),
            health: *status.health.lock().unwrap_or_else(PoisonError::into_inner),
            removed: self.peers.statuses.findings().removal.is_some(),
            apply_version: Some(status.apply_version.load(Ordering::Relaxed)),
            apply_version_max: Some(APPLY_VERSION_MAX),
        }
    }

    fn readiness(&self) -> Readiness {
        let stopping = *self.stopping.borrow();
        let status = &self.shared.status;
        let leadership = status.leadership();
        let role = role(self.node_id, leadership.leader);
        let rejoining = status.is_rejoining.load(Ordering::Relaxed).then(|| {
            "this node is new, or its data is corrupt or out of date; rebuilding from peers, not voting or acknowledging until done".to_owned()
        });
        let unready = leadership.fence.clone().or(rejoining).or_else(|| {
            health::why_not_ready(role, status.is_ready.load(Ordering::Relaxed), &leadership)
                .filter(|_| !status.reaches_other_shard())
                .or_else(|| health::awaited_replica(status))
        });
        let is_outdated = status.is_outdated.load(Ordering::Relaxed);
        let unready =
            unready.or_else(|| is_outdated.then(|| "waiting for all nodes to agree on an apply_version".to_owned()));
        let broker = self.broker();
        let blockers = if broker.awaits_upgrade() { broker.upgrade_blockers() } else { Vec::new() };
        let damaged = self.shared.metrics.scrub_damaged();
        let corrupt = (damaged > 0).then(|| format!("the scrub found {damaged} corrupt ranges; see the log"));
        let disk_space = [("disk_low", self.disk_space.is_low()), ("disk_full", self.disk_space.is_full())];
        let disk_space = disk_space.into_iter().filter(|(_, holds)| *holds).map(|(name, _)| name.to_owned());
        let findings = self.peers.statuses.findings();
        let foreign = findings.foreign.keys().filter_map(|node| findings.warning(*node));
        let degraded = disk_space
            .chain(corrupt)
            // The cause can quote the file, and this route needs no credentials.
            .chain(self.reload_error().map(|_| "the last reload of the configuration failed; see the log".to_owned()))
            .chain(foreign)
            .chain(blockers)
            .chain(health::degraded(&leadership))
            .chain(health::degraded_shards(status))
            .collect();
        Readiness { ready: unready.is_none() && !stopping, role, why: unready.unwrap_or_default(), degraded, stopping }
    }

    fn addresses(&self) -> Vec<(NodeId, NodeAddresses)> {
        self.peers.directory.addresses()
    }

    fn reload_error(&self) -> Option<String> {
        self.peers.reload_error.borrow().clone()
    }

    fn configure_sqs(&self, queue: &str, change: &SqsConfig, edit: &mut QueueEdit) -> Result<(), String> {
        mortarmq_sqs::config::apply(queue, change.clone(), edit)
    }

    fn cluster_id(&self) -> [u8; 16] {
        self.cluster_id
    }

    fn is_draining(&self) -> bool {
        self.shared.status.is_draining.load(Ordering::Relaxed)
    }

    fn metrics(&self, caller: Caller) -> Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(self.scrape(caller))
    }

    fn count_request(&self, method: &'static str, route: &str, status: u16) {
        self.shared.metrics.count_http_request(method, route, status);
    }

    fn count_publish(&self, deduplicated: u64, not_idempotent: u64) {
        self.shared.metrics.count_publish(deduplicated, not_idempotent);
    }
}

impl AdminHandle {
    async fn scrape(&self, caller: Caller) -> String {
        if !self.metrics_enabled {
            return "# metrics are disabled (metrics_enabled = false)\n".to_owned();
        }
        let _slot = self.scrapes.acquire().await;
        let gauges = self.gauges().await;
        let mut stats = self.stats().await;
        stats.iter_mut().for_each(|view| caller.hide_in_stats(view));
        let led = self.led_shards().await;
        let file_system = file_system(&self.data_dir).ok();
        let sent_to_peers = self.peers.statuses.sent_bytes();

        let dirs = self.shared.inboxes.shards().into_iter().map(|shard| replica_dir(&self.data_dir, shard));
        let mut replicas = self.further_replicas().map(|(_, status)| status).chain([Arc::clone(&self.shared.status)]);
        self.shared.metrics.render(Scrape {
            stats,
            moves: &led.moves,
            led_shards: &led.shards,
            shard_leaders: &self.shared.status.shard_leaders(),
            shard_peers: &self.shard_peers(),
            broker: &self.broker(),
            pending_bytes: gauges.pending_bytes,
            unwritten_bytes: gauges.unwritten_bytes,
            repairing: gauges.repairing,
            repaired: gauges.repaired,
            is_rejoining: replicas.any(|status| status.is_rejoining.load(Ordering::Relaxed)),
            sent_to_peers: &sent_to_peers,
            journal_bytes: dirs.clone().map(|dir| machine::dir_bytes(&dir.join("journal"))).sum(),
            checkpoint_age: dirs.filter_map(|dir| machine::newest_age(&dir.join("checkpoints"))).max(),
            reserve_bytes: self.disk_space.reserve_bytes(),
            is_disk_low: self.disk_space.is_low(),
            disk_free_bytes: machine::free_bytes(&self.data_dir),
            file_system: file_system.as_ref().map(|found| found.name.as_str()),
            open_files_limit: open_files::limit(),
            memory_bytes: machine::resident_bytes(),
            per_partition: self.metrics_per_partition,
        })
    }

    /// This node's running replicas of shards other than 0.
    fn further_replicas(&self) -> impl Iterator<Item = (ShardId, Arc<Status>)> {
        self.shared.status.replicas().into_iter().filter_map(|(shard, replica)| match replica {
            ReplicaStatus::Running(status) => Some((shard, status)),
            ReplicaStatus::Recovering | ReplicaStatus::Failed(_) => None,
        })
    }

    fn shard_peers(&self) -> Vec<(ShardId, PeerStatus)> {
        let others = self.peers.directory.others(self.node_id);

        let mut all = Vec::new();
        for (shard, status) in self.further_replicas() {
            let peers = health::peers(&others, &status.leadership(), &self.peers.statuses);
            all.extend(peers.into_iter().map(|peer| (shard, peer)));
        }
        all
    }

    /// The counters of the shards that this node leads.
    async fn stats(&self) -> Vec<StatsView> {
        let mut all = Vec::new();
        for shard in self.shared.inboxes.shards() {
            if let Some(QueryResponse::Stats(stats)) = self.ask_replica(shard, Query::Stats { topic: None }).await {
                all.push(stats);
            }
        }
        all
    }

    /// The shards that this node leads, and the moves out of them.
    async fn led_shards(&self) -> ShardsView {
        let mut all = ShardsView::default();
        if !self.shared.status.is_sharded.load(Ordering::Relaxed) {
            return all;
        }

        for shard in self.shared.inboxes.shards() {
            if let Some(QueryResponse::Shards(view)) = self.ask_replica(shard, Query::Shards).await {
                all.moves.extend(view.moves.into_iter().map(|found| TopicMoveView { from: shard.get(), ..found }));
                all.shards.extend(view.shards.into_iter().filter(|found| found.wanted_replicas > 0));
            }
        }

        let voters = self.peers.directory.table().with_status(NodeStatus::Wanted).count();
        all.shards.iter_mut().for_each(|shard| shard.want_replicas(voters));
        all
    }

    async fn ask_replica(&self, shard: ShardId, query: Query) -> Option<QueryResponse> {
        let (responder, answered) = oneshot::channel();
        self.shared.inboxes.send(shard, Event::Query { query, responder });
        answered.await.ok()?.result.ok()
    }

    /// The gauges that the metrics show, summed over the replicas.
    async fn gauges(&self) -> Gauges {
        let mut all = Gauges::default();
        for shard in self.shared.inboxes.shards() {
            let (responder, answered) = oneshot::channel();
            self.shared.inboxes.send(shard, Event::Gauges { responder });

            let more = answered.await.unwrap_or_default();
            all.pending_bytes += more.pending_bytes;
            all.unwritten_bytes += more.unwritten_bytes;
            all.repairing += more.repairing;
            all.repaired += more.repaired;
        }
        all
    }
}

/// The most scrapes in progress.
pub(crate) const SCRAPES_MAX: usize = 4;
