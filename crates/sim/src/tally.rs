//! Coverage counters of a run: faults by kind, rare states reached and operation counts.

use std::collections::BTreeMap;

use crate::plan::{FaultKind, Site};

/// Counts of one run, or of many.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Injected faults that the node survived, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Faults outside the fault model, after which nodes refused to continue, by kind.
    pub refused: BTreeMap<String, u64>,
    /// Faults injected at a disk operation, by site.
    pub sites: BTreeMap<Site, u64>,
    /// Rare states that were reached.
    pub reached: BTreeMap<&'static str, u64>,
    /// Requests that reached a node.
    pub requests: u64,
    /// Client operations: publishes, deliveries, settles and admin operations.
    pub operations: u64,
    /// Single-node runs.
    pub singles: u64,
    /// Multi-node runs.
    pub clusters: u64,
    /// Simulated milliseconds from the loss of a leader to the next confirmed publish, while a majority without it was up and
    /// connected by lossless links.
    pub failovers_ms: Vec<u64>,
    /// The same, on links that lose one message in ten.
    pub lossy_failovers_ms: Vec<u64>,
    /// The part of [`Tally::failovers_ms`] until the next leader could confirm. Clients spend the rest finding that leader.
    pub leaderless_ms: Vec<u64>,
    /// Full invariant checks.
    pub checks: u64,
    /// Per checker rule, how often it was evaluated and how often it lacked the data, in histories that were read to the end.
    pub rules: BTreeMap<&'static str, (u64, u64)>,
}

impl Tally {
    pub(crate) fn fault(&mut self, kind: FaultKind) {
        *self.faults.entry(kind.name()).or_default() += 1;
    }

    /// Recounts a fault as refused instead of survived: the node reported the problem and stopped.
    pub(crate) fn refuse(&mut self, kind: FaultKind) {
        if let Some(survived) = self.faults.get_mut(&kind.name()) {
            *survived -= 1;
        }
        self.count_refusal(kind);
    }

    /// Counts a fault that a node can only refuse.
    pub(crate) fn count_refusal(&mut self, kind: FaultKind) {
        *self.refused.entry(kind.name()).or_default() += 1;
    }

    pub(crate) fn struck_at(&mut self, site: Site) {
        *self.sites.entry(site).or_default() += 1;
    }

    pub(crate) fn reach(&mut self, what: &'static str) {
        self.reach_times(what, 1);
    }

    pub(crate) fn reach_times(&mut self, what: &'static str, times: u64) {
        if times > 0 {
            *self.reached.entry(what).or_default() += times;
        }
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (kind, count) in &other.faults {
            *self.faults.entry(kind.clone()).or_default() += count;
        }
        for (kind, count) in &other.refused {
            *self.refused.entry(kind.clone()).or_default() += count;
        }
        for (site, count) in &other.sites {
            *self.sites.entry(*site).or_default() += count;
        }
        for (what, count) in &other.reached {
            *self.reached.entry(what).or_default() += count;
        }
        for (rule, (judged, not_judged)) in &other.rules {
            let sum = self.rules.entry(rule).or_default();
            *sum = (sum.0 + judged, sum.1 + not_judged);
        }
        self.requests += other.requests;
        self.operations += other.operations;
        self.checks += other.checks;
        self.singles += other.singles;
        self.clusters += other.clusters;
        self.failovers_ms.extend(&other.failovers_ms);
        self.leaderless_ms.extend(&other.leaderless_ms);
        self.lossy_failovers_ms.extend(&other.lossy_failovers_ms);
    }

    /// Returns the rare states that these runs should have reached but did not, and the checker rules that were never evaluated.
    #[must_use]
    pub fn missed(&self) -> Vec<&'static str> {
        let of_several = if self.clusters > 0 { RARE_STATES_OF_SEVERAL } else { &[] };
        let of_one = if self.singles > 0 { RARE_STATES_OF_ONE } else { &[] };
        let all = RARE_STATES.iter().chain(of_one).chain(of_several);
        let idle = self.rules.iter().filter(|(_, (judged, _))| *judged == 0);
        all.filter(|what| !self.reached.contains_key(**what)).chain(idle.map(|(rule, _)| rule)).copied().collect()
    }
}

/// Rare states that a batch of multi-node runs must reach.
pub const RARE_STATES_OF_SEVERAL: &[&str] = &[
    "lease alive across a failover",
    "dead letter during a failover",
    "dedup hit after a failover",
    "ack retried after a failover",
    "resumed after a failover",
    "resumed automatically",
    "stale resume refused",
    "leadership transferred",
    "client timed out and reconnected",
    "snapshot installed under load",
    "catch-up resumed after a crash",
    "corrupt record repaired",
    "rebuilt from peers after corruption",
    "wiped node rejoined",
    "old copy detected by its node",
    "old copy caught up",
    "another node's disk rejected",
    "no leader after majority data loss",
    "corruption on several nodes at once",
    "record corrupt on all nodes, held",
    "call retried by its node",
    "retried receive got its first leases",
    "silent link closed",
    "settle outcome unknown after a retry",
    "receive repeated after a failover",
    "move task resumed after a failover",
    "snapshot installed during a move task",
    "membership change completed",
    "membership request during a change",
    "membership change rejected for lack of a majority",
    "partition during a membership change",
    "node removed",
    "damaged node removed",
    "all founders replaced",
    "AMQP connection survived a failover",
];

/// Rare states that a batch of single-node runs must reach.
pub const RARE_STATES_OF_ONE: &[&str] = &[
    "dedup hit after a restart",
    "ack retried after a lost response",
    "lease alive across a restart",
    "dead letter around a restart",
    "resumed after a restart",
    "dead letter without its value",
    "unreadable messages purged",
    "receive repeated after a restart",
    "move task resumed after a restart",
];

/// Rare states that every batch of runs must reach to count as adequate coverage.
pub const RARE_STATES: &[&str] = &[
    "torn tail truncated",
    "recovered from a full disk",
    "redrive under load",
    "retry at the end of its window",
    "schedule was on time",
    "schedule reported a gap",
    "order changed",
    "keep_settled changed",
    "defaults changed",
    "peek checked",
    "trace checked",
    "statistics checked",
    "probe checked",
    "pull too small",
    "delivery to a second subscription",
    "key of other content rejected",
    "misused sequence number rejected",
    "batch overlapped its window",
    "hot key packed",
    "message delivered in isolation",
    "resumed with deliveries to resend",
    "job canceled",
    "running job canceled",
    "receive chose another topic",
    "job rescheduled",
    "result returned",
    "saved value read",
    "start of children repeated",
    "parent woken",
    "key paused",
    "group paused for a time",
    "task declared",
    "signal awaited",
    "job postponed",
    "start from a checkpoint",
    "recovery interrupted",
    "read from disk",
    "slow reader throttled",
    "lease half expired before sending",
    "connection broken between frames",
    "topic deleted and recreated",
    "late ack rejected",
    "lease_expired",
    "nacked",
    "consumer_lost",
    "released",
    "redriven",
    "replayed",
    "group commit linger",
    "half-closed connection drained",
    "slow reader disconnected",
    "graceful shutdown completed",
    "journal waited for disk space",
    "node stopped on corruption",
    "node stopped on a missing file",
    "read found corruption",
    "scrub found corruption",
    "abandoned receive released",
    "late receive released",
    "receive checked for an available message",
    "topic settings changed",
    "group settings changed",
    "partitions added",
    "group deleted",
    "user changed",
    "topic created as a child",
    "delay link",
    "copy read from disk",
    "copy traced and compared",
    "feed with an index range",
    "retention stopped at a link",
    "message evicted from a full queue",
    "unfinished work outlasted the default retention",
    "link resumed by a new leader",
    "link lagged on a full disk",
    "detach with lag",
    "detach while copies are leased",
    "detach interrupted",
    "message acked after its lease",
    "message acked during a later lease",
    "hidden message acked",
    "message hidden after its lease",
    "old handle rejected",
    "follower hidden until its deadline",
    "repeated receive restarted a lease",
    "repeat of a changed receive rejected",
    "strict key deduplicated",
    "message kept for a missing dead-letter topic",
    "messages moved back",
    "messages moved to a destination",
    "move task canceled",
    "move without its destination",
    "move without its origin",
    "route deduplicated",
    "route with several copies",
    "route without a target",
    "route to a full queue",
    "dead letter routed",
    "backup restored",
    "backup update interrupted",
    "node directory restored",
    "transaction committed",
    "transaction repeated",
    "transaction with a lost lease refused",
    "transaction with a bad record refused",
    "revocation confirmed",
    "revocation timed out",
    "AMQP ack confirmed",
];
