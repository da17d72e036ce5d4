//! Process metrics in the Prometheus text format 0.0.4.
//!
//! There are two kinds. Counters that threads update live in [`Metrics`] and count from process start. The state machine's
//! counters are not duplicated: each scrape copies them from one snapshot, so that the balance holds within a scrape (P9) and
//! no counter decreases after a restart (P10).

mod listeners;
mod meters;
mod replication;
mod requests;
mod series;
mod shards;
mod snapshot;
mod tasks;

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mortarmq_admin_api::{BrokerStatus, PeerStatus, ShardView, StatsView, TopicMoveView};
use mortarmq_node::ErrorCode;
use mortarmq_types::{NodeId, ShardId};
use mortarmq_wire::Op;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;

pub use self::listeners::ListenerMeters;
use self::listeners::Listeners;
use self::meters::Meters;
use self::requests::Requests;
use self::series::Series;

/// The log lines that the process could not write. It is a static because the logger starts before any node.
pub static LOG_LINES_DROPPED: AtomicU64 = AtomicU64::new(0);

/// Process-wide counters and histograms. All methods are thread safe.
#[derive(Debug)]
pub struct Metrics {
    meters: Meters,
    listeners: Listeners,
    requests: Requests,
    /// Holds the meters, for encoding.
    registry: Registry,
}

/// Point-in-time values that a scrape reports in addition to [`Metrics`].
#[derive(Clone, Debug)]
pub struct Scrape<'a> {
    /// The counters of each shard that the node can serve them for, each from one snapshot.
    pub stats: Vec<StatsView>,
    /// The moves out of those shards.
    pub moves: &'a [TopicMoveView],
    /// The shards that the node leads, in a cluster with several.
    pub led_shards: &'a [ShardView],
    /// Each shard with the leader that this node hears from.
    pub shard_leaders: &'a [(ShardId, Option<NodeId>)],
    /// The peers, as this node's replicas of shards other than 0 see them.
    pub shard_peers: &'a [(ShardId, PeerStatus)],
    /// The node's status.
    pub broker: &'a BrokerStatus,
    /// Bytes of proposals that wait for a commit.
    pub pending_bytes: u64,
    /// Bytes of effects that wait for the segment writer.
    pub unwritten_bytes: u64,
    /// Corrupt ranges that are being repaired from peers.
    pub repairing: u64,
    /// Corrupt ranges repaired from peers since the start.
    pub repaired: u64,
    /// Whether the node is rebuilding from peers because its journal or checkpoint is corrupt.
    pub is_rejoining: bool,
    /// The bytes sent to each peer.
    pub sent_to_peers: &'a [(NodeId, u64)],
    /// Bytes of all journal files.
    pub journal_bytes: u64,
    /// The highest age of a replica's newest checkpoint; `None` before the first.
    pub checkpoint_age: Option<Duration>,
    /// Bytes that are held in reserve for a full disk.
    pub reserve_bytes: u64,
    /// Whether publishes are rejected for lack of disk space.
    pub is_disk_low: bool,
    /// Free bytes on the data directory's device; `None` if unknown.
    pub disk_free_bytes: Option<u64>,
    /// The data directory's file system; `None` if unknown.
    pub file_system: Option<&'a str>,
    /// The open file limit of the process; `None` if unlimited.
    pub open_files_limit: Option<u64>,
    /// Resident memory in bytes; `None` if unknown.
    pub memory_bytes: Option<u64>,
    /// Whether to include the per-partition series. Many partitions make a large scrape.
    pub per_partition: bool,
}

impl Metrics {
    /// Creates the metrics with all values at zero.
    #[must_use]
    pub fn new() -> Self {
        let mut registry = Registry::default();
        let meters = Meters::new(&mut registry);
        let listeners = Listeners::new(&mut registry);
        Self { meters, listeners, requests: Requests::new(), registry }
    }

    /// Records a durable journal write.
    pub fn count_journal_write(&self, fsync: Duration, batch_bytes: u64, batch_commands: u64) {
        self.meters.fsync_seconds.observe(fsync.as_secs_f64());
        self.meters.batch_bytes.observe(meters::to_float(batch_bytes));
        self.meters.batch_commands.observe(meters::to_float(batch_commands));
    }

    /// Records the time from reading a request to its successful response.
    pub fn count_commit(&self, waited: Duration) {
        self.meters.commit_seconds.observe(waited.as_secs_f64());
    }

    /// Records the time from a message's publish to its ack.
    pub fn count_ack(&self, after_publish: Duration) {
        self.meters.e2e_seconds.observe(after_publish.as_secs_f64());
    }

    /// Counts a response; no code means OK.
    pub fn count_request(&self, op: Op, code: Option<ErrorCode>) {
        self.requests.count(op, code);
    }

    /// Counts an HTTP response. The route is its template, or empty for an unknown path.
    pub fn count_http_request(&self, method: &'static str, route: &str, status: u16) {
        self.requests.count_http(method, route, status);
    }

    /// Counts an SQS response. The action is empty if it is unknown, and the code is `OK` or that of the error.
    pub fn count_sqs_request(&self, action: &'static str, code: &'static str) {
        self.requests.count_sqs(action, code);
    }

    /// Counts the messages of one publish that were duplicates (P3), and those that had nothing to deduplicate them by.
    pub(crate) fn count_publish(&self, deduplicated: u64, not_idempotent: u64) {
        // Most publishes are no duplicates, and need not touch a counter that all threads share.
        if deduplicated > 0 {
            self.meters.deduplicated.inc_by(deduplicated);
        }
        self.meters.not_idempotent.inc_by(not_idempotent);
    }

    /// Returns the meters of a listener, which every scrape includes from now on.
    pub fn listener(&self, name: &'static str) -> ListenerMeters {
        self.listeners.meters(name, self.meters.connections_refused.clone())
    }

    /// Counts an accepted client connection.
    pub fn count_connection_opened(&self) {
        self.meters.connections_opened.inc();
    }

    /// Counts a client connection closed by either side.
    pub fn count_connection_closed(&self) {
        self.meters.connections_closed.inc();
    }

    /// Client connections that are open now.
    #[must_use]
    pub fn connections(&self) -> u64 {
        // Read `closed` first, so that a connection that opens and closes in between cannot make the difference negative.
        let closed = self.meters.connections_closed.get();
        self.meters.connections_opened.get().saturating_sub(closed)
    }

    /// Counts a torn batch that recovery truncated from the journal (failure rule 3).
    pub fn count_torn_tail(&self) {
        self.meters.torn_tails_cut.inc();
    }

    /// Counts bytes that the scrub has read.
    pub fn count_scrubbed(&self, bytes: u64) {
        self.meters.scrubbed_bytes.inc_by(bytes);
    }

    /// Records a complete scrub pass of a replica, with the corrupt ranges that its previous pass and this one found.
    pub fn count_scrub_pass(&self, before: u64, damaged: u64) {
        self.meters.scrub_passes.inc();
        self.meters.scrub_damaged.inc_by(damaged.wrapping_sub(before).cast_signed());
    }

    /// Takes back the corrupt ranges of a scrub that ends, because its replica may be deleted.
    pub fn forget_scrub(&self, damaged: u64) {
        self.meters.scrub_damaged.dec_by(damaged.cast_signed());
    }

    /// Corrupt ranges found by the last complete scrub pass.
    #[must_use]
    pub fn scrub_damaged(&self) -> u64 {
        u64::try_from(self.meters.scrub_damaged.get()).unwrap_or(0)
    }

    /// Renders the text of one scrape.
    #[must_use]
    pub fn render(&self, scrape: Scrape<'_>) -> String {
        // Use a new registry per scrape, so that all series come from one snapshot and deleted topics disappear.
        let mut of_scrape = Registry::default();
        let mut add = |series: Series| of_scrape.register_collector(Box::new(series));
        process_series(&scrape).into_iter().chain(shards::series(&scrape)).for_each(&mut add);
        replication::series(&scrape).into_iter().for_each(&mut add);
        if !scrape.broker.certificates.is_empty() {
            for series in certificate_series(scrape.broker) {
                add(series);
            }
        }
        add(replication::sent(scrape.sent_to_peers));
        self.requests.series().into_iter().for_each(&mut add);
        if !scrape.stats.is_empty() {
            snapshot::series(scrape.stats, scrape.per_partition).into_iter().for_each(&mut add);
        }
        let mut text = String::new();
        prometheus_text::encode(&mut text, &of_scrape).expect("writing to a String cannot fail");
        prometheus_text::encode(&mut text, &self.registry).expect("writing to a String cannot fail");
        text
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

fn certificate_series(broker: &BrokerStatus) -> [Series; 2] {
    let mut expiry = Series::gauge(
        "mortarmq_tls_certificate_expiry_timestamp_seconds",
        "Unix time of the earliest expiry among the certificates in use from a file",
    );
    let mut failed = Series::gauge("mortarmq_tls_reload_failed", "1 while changed TLS files cannot be loaded");

    for certificate in &broker.certificates {
        let labels = [("certificate", certificate.name.as_str())];
        expiry.add(&labels, certificate.not_after);
        failed.add(&labels, certificate.reload_failed.into());
    }
    [expiry, failed]
}

fn process_series(scrape: &Scrape<'_>) -> Vec<Series> {
    let gauge = |name, help, value: u64| Series::gauge(name, help).with(&[], value);
    let mut all = vec![
        Series::gauge("mortarmq_build_info", "Always 1; the label is the broker version")
            .with(&[("version", &scrape.broker.version)], 1),
        gauge("mortarmq_broker_uptime_seconds", "Seconds since the node started serving", scrape.broker.uptime_s),
        gauge("mortarmq_connections", "Open wire protocol connections", scrape.broker.connections),
        gauge(
            "mortarmq_pending_bytes",
            "Bytes of write requests waiting to be committed; 0 on followers",
            scrape.pending_bytes,
        ),
        gauge(
            "mortarmq_unwritten_bytes",
            "Bytes waiting to be written to segments and ledgers",
            scrape.unwritten_bytes,
        ),
        gauge("mortarmq_repairing", "Corrupt ranges being repaired from peers", scrape.repairing),
        Series::counter("mortarmq_repaired", "Corrupt ranges repaired from peers").with(&[], scrape.repaired),
        gauge(
            "mortarmq_rejoining",
            "1 while the node rebuilds from peers because its journal or checkpoint is corrupt",
            u64::from(scrape.is_rejoining),
        ),
        gauge("mortarmq_journal_bytes", "Total size of the journal files", scrape.journal_bytes),
        gauge("mortarmq_disk_reserve_bytes", "Current size of the disk reserve", scrape.reserve_bytes),
        gauge("mortarmq_disk_low", "1 while disk space is too low to accept publishes", u64::from(scrape.is_disk_low)),
        Series::counter("mortarmq_log_lines_dropped", "Log lines lost because stderr was blocked or not writable")
            .with(&[], LOG_LINES_DROPPED.load(Ordering::Relaxed)),
    ];
    let help = "Age of the newest checkpoint; absent before the first";
    all.extend(scrape.checkpoint_age.map(|age| gauge("mortarmq_checkpoint_age_seconds", help, age.as_secs())));
    let help = "Free space on the data directory's device";
    all.extend(scrape.disk_free_bytes.map(|bytes| gauge("mortarmq_disk_free_bytes", help, bytes)));
    let help = "Always 1; the label is the data directory's file system";
    all.extend(
        scrape.file_system.map(|name| Series::gauge("mortarmq_data_file_system_info", help).with(&[("type", name)], 1)),
    );
    let help = "Open file limit of the process";
    all.extend(scrape.open_files_limit.map(|limit| gauge("mortarmq_open_files_limit", help, limit)));
    let help = "Resident memory of the process";
    all.extend(scrape.memory_bytes.map(|bytes| gauge("mortarmq_memory_bytes", help, bytes)));
    all
}
