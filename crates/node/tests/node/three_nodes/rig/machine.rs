//! Simulated machine: a disk and a clock that survive restarts, and a process whose threads advance one step at a time.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use mortarmq_node::drive::{
    CheckpointJob, DeferReason, DiskSpace, DriveOptions, Flushed, JournalBatchWriter, RecoverObserver, RecoverStage,
    SegmentWorkWriter, claim_as_peer, read, recover,
};
use mortarmq_node::{CatchUpDone, CatchUpWork, Node, NodeConfig, Now, Peer, ReadJob, ReadResult, SegmentWork};
use mortarmq_shard::StateSnapshot;
use mortarmq_storage::{
    CheckpointMeta, DamagedRange, Disk, Identity, IdentityState, JournalBatch, JournalOptions, MemoryDisk,
    SegmentOptions, SegmentReader,
};
use mortarmq_types::{MonotonicTime, NodeId, ShardId, WallTime};
use mortarmq_util::error_chain;

/// A simulated machine and its process.
pub(crate) struct Machine {
    pub(crate) disk: MemoryDisk,
    pub(crate) clock: MachineClock,
    pub(crate) process: Option<Process>,
    /// Counts processes, so that a later process ignores the events of an earlier one.
    pub(crate) life: u64,
    pub(crate) paused_until_us: u64,
    /// The approximate duration of a sync.
    pub(crate) sync_us: u64,
    /// The highest apply version that the installed build supports.
    pub(crate) apply_version_max: u32,
    /// Fails the disk once, a given number of operations after a job starts.
    pub(crate) crash: Option<Crash>,
    /// Whether the segment writer is stalled.
    pub(crate) holds_segments: bool,
    /// The number of copies that are expected to find their source corrupt on every node.
    pub(crate) lost_sources: usize,
    /// The number of journal writes.
    pub(crate) journal_writes: u64,
    /// Whether the disk may fail once, at any operation.
    pub(crate) crash_anywhere: bool,
    /// Whether the data was wiped and the node is not readmitted yet.
    pub(crate) is_wiped: bool,
}

/// A machine's clocks. Each machine drifts slightly differently.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineClock {
    pub(crate) boot: u8,
    pub(crate) boot_ms: u64,
    pub(crate) booted_at_us: u64,
    pub(crate) slow_ppm: u64,
}

/// The process of a node.
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) journal: JournalBatchWriter,
    pub(crate) segments: SegmentWorkWriter,
    pub(crate) reader: SegmentReader,
    pub(crate) journal_jobs: VecDeque<JournalJob>,
    pub(crate) journal_is_busy: bool,
    pub(crate) segment_jobs: VecDeque<SegmentJob>,
    pub(crate) segments_are_busy: bool,
    pub(crate) next_tick: MonotonicTime,
    /// The pending bootstrap, which becomes the node's identity after the first durable write.
    promise: Option<(Identity, Arc<dyn Disk>)>,
}

/// The point at which a machine's disk fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crash {
    /// The number of pieces to write first. `None` means at the install.
    pub(crate) pieces: Option<u64>,
    /// The disk operation that fails, counted from that point.
    pub(crate) operation: u64,
    /// Whether this is a power loss rather than a process kill.
    pub(crate) is_power: bool,
    /// Whether the countdown has started.
    pub(crate) is_armed: bool,
}

impl Crash {
    /// Arms the crash if the segment writer's next job is the target.
    fn look(&mut self, disk: &MemoryDisk, job: &SegmentJob) {
        let SegmentJob::CatchUp { work } = job else { return };
        let is_it = match (work, &mut self.pieces) {
            (CatchUpWork::Install | CatchUpWork::Repair { .. }, None) => true,
            (CatchUpWork::Write { .. }, Some(pieces)) => {
                *pieces = pieces.wrapping_sub(1);
                *pieces == u64::MAX
            }
            _ => false,
        };
        if is_it && !self.is_armed {
            self.is_armed = true;
            disk.crash_at(disk.operations() + self.operation);
        }
    }
}

pub(crate) enum JournalJob {
    Append { ready_number: u64, batch: JournalBatch },
    Release { log_index: u64, keep_bytes: u64, frees_spares: bool },
}

pub(crate) enum SegmentJob {
    Work { ticket: u64, work: Vec<SegmentWork> },
    Checkpoint { meta: CheckpointMeta, snapshot: Box<StateSnapshot>, holds: Vec<u64> },
    CatchUp { work: CatchUpWork },
}

/// An event that a thread reports to the loop.
pub(crate) enum ThreadEvent {
    Journal { ready_number: u64 },
    Segments { ticket: u64 },
    Checkpoint { log_index: u64, written: mortarmq_storage::CheckpointWritten },
    PutOff { log_index: u64 },
    CatchUp { done: CatchUpDone },
    Damaged { range: DamagedRange, copy: DamagedRange },
    Read { ticket: u64, result: ReadResult },
}

/// The configuration of the simulated nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeOptions {
    pub(crate) nodes: usize,
    pub(crate) checkpoint_after_bytes: u64,
    pub(crate) recent_bytes: u64,
    pub(crate) publish_timeout_ms: u64,
    pub(crate) peer_lag_bytes: u64,
    pub(crate) unwritten_bytes_max: u64,
    pub(crate) journal_keep_bytes: u64,
    pub(crate) segment_bytes: u64,
}

impl MachineClock {
    pub(crate) fn now(&self, now_us: u64) -> Now {
        let passed_us = u128::from(now_us - self.booted_at_us) * u128::from(1_000_000 - self.slow_ppm) / 1_000_000;
        let passed_ms = u64::try_from(passed_us / 1000).expect("far below the end of time");
        Now {
            monotonic: MonotonicTime::new(self.boot_ms + passed_ms),
            wall: WallTime::new(1_700_000_000_000 + now_us / 1000),
        }
    }
}

impl Machine {
    pub(crate) fn new(node: usize) -> Self {
        let place = u64::try_from(node).expect("few");
        let boot = u8::try_from(node + 1).expect("few");
        let clock = MachineClock { boot, boot_ms: 1_000_000 * (place + 1), booted_at_us: 0, slow_ppm: 50 * place };
        Self {
            disk: MemoryDisk::new(),
            clock,
            process: None,
            life: 0,
            paused_until_us: 0,
            sync_us: 300,
            apply_version_max: mortarmq_shard::APPLY_VERSION_MAX,
            crash: None,
            holds_segments: false,
            lost_sources: 0,
            journal_writes: 0,
            is_wiped: false,
            crash_anywhere: false,
        }
    }

    /// Starts the node as the server does: checks the identity and the free space, then recovers.
    pub(crate) fn start(&mut self, node: usize, now_us: u64, options: NodeOptions) -> Result<(), String> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let data_dir = Path::new(DATA_DIR);
        let ids: Vec<NodeId> = (0..options.nodes).map(node_id).collect();
        let identity =
            claim_as_peer(&*disk, data_dir, node_id(node), &ids, CLUSTER).map_err(|error| error_chain(&error))?;
        assert_ne!(identity.state, IdentityState::Asks, "rule 4: it was not admitted");
        let room = DiskSpace::open(Arc::clone(&disk), data_dir, 4 << 20, 1 << 20, |_| {});
        let room = Arc::new(room.map_err(|error| format!("the reserve: {error}"))?);
        let mut config = NodeConfig::new(node_id(node), [self.clock.boot; 16], self.life * 100 + node as u64);
        config.data_incarnation = identity.incarnation;
        config.apply_version_max = self.apply_version_max;
        config.peers = ids.iter().map(|id| Peer { node_id: *id, data_incarnation: 1 }).collect();
        config.checkpoint_after_bytes = options.checkpoint_after_bytes;
        config.recent_bytes = options.recent_bytes;
        config.publish_timeout_ms = options.publish_timeout_ms;
        config.peer_lag_bytes = options.peer_lag_bytes;
        config.unwritten_bytes_max = options.unwritten_bytes_max;
        config.journal_keep_bytes = options.journal_keep_bytes;
        config.initial.segment_max_bytes = options.segment_bytes;
        let journal = JournalOptions {
            file_bytes: 1 << 20,
            zero_step_bytes: 1 << 18,
            spare_files: 1,
            ..JournalOptions::new(ShardId::ZERO)
        };
        let segments = SegmentOptions { push_bytes: 1 << 16, ..SegmentOptions::default() };
        let mut watch = Watch(self.clock.now(now_us));
        let options = DriveOptions { journal, segments };
        let made = recover(&disk, data_dir, config, options, &room, &mut watch).map_err(|error| error_chain(&error))?;
        let writer = SegmentWorkWriter::new(made.segments, made.unwritten, Arc::clone(&room));
        self.process = Some(Process {
            reader: writer.reader(),
            node: made.node,
            journal: JournalBatchWriter::new(made.journal, room),
            segments: writer,
            journal_jobs: VecDeque::new(),
            journal_is_busy: false,
            segment_jobs: VecDeque::new(),
            segments_are_busy: false,
            next_tick: MonotonicTime::ZERO,
            promise: (identity.state == IdentityState::Promise).then_some((identity, disk)),
        });
        Ok(())
    }

    /// Kills the process. Its writes survive.
    pub(crate) fn kill(&mut self) {
        self.process = None;
        self.life += 1;
        self.disk = self.disk.after_process_kill();
    }

    /// Cuts the power. Unsynced writes may be lost, and the monotonic clock restarts.
    pub(crate) fn lose_power(&mut self, seed: u64, now_us: u64) {
        self.process = None;
        self.life += 1;
        self.disk = self.disk.after_power_loss(seed);
        let boot = self.clock.boot.wrapping_add(16);
        self.clock = MachineClock { boot, boot_ms: 1000, booted_at_us: now_us, ..self.clock };
    }
}

impl Process {
    /// Runs the journal writer's next job.
    pub(crate) fn journal_step(&mut self) -> Result<Option<ThreadEvent>, String> {
        match self.journal_jobs.pop_front() {
            None => Ok(None),
            Some(JournalJob::Append { ready_number, batch }) => {
                let full = self.journal.append(&batch).map_err(|error| error_chain(&error))?;
                assert!(full.is_none(), "these disks have room");
                if let Some((mut identity, disk)) = self.promise.take() {
                    identity.fulfil(&*disk, Path::new(DATA_DIR)).map_err(|error| error_chain(&error))?;
                }
                Ok(Some(ThreadEvent::Journal { ready_number }))
            }
            Some(JournalJob::Release { log_index, keep_bytes, frees_spares }) => {
                self.journal.release(log_index, keep_bytes, frees_spares).map_err(|error| error_chain(&error))?;
                Ok(None)
            }
        }
    }

    /// Runs all of the segment thread's queued jobs.
    pub(crate) fn segment_step(
        &mut self,
        disk: &MemoryDisk,
        crash: &mut Option<Crash>,
    ) -> Result<Vec<ThreadEvent>, String> {
        let mut told = Vec::new();
        while let Some(job) = self.segment_jobs.pop_front() {
            if let Some(crash) = crash {
                crash.look(disk, &job);
            }
            match job {
                SegmentJob::Work { ticket, work } => {
                    self.segments.accept(ticket, work).map_err(|error| error_chain(&error))?;
                }
                SegmentJob::CatchUp { work } => {
                    let done = self.segments.catch_up(work).map_err(|error| error_chain(&error))?;
                    told.push(ThreadEvent::CatchUp { done });
                }
                SegmentJob::Checkpoint { meta, snapshot, holds } => {
                    self.segments.pin(holds);
                    let begun = self.segments.begin_checkpoint(&meta, snapshot);
                    let done = begun.and_then(|begun| begun.map_or_else(|why| Ok(Err(why)), CheckpointJob::write));
                    match done.map_err(|error| error_chain(&error))? {
                        Ok(written) => told.push(ThreadEvent::Checkpoint { log_index: meta.log_index, written }),
                        Err(DeferReason::Damaged { .. }) => {
                            told.push(ThreadEvent::PutOff { log_index: meta.log_index })
                        }
                        Err(error) => return Err(format!("these disks have room: {error}")),
                    }
                }
            }
        }
        match self.segments.flush().map_err(|error| error_chain(&error))? {
            Flushed::Written { ticket } => told.push(ThreadEvent::Segments { ticket }),
            Flushed::Damaged { range, copy, .. } => told.push(ThreadEvent::Damaged { range, copy }),
            Flushed::Nothing => {}
            Flushed::NoSpace(error) => return Err(format!("these disks have room: {error}")),
        }
        Ok(told)
    }

    pub(crate) fn read(&self, ticket: u64, job: &ReadJob) -> ThreadEvent {
        ThreadEvent::Read { ticket, result: read(&self.reader, job) }
    }
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId::new(u16::try_from(node).expect("few"))
}

/// The names and contents of all record, index and ledger files.
pub(crate) fn files(disk: &MemoryDisk) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    let mut folders = vec![Path::new(DATA_DIR).join("topics")];
    while let Some(folder) = folders.pop() {
        for name in disk.list(&folder).unwrap_or_default() {
            let path = folder.join(&name);
            if let Ok(file) = disk.open_to_read(&path) {
                let mut bytes = vec![0; usize::try_from(file.len().expect("it is there")).expect("small")];
                file.read_exact_at(&mut bytes, 0).expect("it is there");
                found.push((path.display().to_string(), bytes));
            } else {
                folders.push(path);
            }
        }
    }
    found.sort();
    found
}

struct Watch(Now);

impl RecoverObserver for Watch {
    fn now(&self) -> Now {
        self.0
    }

    fn note(&mut self, _stage: RecoverStage) {}
}

pub(crate) const DATA_DIR: &str = "/data";
pub(crate) const CLUSTER: [u8; 16] = [9; 16];
