//! A simulated machine: the node's process, and the disk and clock, which survive a restart.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use mortarmq_node::Spares;
use mortarmq_node::drive::{CheckpointJob, DiskSpace, JournalBatchWriter, SegmentWorkWriter, Turns, WaitGuard};
use mortarmq_node::{DiskState, Node, Now, ReadJob};
use mortarmq_shard::StateSnapshot;
use mortarmq_storage::{CheckpointMeta, JournalBatch, MemoryDisk, Scrub, SegmentReader};
use mortarmq_types::{CommitIndex, MonotonicTime, Position, WallTime};

use super::event::Input;
use super::faults::damage::Damage;
use super::promises::Promises;
use crate::plan::{Fault, FaultKind, Site};

/// A machine with a disk and, while it is up, a node process.
pub(crate) struct Machine {
    pub(crate) disk: MemoryDisk,
    pub(crate) clock: MachineClock,
    pub(crate) process: Option<Process>,
    /// The run number of the process. Events from an earlier run are ignored.
    pub(crate) life: u64,
    /// How many times each site was entered.
    pub(crate) sites: BTreeMap<Site, u64>,
    /// Faults that trigger on entering a site.
    pub(crate) faults: Vec<Fault>,
    /// The fault armed for an upcoming disk operation.
    pub(crate) armed: Option<Armed>,
    /// Sync latency during a slow-sync fault.
    pub(crate) slow_sync_us: Option<u64>,
    /// Completion time of a journal write that began during a slow-sync fault.
    pub(crate) slow_until_us: u64,
    /// Start of the current downtime.
    pub(crate) down_since_us: Option<u64>,
    /// Total earlier downtime.
    pub(crate) down_us: u64,
    /// End of the current pause.
    pub(crate) paused_until_us: u64,
    /// The node may be slow until this time, because of a full disk, a slow disk or a pause.
    pub(crate) troubled_until_us: u64,
    /// The highest position reported to any client.
    pub(crate) told: Position,
    /// The highest commit index reported to any client, in any epoch.
    pub(crate) told_commit: CommitIndex,
    /// The votes and acknowledgments that the node sent to its peers.
    pub(crate) promises: Promises,
    /// Whether fault injection has ended.
    pub(crate) is_healed: bool,
    /// The run that began fetching a snapshot that is not installed yet.
    pub(crate) fetches_in: Option<u64>,
    /// Whether a disk-full fault is active.
    pub(crate) is_full: bool,
    /// Whether the node has lost its data and has not rejoined the cluster yet.
    pub(crate) is_wiped: bool,
    /// Whether the machine is switched off and has no data, because it is not in the cluster.
    pub(crate) is_spare: bool,
    /// Whether its configuration has `join = true`.
    pub(crate) joins: bool,
    /// The number of nodes in its file `nodes`, which lags behind its log.
    pub(crate) listed_nodes: Option<usize>,
    /// Whether the node is known to be a voter.
    pub(crate) counts: bool,
    /// Injected corruption that may still have an effect.
    pub(crate) damages: Vec<Damage>,
    /// Directories in which a file was ever corrupted.
    pub(crate) rotten_dirs: BTreeSet<PathBuf>,
    /// An earlier copy of the disk, for faults that revert a file.
    pub(crate) former: Option<MemoryDisk>,
    /// The copy of the disk that an `old-copy` fault is going to restore.
    pub(crate) backup: Option<MemoryDisk>,
    /// The last log index that the node had before its disk was replaced by an old copy, until it has caught up.
    pub(crate) lost_through: Option<u64>,
    /// The disk to restore after a majority data loss that includes this node.
    pub(crate) disk_before_ruin: Option<MemoryDisk>,
    /// Clients cannot reach the node until this time.
    pub(crate) unreachable_until_us: u64,
    pub(crate) overrides: super::script::Overrides,
}

/// A fault that triggers at a given disk operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Armed {
    pub(crate) operation: u64,
    pub(crate) kind: FaultKind,
    pub(crate) site: Site,
}

/// The clocks of a machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineClock {
    pub(crate) boot: u8,
    pub(crate) boot_ms: u64,
    pub(crate) booted_at_us: u64,
    pub(crate) slow_ppm: u64,
    /// The wall clock's reading at simulated time 0.
    pub(crate) wall_base_ms: u64,
    /// Whether the wall clock was ever set.
    pub(crate) has_jumped: bool,
}

impl MachineClock {
    pub(crate) fn now(&self, now_us: u64) -> Now {
        let passed_us = u128::from(now_us - self.booted_at_us) * u128::from(1_000_000 - self.slow_ppm) / 1_000_000;
        let passed_ms = u64::try_from(passed_us / 1000).expect("simulated milliseconds fit in u64");
        Now {
            monotonic: MonotonicTime::new(self.boot_ms + passed_ms),
            wall: WallTime::new(self.wall_base_ms + now_us / 1000),
        }
    }
}

/// A node's process: the state that the server spreads over its threads.
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) began_us: u64,
    pub(crate) journal: JournalBatchWriter,
    pub(crate) segments: SegmentWorkWriter,
    pub(crate) reader: SegmentReader,
    pub(crate) room: Arc<DiskSpace>,
    pub(crate) room_news: Arc<Mutex<Vec<DiskState>>>,
    pub(crate) inbox: VecDeque<Input>,
    pub(crate) turns: Turns,
    pub(crate) turn_at_us: Option<u64>,
    pub(crate) journal_jobs: VecDeque<JournalJob>,
    pub(crate) journal_state: JournalState,
    pub(crate) segment_jobs: VecDeque<SegmentJob>,
    pub(crate) segments_state: SegmentsState,
    pub(crate) reads: BTreeMap<u64, ReadJob>,
    /// Set during a graceful shutdown, when new connections are refused.
    pub(crate) stopping: Option<Stopping>,
    /// Whether the loop has exited and only the I/O threads are still running.
    pub(crate) is_loop_over: bool,
    /// Commands applied when the last turn began.
    pub(crate) turn_began_at: CommitIndex,
    /// Commands applied at the last full invariant check.
    pub(crate) checked_at: CommitIndex,
    pub(crate) was_ready: bool,
    /// Whether the node was a leader that had committed in its own epoch, as of its last turn.
    pub(crate) led: bool,
    pub(crate) scrub: Scrub,
    /// When it has last erased its journal after a deletion, and the last log index that its journal could then hold.
    pub(crate) erased: Option<(MonotonicTime, u64)>,
}

/// A job for the journal writer, as in the server.
pub(crate) enum JournalJob {
    Append { ready_number: u64, batch: JournalBatch },
    Release { log_index: u64, keep_bytes: u64, spares: Spares },
}

/// The state of the journal writer.
pub(crate) enum JournalState {
    Idle,
    Busy,
    /// The first job is waiting for free space. The wait is registered while the guard is held.
    NoRoom {
        _waiting: WaitGuard,
    },
}

/// A job for the segment writer, as in the server.
pub(crate) enum SegmentJob {
    Work {
        ticket: u64,
        work: Vec<mortarmq_node::SegmentWork>,
    },
    Checkpoint {
        meta: CheckpointMeta,
        snapshot: Box<StateSnapshot>,
        holds: Vec<u64>,
    },
    CatchUp {
        work: mortarmq_node::CatchUpWork,
    },
    /// The checkpoint's own thread, which lets the writer go first for this many `rounds`.
    WriteCheckpoint {
        log_index: u64,
        job: Box<CheckpointJob>,
        rounds: u64,
    },
}

/// The state of a graceful shutdown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopping {
    pub(crate) down_ms: u64,
    /// Whether the loop was told to stop, because its connections closed or timed out.
    pub(crate) is_loop_told: bool,
}

/// The state of the segment writer.
pub(crate) enum SegmentsState {
    Idle,
    Busy,
}

impl Machine {
    /// Records a position that was reported to a client.
    pub(crate) fn tell(&mut self, position: Position) {
        self.told = self.told.max(position);
        self.told_commit = self.told_commit.max(position.commit_index);
    }

    /// Counts an entry into `site` and arms any fault that waits for it.
    pub(crate) fn enter(&mut self, site: Site) -> u64 {
        use crate::plan::Anchor;
        let number = self.sites.entry(site).or_insert(0);
        *number += 1;
        let number = *number;
        if self.is_healed || self.armed.is_some() || self.disk_before_ruin.is_some() {
            return number;
        }
        let found = self.faults.iter().position(
            |fault| matches!(fault.anchor, Anchor::Nth { site: at, number: nth, .. } if at == site && nth == number),
        );
        if let Some(place) = found {
            let fault = self.faults.remove(place);
            if let Anchor::Nth { operation, .. } = fault.anchor {
                self.arm(fault.kind, operation, site);
            }
        }
        number
    }

    /// Arms a fault to trigger after `ahead` more disk operations.
    pub(crate) fn arm(&mut self, kind: FaultKind, ahead: u64, site: Site) {
        let operation = self.disk.operations() + 1 + ahead;
        match kind {
            FaultKind::Kill { .. } | FaultKind::Power { .. } => self.disk.crash_at(operation),
            FaultKind::IoError { .. } => self.disk.fail_at(operation),
            FaultKind::ShortWrite { bytes, .. } => {
                self.disk.short_write_before_last_sector_at(operation, usize::try_from(bytes).unwrap_or(usize::MAX));
            }
            FaultKind::DiskFull { .. }
            | FaultKind::SlowSync { .. }
            | FaultKind::Pause { .. }
            | FaultKind::ClockJump { .. }
            | FaultKind::Rot { .. }
            | FaultKind::Wipe { .. }
            | FaultKind::OldCopy { .. }
            | FaultKind::Cut { .. }
            | FaultKind::HandOver
            | FaultKind::CutClients { .. }
            | FaultKind::Swap
            | FaultKind::Ruin { .. }
            | FaultKind::Stop { .. } => return,
        }
        self.armed = Some(Armed { operation, kind, site });
    }

    /// Returns the armed fault if it has triggered.
    pub(crate) fn struck(&self) -> Option<Armed> {
        self.armed.filter(|armed| self.disk.operations() >= armed.operation)
    }
}
