//! Checker options: the contract to check against, thresholds and limits.

/// The contract to check a broker against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Contract {
    /// Only an operator can cause a settled message to be redelivered.
    #[default]
    Mortarmq,
    /// A settled message may be redelivered around a fault. Such redeliveries are counted.
    Narad,
}

/// Options for a check.
#[derive(Debug, Clone, PartialEq)]
pub struct Options {
    pub contract: Contract,
    /// If set, faults explain no findings.
    pub is_strict: bool,
    /// If set, commit indexes and epochs are compared only within a topic, because each shard has its own.
    pub is_sharded: bool,
    /// Nanoseconds after a fault during which it still explains findings. Defaults to the group's lease plus 20 s.
    pub grace_ns: Option<u64>,
    /// The largest fraction of unfinished pairs for which a run is overdue rather than stalled.
    pub max_overdue: f64,
    /// Minimum number of publishes, deliveries and settles needed for a verdict.
    pub min_operations: u64,
    /// The largest fraction of the run that faults may cover if they explain any finding.
    pub max_fault_coverage: f64,
    /// Number of finished messages kept before the oldest is checked and evicted.
    pub keep_finished: usize,
    /// Step limit of one linearizability search.
    pub search_steps: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            contract: Contract::Mortarmq,
            is_strict: false,
            is_sharded: false,
            grace_ns: None,
            max_overdue: 0.5,
            min_operations: 1,
            max_fault_coverage: 0.5,
            keep_finished: 2_048,
            search_steps: 5_000_000,
        }
    }
}
