//! Fault injection, and node restart and recovery.

pub(crate) mod atlas;
pub(crate) mod corruption;
pub(crate) mod damage;
pub(crate) mod disaster;
mod old_copy;
pub(crate) mod readmit;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use mortarmq_node::drive::{
    DiskSpace, DiskSpaceEvent, DriveOptions, JournalBatchWriter, RecoverObserver, RecoverStage, RecoveredNode,
    SegmentWorkWriter, SlowReader, Turns, recover, replica_dir,
};
use mortarmq_node::{NodeConfig, Now};
use mortarmq_storage::{Disk, JournalOptions, Scrub, SegmentOptions};
use mortarmq_types::ShardId;
use mortarmq_util::error_chain;

use super::World;
use super::event::{Event, Healed, Input};
use super::faults::corruption::can_rot_alive;
use super::faults::disaster::names_a_file;
use super::node::{JournalState, Process, SegmentsState};
use crate::plan::{FaultKind, Part, Site};

/// How a process ended.
#[derive(Clone, Copy, Debug, Default)]
struct Down {
    down_ms: u64,
    loses_power: bool,
    is_new_boot: bool,
}

impl World {
    /// Injects a fault.
    pub(crate) fn strike(&mut self, node: usize, kind: FaultKind) {
        if self.nodes[node].is_healed || self.is_ruined() {
            return;
        }
        match kind {
            FaultKind::Kill { .. } | FaultKind::Power { .. } => {
                if self.nodes[node].process.is_some() {
                    self.tally.fault(kind);
                    self.crash(node, down_of(kind));
                }
            }
            FaultKind::IoError { .. } | FaultKind::ShortWrite { .. } => {
                let machine = &mut self.nodes[node];
                if machine.process.is_some() && machine.armed.is_none() {
                    machine.arm(kind, 0, Site::Journal);
                }
            }
            FaultKind::DiskFull { room_bytes, ms } => {
                self.tally.fault(kind);
                self.fill_disk(node, room_bytes, ms);
            }
            FaultKind::SlowSync { us, ms } => {
                self.tally.fault(kind);
                self.nodes[node].slow_sync_us = Some(us);
                self.fault_began(node, "pause", self.now_us + ms * 1000 + us);
                self.at(self.now_us + ms * 1000, Event::Heal { node, what: Healed::SlowSync });
            }
            FaultKind::Pause { ms } => {
                self.tally.fault(kind);
                self.nodes[node].paused_until_us = self.now_us + ms * 1000;
                self.fault_began(node, "pause", self.now_us + ms * 1000);
            }
            FaultKind::ClockJump { to_ms } => {
                self.tally.fault(kind);
                self.nodes[node].clock.wall_base_ms = to_ms;
                self.nodes[node].clock.has_jumped = true;
                self.fault_began(node, "clock", self.now_us);
            }
            FaultKind::Stop { down_ms } => self.stop(node, kind, down_ms),
            FaultKind::Cut { .. }
            | FaultKind::CutClients { .. }
            | FaultKind::HandOver
            | FaultKind::Wipe { .. }
            | FaultKind::OldCopy { .. }
            | FaultKind::Swap
            | FaultKind::Ruin { .. } => self.strike_cluster(node, kind),
            // The other nodes must have the data that this one loses.
            FaultKind::Rot { .. } if !self.are_others_members(node) => {}
            FaultKind::Rot { part, way, .. } if !can_rot_alive(part, way) && !self.may_rot(node) => {}
            FaultKind::Rot { part, way, down_ms, .. } => {
                let process = self.nodes[node].process.as_ref();
                let end = process.map(|process| process.journal.end()).map(|(path, end)| (path.to_path_buf(), end));
                let down_ms = if can_rot_alive(part, way) { down_ms } else { down_ms.max(1) };
                if down_ms > 0 && self.nodes[node].process.is_some() {
                    self.crash(node, down_of(kind));
                }
                self.rot(node, kind, end.filter(|_| part == Part::Journal));
            }
        }
        if let FaultKind::DiskFull { ms, .. } | FaultKind::SlowSync { ms, .. } | FaultKind::Pause { ms } = kind {
            let until_us = self.now_us + ms * 1000 + TROUBLED_US;
            self.nodes[node].troubled_until_us = self.nodes[node].troubled_until_us.max(until_us);
        }
        self.trace.note(self.now_us, "fault", &[node as u64]);
        self.trace.explain(|| format!("{kind:?}"));
    }

    /// Leaves only `room_bytes` free on a node's disk for `ms` milliseconds.
    fn fill_disk(&mut self, node: usize, room_bytes: u64, ms: u64) {
        let disk = &self.nodes[node].disk;
        disk.set_capacity(Some(HUGE_BYTES));
        let free_bytes = disk.free_bytes(Path::new(DATA_DIR)).unwrap_or(HUGE_BYTES);
        disk.set_capacity(Some(HUGE_BYTES - free_bytes + room_bytes));
        self.nodes[node].is_full = true;
        self.fault_began(node, "disk_full", self.now_us + ms * 1000);
        self.at(self.now_us + ms * 1000, Event::Heal { node, what: Healed::DiskFull });
    }

    /// Injects a fault that applies only to a cluster.
    fn strike_cluster(&mut self, node: usize, kind: FaultKind) {
        if !self.has_peers() {
            return;
        }
        match kind {
            FaultKind::Cut { shape, ms, flap_ms } => self.cut_links(node, shape, ms, flap_ms),
            FaultKind::CutClients { ms } => self.cut_clients(node, ms),
            FaultKind::HandOver => self.give(node, Input::HandOver),
            FaultKind::Wipe { .. } if self.nodes[node].process.is_some() && self.may_wipe(node) => {
                self.crash(node, down_of(kind));
                self.wipe(node);
            }
            FaultKind::OldCopy { age_ms, down_ms } => return self.old_copy(node, age_ms, down_ms),
            // Nodes must refuse to run after these two, not survive them.
            FaultKind::Swap => return self.swap(node),
            FaultKind::Ruin { wiped, ms } => return self.ruin(node, wiped, ms),
            _ => return,
        }
        self.tally.fault(kind);
    }

    /// Ends a lasting fault.
    pub(crate) fn heal(&mut self, node: usize, what: Healed) {
        match what {
            Healed::DiskFull => {
                self.nodes[node].disk.set_capacity(None);
                if std::mem::take(&mut self.nodes[node].is_full) {
                    self.tally.reach("recovered from a full disk");
                }
            }
            Healed::SlowSync => self.nodes[node].slow_sync_us = None,
            Healed::Ruin => self.end_ruin(),
            Healed::RuinedRecord => self.end_ruined_record(node),
        }
    }

    /// Handles a failed disk operation. A failure without an injected fault fails the run.
    pub(crate) fn disk_failed(&mut self, node: usize, error: &str) {
        match self.nodes[node].struck() {
            Some(armed) => {
                self.tally.fault(armed.kind);
                self.tally.struck_at(armed.site);
                self.trace.note(self.now_us, "disk failed", &[node as u64, armed.operation]);
                self.trace.explain(|| error.to_owned());
                self.crash(node, down_of(armed.kind));
            }
            None if self.is_refusal(node, error) => self.crash(node, Down { down_ms: 10, ..Down::default() }),
            None => self.fail(format!("a disk operation failed without an injected fault: {error}")),
        }
    }

    /// Kills the process immediately.
    fn crash(&mut self, node: usize, down: Down) {
        self.check_all(node);
        self.note_crash(node);
        self.lose_calls(node);
        let machine = &mut self.nodes[node];
        if let Some(process) = machine.process.take() {
            self.missed_ms_of_ended = self.missed_ms_of_ended.max(process.node.shard().state().missed_ms);

            // The crash may interrupt a turn that has already applied commands and responded.
            let applied = process.node.position().commit_index;
            if process.led && self.samples.newest() < applied {
                self.tally.reach("leader crashed in mid-turn");
            }
            self.samples.note(self.now_us, applied);
        }
        machine.down_since_us.get_or_insert(self.now_us);
        machine.life += 1;
        machine.armed = None;
        machine.paused_until_us = 0;
        machine.slow_until_us = 0;
        let kept = if down.loses_power {
            self.tally.reach_times("power lost after a short overwrite", u64::from(machine.disk.has_short_overwrite()));
            machine.disk.after_power_loss(self.loss.next_u64())
        } else {
            machine.disk.after_process_kill()
        };
        if machine.is_full {
            // A full disk stays full across the crash.
            kept.set_capacity(Some(HUGE_BYTES));
            let free_bytes = kept.free_bytes(Path::new(DATA_DIR)).unwrap_or(HUGE_BYTES);
            kept.set_capacity(Some(HUGE_BYTES - free_bytes));
        }
        machine.disk = kept;
        if down.is_new_boot {
            machine.clock.boot = machine.clock.boot.wrapping_add(1);
            machine.clock.boot_ms = self.loss.between(1, 100_000_000);
            machine.clock.booted_at_us = self.now_us;
        }
        let kind = if down.loses_power { "power" } else { "kill" };
        self.trace.note(self.now_us, kind, &[node as u64, self.nodes[node].life]);
        let back_at_us = self.now_us + down.down_ms.max(1) * 1000;
        self.fault_began(node, kind, back_at_us);
        self.break_all(node);
        self.forget_loss();
        self.at(back_at_us, Event::Start { node });
    }

    /// Kills the process and restarts it immediately.
    pub(super) fn restart(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            self.crash(node, Down { down_ms: 1, ..Down::default() });
        }
    }

    /// Handles a process that exited on its own.
    pub(super) fn end_process(&mut self, node: usize, down_ms: u64) {
        self.crash(node, Down { down_ms, ..Down::default() });
    }

    /// Cancels a fault armed for a disk operation, unless it has already triggered.
    pub(crate) fn disarm(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        if machine.armed.is_some() && machine.struck().is_none() {
            machine.armed = None;
            machine.disk.clear_faults();
        }
    }

    pub(crate) fn fault_began(&mut self, node: usize, kind: &'static str, until_us: u64) {
        let now_ns = self.now_ns();
        self.histories.fault(kind, node, now_ns, (until_us + 1) * 1000);
    }

    /// Starts a node as the server does: identity check, disk reserve, recovery, then threads.
    pub(crate) fn start(&mut self, node: usize) {
        if self.nodes[node].process.is_some() || self.nodes[node].is_spare {
            return;
        }
        if self.nodes[node].is_wiped {
            return self.enter(node);
        }
        self.nodes[node].enter(Site::Recovery);
        let before = self.damaged_files(node);
        let recovered = self.recover(node);
        let lacks_room = recovered.as_ref().is_err_and(|error| self.lacks_room(node, error));
        if let Err(error) = &recovered
            && !lacks_room
            && self.nodes[node].struck().is_none()
        {
            self.expect_unchanged(node, &before, error);
        }
        match recovered {
            Ok((recovered, room, room_news)) => self.begin(node, recovered, room, room_news),
            Err(_) if self.nodes[node].struck().is_some() => {
                self.tally.reach("recovery interrupted");
                self.disk_failed(node, "recovery interrupted");
            }
            Err(_) if lacks_room => {
                // The node reports the error and exits, and a supervisor restarts it.
                self.tally.reach("start failed for disk space");
                self.tally.reach_times("rebuild failed for disk space", u64::from(self.is_rebuilding(node)));
                let disk = self.nodes[node].disk.after_process_kill();
                self.nodes[node].disk = disk;
                self.nodes[node].disk.set_capacity(None);
                self.nodes[node].is_full = false;
                self.at(self.now_us + 500_000, Event::Start { node });
            }
            // The node stays down until its disk is restored.
            Err(error)
                if self.nodes[node].disk_before_ruin.is_some() && names_a_file(&self.nodes[node].disk, &error) => {}
            Err(error) if self.is_refusal(node, &error) => {
                self.at(self.now_us + MENDING_US, Event::Start { node });
            }
            Err(error) => self.fail(format!("P1: the node failed to start: {error}")),
        }
    }

    /// The directory of this shard's replica on each machine.
    pub(super) fn data_dir(&self) -> PathBuf {
        replica_dir(Path::new(DATA_DIR), self.shard)
    }

    /// Whether a start failed because the disk is full.
    pub(super) fn lacks_room(&self, node: usize, error: &str) -> bool {
        self.nodes[node].is_full && ["full", "no storage space"].iter().any(|word| error.contains(word))
    }

    pub(super) fn recover(&mut self, node: usize) -> Result<(RecoveredNode, Arc<DiskSpace>, DiskSpaceEvents), String> {
        let settings = self.settings.clone();
        let machine = &self.nodes[node];
        let disk: Arc<dyn Disk> = Arc::new(machine.disk.clone());
        let data_dir = &self.data_dir();
        let identity = self.claim(node).map_err(|error| error_chain(&error))?;
        let room_news: DiskSpaceEvents = Arc::default();
        let told = Arc::clone(&room_news);
        let teller = move |news: DiskSpaceEvent<'_>| {
            if let DiskSpaceEvent::State(state) = news {
                told.lock().expect("lock poisoned").push(state);
            }
        };
        let room =
            DiskSpace::open(Arc::clone(&disk), data_dir, settings.reserve_bytes, settings.journal_file_bytes, teller);
        let room = Arc::new(room.map_err(|error| format!("cannot open the disk reserve: {error}"))?);
        room.check();
        let mut config = NodeConfig::new(readmit::node_id(node), [machine.clock.boot; 16], self.loss.next_u64());
        config.set_identity(&identity, &Default::default());
        config.listed_nodes = machine.listed_nodes;
        let is_later = machine.life % 2 == 1 && settings.recent_bytes_later > 0;
        config.recent_bytes = if is_later { settings.recent_bytes_later } else { settings.recent_bytes };
        config.overlap_bytes = usize::try_from(settings.overlap_bytes).unwrap_or(usize::MAX);
        config.publish_timeout_ms = settings.timeout_ms;
        let apply_version = u32::try_from(settings.apply_version).unwrap_or(u32::MAX).min(config.apply_version_max);
        config.apply_version_max = machine.overrides.apply_version.unwrap_or(apply_version);
        config.unwritten_bytes_max = settings.unwritten_bytes;
        config.checkpoint_after_bytes = settings.checkpoint_after_bytes;
        config.initial.segment_max_bytes = settings.segment_bytes;
        config.move_piece_bytes_max = settings.move_piece_bytes;
        config.max_pending_bytes = settings.max_pending_bytes;
        if self.has_peers() {
            config.journal_keep_bytes = settings.journal_keep_bytes;
            config.peer_lag_bytes = settings.peer_lag_bytes;
        }
        if self.shard != ShardId::ZERO {
            config.set_replica(self.shard, &identity, settings.nodes as usize);
        }

        let journal = JournalOptions {
            file_bytes: settings.journal_file_bytes,
            zero_step_bytes: settings.journal_file_bytes / 4,
            spare_files: 1,
            ..JournalOptions::new(self.shard)
        };
        let segments = SegmentOptions { push_bytes: settings.push_bytes, ..SegmentOptions::default() };
        let options = DriveOptions { journal, segments };
        let mut watch = Watch(self.nodes[node].clock.now(self.now_us));
        let recovered =
            recover(&disk, data_dir, config, options, &room, &mut watch).map_err(|error| error_chain(&error))?;
        Ok((recovered, room, room_news))
    }

    fn begin(&mut self, node: usize, recovered: RecoveredNode, room: Arc<DiskSpace>, room_news: DiskSpaceEvents) {
        let RecoveredNode { node: made, journal, segments, unwritten, is_new, checkpoint, found } = recovered;
        self.tally.reach_times("torn tail truncated", u64::from(found.torn.is_some()));
        self.tally.reach_times("start from a checkpoint", u64::from(checkpoint.is_some()));
        self.tally.reach_times("start with unwritten segments", u64::from(unwritten.is_some()));
        // A node that was added always starts from a snapshot.
        if made.is_rejoining() && !self.is_joining(node) {
            self.tally.reach("rebuilt from peers after corruption");
            if self.nodes[node].rotten_dirs.is_empty() && self.nodes[node].disk_before_ruin.is_none() {
                self.fail(format!(
                    "P11: node {} is rebuilding from peers although none of its data is corrupt",
                    node + 1
                ));
            }
        }
        let position = made.position();
        self.trace.note(self.now_us, "start", &[node as u64, position.commit_index.get(), u64::from(is_new)]);
        let writer = SegmentWorkWriter::new(segments, unwritten, Arc::clone(&room));
        let process = Process {
            reader: writer.reader(),
            node: made,
            began_us: self.now_us,
            journal: self.with_promise(node, JournalBatchWriter::new(journal, Arc::clone(&room))),
            segments: writer,
            room,
            room_news,
            inbox: std::collections::VecDeque::new(),
            turns: Turns::new(SlowReader {
                congested_bytes: self.settings.congested_bytes as usize,
                relieved_bytes: self.settings.congested_bytes as usize / 4,
            }),
            turn_at_us: None,
            journal_jobs: std::collections::VecDeque::new(),
            journal_state: JournalState::Idle,
            segment_jobs: std::collections::VecDeque::new(),
            segments_state: SegmentsState::Idle,
            reads: std::collections::BTreeMap::new(),
            stopping: None,
            is_loop_over: false,
            turn_began_at: position.commit_index,
            checked_at: position.commit_index,
            was_ready: false,
            led: false,
            erased: None,
            scrub: Scrub::new(Arc::new(self.nodes[node].disk.clone()), self.data_dir()),
        };
        self.nodes[node].process = Some(process);
        self.look_at_promises(node);
        let down_us = self.nodes[node].down_since_us.take().map_or(0, |since_us| self.now_us - since_us);
        self.nodes[node].down_us += down_us;
        self.rot_let_it_start(node);
        self.check_all(node);
        let life = self.nodes[node].life;
        self.at(self.now_us + 1_000_000, Event::Look { node, life });
        if self.settings.scrub_ms > 0 {
            self.at(self.now_us + self.settings.scrub_ms * 500, Event::Scrub { node, life });
        }
        if unwritten.is_some() {
            self.segments_done(node);
        }
        self.after_disk(node);
        self.wake(node);
        if self.settings.scrape_at_start > 0 {
            self.scrape(node);
        }
    }
}

/// Disk space events that the loop has not received yet.
type DiskSpaceEvents = Arc<Mutex<Vec<mortarmq_node::DiskState>>>;

/// The clock readings used during recovery.
pub(super) struct Watch(pub(super) Now);

impl RecoverObserver for Watch {
    fn now(&self) -> Now {
        self.0
    }

    fn note(&mut self, _: RecoverStage) {}
}

fn down_of(kind: FaultKind) -> Down {
    match kind {
        FaultKind::Kill { down_ms } => Down { down_ms, loses_power: false, is_new_boot: false },
        FaultKind::Power { down_ms, is_new_boot } => Down { down_ms, loses_power: true, is_new_boot },
        FaultKind::IoError { down_ms, loses_power } | FaultKind::ShortWrite { down_ms, loses_power, .. } => {
            Down { down_ms, loses_power, is_new_boot: loses_power }
        }
        FaultKind::Rot { down_ms, .. } | FaultKind::Wipe { down_ms } | FaultKind::Stop { down_ms } => {
            Down { down_ms, ..Down::default() }
        }
        FaultKind::DiskFull { .. }
        | FaultKind::SlowSync { .. }
        | FaultKind::Pause { .. }
        | FaultKind::Cut { .. }
        | FaultKind::HandOver
        | FaultKind::CutClients { .. }
        | FaultKind::Swap
        | FaultKind::OldCopy { .. }
        | FaultKind::Ruin { .. }
        | FaultKind::ClockJump { .. } => Down { down_ms: 0, loses_power: false, is_new_boot: false },
    }
}

impl FaultKind {
    /// The kind's keyword in a schedule.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.into()
    }

    /// The kind's name in reports.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Rot { part, way, .. } => format!("rot {part} {way}"),
            Self::Cut { shape, flap_ms: 0, .. } => format!("cut {shape}"),
            Self::Cut { shape, .. } => format!("cut {shape}, flapping"),
            _ => self.word().to_owned(),
        }
    }
}

pub(crate) const DATA_DIR: &str = "data";
pub(crate) const CLUSTER_ID: [u8; 16] = [9; 16];
const HUGE_BYTES: u64 = 1 << 40;
/// How long after a lasting fault ends the work that it delayed may still be in flight.
const TROUBLED_US: u64 = 5_000_000;
/// How long the operator takes to fix the cause of a refused start.
const MENDING_US: u64 = 20_000;
