//! Background tasks: commands that the leader proposes by itself, and each node's periodic work. This file only lists them.

pub(crate) mod apply_version;
pub(crate) mod checkpoint;
mod defaults;
pub(crate) mod disk_space;
pub(crate) mod retention;

use mortarmq_types::WallTime;

use crate::api::config::Now;
use crate::node::Node;
use crate::tasks::apply_version::ApplyVersions;
use crate::tasks::checkpoint::Checkpoints;
use crate::tasks::disk_space::DiskState;
use crate::tasks::retention::RetentionScan;

/// The state of the background tasks.
#[derive(Debug)]
pub(crate) struct Tasks {
    checkpoints: Checkpoints,
    disk: DiskState,
    retention: RetentionScan,
    apply_versions: ApplyVersions,
    /// The wall clock at the last input.
    wall: WallTime,
}

impl Tasks {
    pub(crate) fn new(checkpoints: Checkpoints) -> Self {
        let (disk, retention, apply_versions) = Default::default();
        Self { checkpoints, disk, retention, apply_versions, wall: WallTime::default() }
    }

    pub(crate) const fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    pub(crate) const fn wall(&self) -> WallTime {
        self.wall
    }

    pub(crate) const fn note_wall(&mut self, wall: WallTime) {
        self.wall = wall;
    }

    /// Notes that a link has copied records.
    pub(crate) const fn note_copied(&mut self, bytes: u64) {
        self.checkpoints.note_copied(bytes);
    }

    /// Whether the disk is nearly full.
    pub(crate) const fn is_disk_low(&self) -> bool {
        self.disk.is_low
    }

    /// Starts again from an installed snapshot.
    pub(crate) fn restart_from(&mut self, checkpoints: Checkpoints) {
        (self.checkpoints, self.retention) = (checkpoints, RetentionScan::default());
    }
}

impl Node {
    /// Adds the leader's own commands to the batch that is about to be closed.
    pub(crate) fn add_leader_commands(&mut self, now: Now) {
        self.add_defaults();
        self.add_apply_version(now);
        self.add_lost_members(now);
        self.add_retries();
        self.add_trims(now);
        self.advance_runs(now);
        self.add_moves(now);
        self.add_scheduled_messages(now);
        self.add_feeds(now);
        self.add_delivers();
    }

    /// Runs the periodic tasks that do not need a batch.
    pub(crate) fn run_timed_tasks(&mut self, now: Now) {
        self.expire_rate_timers();
        self.expire_pulls(now);
        self.expire_takes(now);
        self.time_out_requests(now);
        self.tick_calls(now);
        self.tick_forwarded(now);
        self.tick_transfers(now);
        self.tick_membership(now);
        self.tick_backups(now);
        self.schedule_file_removal(now);
        self.reclaim_space(now);
        self.transfer_if_disk_low(now);
        self.offer_snapshots(now);
        self.retry_fetch(now);
        self.advance_repairs(now);
        self.report_lost(now);
        self.report_apply_version(now);
        self.admin.sample_ages(self.shard.state(), now.monotonic);
        if let Some(leader) = &mut self.leading {
            leader.dispatch.workers.prune(self.shard.state(), now.monotonic);
        }
        let gone = self.shard.give_back();
        self.forget_deleted(gone);
    }
}
