//! Background tasks: commands that the leader proposes by itself, and each node's periodic work. This file only lists them.

pub(crate) mod apply_version;
pub(crate) mod checkpoint;
mod defaults;
pub(crate) mod disk_space;
pub(crate) mod retention;

use crate::api::config::Now;
use crate::node::Node;
use crate::tasks::apply_version::ApplyVersions;
use crate::tasks::checkpoint::Checkpoints;
use crate::tasks::retention::RetentionScan;

/// The state of the background tasks.
#[derive(Debug)]
pub(crate) struct Tasks {
    checkpoints: Checkpoints,
    retention: RetentionScan,
    apply_versions: ApplyVersions,
}

impl Tasks {
    pub(crate) fn new(checkpoints: Checkpoints) -> Self {
        let (retention, apply_versions) = Default::default();
        Self { checkpoints, retention, apply_versions }
    }

    pub(crate) const fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    /// Notes that a link has copied records.
    pub(crate) const fn note_copied(&mut self, bytes: u64) {
        self.checkpoints.note_copied(bytes);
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
        self.consumers.add_lost_members(&mut self.engine, now);
        self.consumers.add_retries(&mut self.engine);
        self.add_trims(now);
        self.advance_runs(now);
        self.add_moves(now);
        self.add_scheduled_messages(now);
        self.add_feeds(now);
        self.consumers.add_delivers(&mut self.engine);
    }

    /// Runs the periodic tasks that do not need a batch.
    pub(crate) fn run_timed_tasks(&mut self, now: Now) {
        self.consumers.expire_rate_timers(&self.engine.base);
        self.consumers.expire_pulls(&mut self.engine, now);
        self.consumers.expire_takes(now);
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
        self.admin.sample_ages(self.engine.base.state(), now.monotonic);
        self.consumers.prune_workers(&self.engine.base, now);
        let gone = self.engine.base.shard.give_back();
        self.forget_deleted(gone);
    }
}
