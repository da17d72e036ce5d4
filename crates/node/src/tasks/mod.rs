//! What the leader proposes by itself. One file per duty; here is only the list.

pub(crate) mod apply_version;
pub(crate) mod checkpoint;
mod defaults;
pub(crate) mod disk_space;
pub(crate) mod retention;
mod session_expiry;
mod timeouts;

use crate::api::config::Now;
use crate::node::Node;

impl Node {
    /// Adds what the leader has to propose to the batch that is about to be closed.
    pub(crate) fn add_leader_commands(&mut self, now: Now) {
        self.add_defaults();
        self.add_apply_version(now);
        self.add_lost_members(now);
        self.add_retries();
        self.add_trims(now);
        self.add_letters(now);
        self.add_delivers();
    }

    /// What is due by time and needs no batch.
    pub(crate) fn run_timed_tasks(&mut self, now: Now) {
        self.end_waits(now);
        self.answer_overdue(now);
        self.tick_forwarded(now);
        self.tick_transfers(now);
        self.tick_readmissions(now);
        self.want_trimmed_files_gone(now);
        self.free_room(now);
        self.give_way_for_room(now);
        self.offer_snapshots(now);
        self.fetch_again(now);
        self.go_on_with_repairs(now);
        self.ask_for_all(now);
        self.tell_apply_version(now);
        self.ages.look(self.shard.state(), now.monotonic);
        let gone = self.shard.give_back();
        self.forget_gone(gone);
    }
}
