//! Counters and histograms that threads update as they work.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// All meters. [`Meters::new`] registers their names.
#[derive(Debug)]
pub(super) struct Meters {
    pub(super) fsync_seconds: Histogram,
    pub(super) batch_bytes: Histogram,
    pub(super) batch_commands: Histogram,
    pub(super) commit_seconds: Histogram,
    pub(super) e2e_seconds: Histogram,
    pub(super) deduplicated: Counter,
    pub(super) not_idempotent: Counter,
    pub(super) connections_opened: Counter,
    pub(super) connections_closed: Counter,
    pub(super) connections_refused: Counter,
    pub(super) torn_tails_cut: Counter,
    pub(super) scrubbed_bytes: Counter,
    pub(super) scrub_passes: Counter,
    pub(super) scrub_damaged: Gauge,
}

impl Meters {
    /// Creates and registers all meters. Counter names omit `_total`, which the encoder adds.
    pub(super) fn new(registry: &mut Registry) -> Self {
        // From 50 µs (a fast NVMe disk) to 1.6 s, far beyond the point where a leader gives up leadership.
        let fsync_seconds = || Histogram::new(exponential_buckets(0.000_05, 2.0, 16));
        // Up to 65 s: a message may wait for its consumer.
        let wait_seconds = || Histogram::new(exponential_buckets(0.001, 2.0, 17));
        // A batch on disk is at least 4 KiB and at most 4 MiB, unless it holds one large message.
        let bytes = || Histogram::new(exponential_buckets(4096.0, 2.0, 13));
        let count = || Histogram::new(exponential_buckets(1.0, 2.0, 14));
        let meters = Self {
            fsync_seconds: fsync_seconds(),
            batch_bytes: bytes(),
            batch_commands: count(),
            commit_seconds: wait_seconds(),
            e2e_seconds: wait_seconds(),
            deduplicated: Counter::default(),
            not_idempotent: Counter::default(),
            connections_opened: Counter::default(),
            connections_closed: Counter::default(),
            connections_refused: Counter::default(),
            torn_tails_cut: Counter::default(),
            scrubbed_bytes: Counter::default(),
            scrub_passes: Counter::default(),
            scrub_damaged: Gauge::default(),
        };
        meters.name(registry);
        meters
    }

    fn name(&self, registry: &mut Registry) {
        let histograms = [
            ("mortarmq_journal_fsync_seconds", "Duration of a journal write, including its fsync", &self.fsync_seconds),
            ("mortarmq_journal_batch_bytes", "Bytes of log entries per journal write", &self.batch_bytes),
            ("mortarmq_journal_batch_commands", "Commands per journal write", &self.batch_commands),
            (
                "mortarmq_commit_latency_seconds",
                "Time from reading a request to its successful response; sampled once per batch of responses",
                &self.commit_seconds,
            ),
            (
                "mortarmq_e2e_latency_seconds",
                "Time from publish to ack; sampled for one delivery in 16",
                &self.e2e_seconds,
            ),
        ];
        for (name, help, histogram) in histograms {
            registry.register(name, help, histogram.clone());
        }
        let counters = [
            (
                "mortarmq_publishes_deduplicated",
                "Publishes recognized as duplicates and not stored again",
                &self.deduplicated,
            ),
            (
                "mortarmq_publishes_not_idempotent",
                "Publishes with neither a producer id nor an idempotency key; a retry may store them twice",
                &self.not_idempotent,
            ),
            ("mortarmq_connections_opened", "Wire protocol connections accepted", &self.connections_opened),
            (
                "mortarmq_connections_refused",
                "Connections rejected at the limit of any listener",
                &self.connections_refused,
            ),
            (
                "mortarmq_torn_tails_cut",
                "Torn batches truncated from the journal during recovery; they were never acknowledged",
                &self.torn_tails_cut,
            ),
            ("mortarmq_scrub_bytes", "Bytes read by the scrub", &self.scrubbed_bytes),
            ("mortarmq_scrub_passes", "Complete scrub passes", &self.scrub_passes),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        let help = "Corrupt ranges found by the last complete scrub pass";
        registry.register("mortarmq_scrub_damaged", help, self.scrub_damaged.clone());
    }
}

/// Converts to the nearest float. Histograms do not need exact values above 2^53.
#[expect(clippy::cast_precision_loss, reason = "buckets are far wider than the rounding error")]
pub(super) const fn to_float(number: u64) -> f64 {
    number as f64
}
