//! The order of the background tasks, and checkpoints, which must respect other subsystems' pins.

use mortarmq_storage::CheckpointWritten;

use crate::api::config::Now;
use crate::base::disk::DiskState;
use crate::cluster::catch_up::serve::NeedsCheckpoint;
use crate::node::Node;
use crate::tasks::defaults::add_defaults;

impl Node {
    /// Adds the leader's own commands to the batch that is about to be closed.
    pub(super) fn add_leader_commands(&mut self, now: Now) {
        add_defaults(&mut self.engine);
        self.correct_room(now);
        #[cfg(feature = "mutants")]
        self.outgoing_moves.planted.time_out(&mut self.engine);
        self.tasks.apply_versions.propose(&mut self.engine, now, self.cluster.ready_since);
        self.consumers.add_lost_members(&mut self.engine, now);
        self.consumers.add_expiries(&mut self.engine);
        self.consumers.add_retries(&mut self.engine);
        self.tasks.retention.add_trims(&mut self.engine, now);
        self.redrives.advance_runs(&mut self.engine, now);
        self.engine.writes.release_deletions(self.engine.base.state(), now.monotonic);
        let damaged = self.forwarder.add_forwards(&mut self.engine, now.monotonic);
        for range in damaged.into_iter().chain(self.move_tasks.add_pages(&mut self.engine, now)) {
            self.cluster.repairs.request_repair(&self.engine.base, range, None);
        }
        self.publisher.add_scheduled_messages(&mut self.engine, now);
        self.tasks.wakes.add_commands(&mut self.engine, now.monotonic);
        self.feeds.add_feeds(&mut self.engine, now);
        self.tasks.comparisons.add_commands(&mut self.engine);
        self.tasks.look_aheads.add_commands(&mut self.engine);
        self.consumers.add_delivers(&mut self.engine);
        self.tasks.evictions.add_evictions(&mut self.engine, now);
    }

    /// Runs the periodic tasks that do not need a batch.
    pub(super) fn run_timed_tasks(&mut self, now: Now) {
        self.consumers.expire_rate_timers(&self.engine.base);
        self.consumers.expire_pulls(&mut self.engine, now);
        self.consumers.expire_takes(now);
        self.time_out_requests(now);
        self.tick_calls(now);
        if self.cluster.advance_transfer(&mut self.engine, now) {
            self.admit_overflow(now);
        }
        self.cluster.transfers.tick(&mut self.engine.base, now);
        self.cluster.tick_membership(&mut self.engine, now);

        if self.backups.tick(&mut self.engine.base, &mut self.tasks.checkpoints, now) {
            self.take_checkpoint_to_offer();
        }
        self.tasks.schedule_file_removal(&self.engine.base, now);
        self.reclaim_space(now);
        self.cluster.transfers.transfer_if_disk_low(&mut self.engine.base, now);
        if self.cluster.serving.offer_snapshots(&mut self.engine.base, &self.tasks.checkpoints, now)
            == Err(NeedsCheckpoint)
        {
            self.take_checkpoint_to_offer();
            self.tasks.checkpoints.pin_log(&mut self.engine.base);
        }

        self.cluster.catch_up.fetching.retry_fetch(&mut self.engine.base, now);
        self.cluster.advance_repairs(&mut self.engine, &mut self.consumers, now);
        self.cluster.catch_up.report_lost(&mut self.engine.base, now);
        self.tasks.apply_versions.report(&mut self.engine.base, now);
        self.admin.ages.sample(self.engine.base.state(), now.monotonic);
        self.admin.oldest_leases.sample(self.engine.base.state(), now.monotonic);
        self.admin.tasks.sample(&self.engine.base, now.monotonic);
        self.consumers.prune_workers(&self.engine.base, now);
        let gone = self.engine.base.shard.give_back();
        self.forget_deleted(gone);
    }

    /// Reports a change in free disk space.
    ///
    /// When space becomes low, the node takes a checkpoint and releases all journal that it covers, including the part
    /// that is normally retained. It also trims settled messages immediately in topics that allow it.
    pub fn handle_disk(&mut self, now: Now, disk: DiskState) {
        self.turn(now);
        let was_low = std::mem::replace(&mut self.engine.base.disk, disk).is_low;
        self.engine.base.replica.handle_room(disk.is_low);
        if disk.is_low && !was_low {
            self.tasks.checkpoints.free_journal(&mut self.engine.base, now);
            self.tasks.retention.restart_urgently();
            self.reclaim_space(now);
        }
    }

    /// Removes what deleted topics have left, and takes the checkpoint that was requested to free space once it is due.
    fn reclaim_space(&mut self, now: Now) {
        self.tasks.checkpoints.erase_journal(&mut self.engine.base, now);
        if self.tasks.checkpoints.take_due_request(now) {
            self.take_checkpoint();
        }
    }

    /// Reports that a checkpoint did not fit on disk. The previous one stays valid, and this one is retried later.
    pub fn handle_checkpoint_deferred(&mut self, now: Now, log_index: u64) {
        self.turn(now);
        self.tasks.checkpoints.handle_deferred(now, log_index);
    }

    /// Records an applied entry, and takes a checkpoint if a restart would have enough to replay.
    pub(super) fn count_applied(&mut self, log_index: u64, term: u64, bytes: u64) {
        self.tasks.checkpoints.note_applied(log_index, term, bytes);
        if self.tasks.checkpoints.is_due(&self.engine.base) {
            self.take_checkpoint();
        }
    }

    /// Takes a checkpoint now, unless one is being written or nothing was applied since the last.
    pub fn handle_checkpoint_request(&mut self, now: Now) {
        self.turn(now);
        self.take_checkpoint();
    }

    /// Reports that a checkpoint is durable, which releases the journal that it covers.
    pub fn handle_checkpoint_written(&mut self, now: Now, log_index: u64, written: CheckpointWritten) {
        self.turn(now);
        self.tasks.checkpoints.note_written(log_index, written);
        self.backups.pin(&mut self.engine.base, &self.tasks.checkpoints, now);
        // Under load, the next checkpoint can start before the next tick. If this one is too old, that tick asks for another.
        self.cluster.serving.offer_snapshots(&mut self.engine.base, &self.tasks.checkpoints, now).ok();
        self.tasks.checkpoints.release_journal(&mut self.engine.base);
    }

    /// Whether a checkpoint is being written.
    #[must_use]
    pub fn is_writing_checkpoint(&self) -> bool {
        self.tasks.checkpoints.writing().is_some()
    }

    fn take_checkpoint_to_offer(&mut self) {
        self.tasks.checkpoints.reach_log(&self.engine.base);
        self.take_checkpoint();
    }

    fn take_checkpoint(&mut self) {
        // During an install or a rebuild, the state is either obsolete or not yet recorded in the journal.
        if !self.cluster.catch_up.fetching.is_installing() && !self.cluster.catch_up.is_rejoining() {
            let holds = self.cluster.serving.pinned_checkpoint().into_iter().chain(self.backups.pinned_checkpoints());
            self.tasks.checkpoints.start(&mut self.engine.base, holds);
        }
    }
}
