//! The `Node` type: its subsystems, its inputs, and the order in which outputs are emitted.
//!
//! # Invariants
//! 1. A response to a write is based on an applied command, and a response to a query on an applied read index.

mod admission;
mod batch;
mod clients;
mod commit;
mod disk;
pub(crate) mod inspect;
mod members;
mod moves;
mod operations;
mod peers;
mod queries;
pub(crate) mod recovery;
mod role;
mod room;
mod routing;
mod tasks;

use mortarmq_replica::EntryKind;
use mortarmq_types::{MonotonicTime, Mutant};

use crate::admin::Admin;
use crate::admin::backups::Backups;
use crate::admin::overviews::Overviews;
use crate::api::address::{Address, StreamOutput};
use crate::api::config::{Now, node_of};
use crate::api::output::Output;
use crate::base::outputs::Outgoing;
use crate::base::{Base, Leadership};
use crate::calls::Calls;
use crate::calls::serve::divert;
use crate::cluster::Cluster;
use crate::cluster::peers::note_timestamps;
use crate::consume::Consumers;
use crate::dead_letters::forwarder::Forwarder;
use crate::dead_letters::move_tasks::MoveTaskRunners;
use crate::dead_letters::redrives::Redrives;
use crate::engine::Engine;
use crate::links::feeds::Feeds;
use crate::moves::source::OutgoingMoves;
use crate::schedules::publisher::Publisher;
use crate::tasks::Tasks;
use crate::tasks::checkpoint::{Checkpoints, journal_bytes};

/// One shard on one node.
///
/// A driver calls any `handle_*`, then [`Node::poll_output`] until it returns `None`. It calls [`Node::handle_tick`] every
/// [`crate::TICK_MS`], and no later than [`Node::next_wake`].
#[derive(Debug)]
pub struct Node {
    engine: Engine,
    consumers: Consumers,
    calls: Calls,
    admin: Admin,
    cluster: Cluster,
    tasks: Tasks,
    // These are empty unless this node leads.
    feeds: Feeds,
    redrives: Redrives,
    forwarder: Forwarder,
    move_tasks: MoveTaskRunners,
    outgoing_moves: OutgoingMoves,
    publisher: Publisher,
    backups: Backups,
    overviews: Overviews,
}

impl Node {
    fn new(base: Base, checkpoints: Checkpoints) -> Self {
        Self {
            calls: Calls::new(&base.config),
            engine: Engine::new(base),
            consumers: Consumers::default(),
            admin: Admin::default(),
            cluster: Cluster::default(),
            tasks: Tasks { checkpoints, ..Tasks::default() },
            feeds: Feeds::default(),
            redrives: Redrives::default(),
            forwarder: Forwarder::default(),
            move_tasks: MoveTaskRunners::default(),
            outgoing_moves: OutgoingMoves::default(),
            publisher: Publisher::default(),
            backups: Backups::default(),
            overviews: Overviews::default(),
        }
    }

    /// Advances timers and runs the periodic tasks.
    pub fn handle_tick(&mut self, now: Now) {
        self.turn(now);
        self.cluster.tick_replica(&mut self.engine.base, now.monotonic);
        self.engine.reads.sweep(&self.engine.base, now.monotonic);
        self.run_timed_tasks(now);
    }

    /// The latest time for the next tick; `None` if the regular ticks are enough.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonotonicTime> {
        // Each turn of the loop frees part of the memory of deleted topics.
        let remains = self.engine.base.shard.has_remains().then_some(MonotonicTime::ZERO);
        if !self.is_leader() {
            return remains;
        }

        let due = self
            .engine
            .writes
            .proposer()
            .next_due(&self.engine.base)
            .map(|time| self.engine.base.clock.monotonic(time));
        // Work that needs a batch has to wait for the journal anyway.
        let forwards = self.forwarder.next_wake(self.engine.base.clock.last_turn());
        let moves = self.move_tasks.next_wake(self.engine.base.clock.last_turn());
        let batch = [due, self.consumers.next_session_deadline(), self.redrives.next_wake(), forwards, moves]
            .into_iter()
            .flatten()
            .min();
        let batch = self.throttled_until().or(batch).filter(|_| self.engine.writes.can_propose(&self.engine.base));
        [remains, batch, self.consumers.next_pull_deadline(), self.consumers.next_rate_timer(&self.engine.base)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the next output, or `None` if there is nothing to do until the next input.
    pub fn poll_output(&mut self, now: Now) -> Option<Output> {
        // A driver that wakes from a pause may poll before it has any input to pass.
        if self.engine.base.clock.has_stalled(now.monotonic) {
            self.turn(now);
        }
        loop {
            if let Some(outgoing) = self.engine.base.outputs.pop() {
                let output = match outgoing {
                    Outgoing::Driver(output) => divert(&mut self.engine.connections, output),
                    Outgoing::Addressed(address, output) => self.route(now, address, output),
                };
                match output {
                    Some(output) => return Some(output),
                    None => continue,
                }
            }
            if self.poll_replica(now) || self.poll_calls(now) {
                continue;
            }
            if let Some((address, replies)) = self.engine.connections.poll() {
                self.consumers.open_gates(&mut self.engine, address);
                match self.route(now, address, StreamOutput::Replies(replies)) {
                    Some(output) => return Some(output),
                    None => continue,
                }
            }
            if self.close_cut_stream(now) || self.consumers.poll_read_turn(&mut self.engine) {
                continue;
            }
            if let Some(output) = self.poll_links(now) {
                return Some(output);
            }
            if self.poll_transfer(now) || self.poll_drain(now) || self.cluster.membership.poll_change(&mut self.engine)
            {
                continue;
            }
            // Closing a batch may start a read without proposing a command, so check the outputs again.
            let has_moved = self.close_batch(now)
                || self.engine.reads.poll_read_index(&mut self.engine.base)
                || self.poll_calls(now);
            if !has_moved
                && self.engine.base.outputs.is_empty()
                && !self.cluster.begin_install(&mut self.engine, &self.tasks.checkpoints)
            {
                return None;
            }
        }
    }

    /// Passes an output to the subsystem behind its address, or returns it for the driver.
    fn route(&mut self, now: Now, address: Address, output: StreamOutput) -> Option<Output> {
        match address {
            Address::Client(connection) => return Some(Output::for_client(connection, output)),
            Address::Call(slot) => {
                self.calls.served.collect_received(&mut self.engine, &mut self.consumers, slot, output)
            }
            Address::Stream(number) => {
                self.calls.followers.send(now.monotonic, number, output);
                self.execute_routed(now);
            }
        }
        None
    }

    /// Records a turn of the loop. After a stall, extends every session by the time in which no heartbeat could arrive.
    pub(crate) fn turn(&mut self, now: Now) {
        self.engine.base.wall = now.wall;
        let is_halted = self.engine.writes.is_halted(&self.engine.base, now.monotonic);
        let stalled_ms = self.engine.base.clock.turn(now.monotonic, is_halted);
        self.consumers.extend_sessions(stalled_ms);
    }

    /// Executes one output of the replica. Returns whether there was one.
    fn poll_replica(&mut self, now: Now) -> bool {
        use mortarmq_replica::Output as ReplicaOutput;
        let Some(asked) = self.engine.base.replica.poll_output() else { return false };
        match asked {
            ReplicaOutput::Append { ready_number, hard_state, entries } => {
                if self.has_peers() && !self.is_leader() {
                    note_timestamps(&mut self.engine.base, now, &entries);
                }
                self.engine.writes.append_to_journal(&mut self.engine.base, now, ready_number, hard_state, entries);
            }
            ReplicaOutput::Committed { entries } => {
                for entry in entries {
                    let (log_index, term, bytes) = (entry.log_index, entry.term, journal_bytes(&entry));
                    let (changes_members, had_peers) = (entry.kind == EntryKind::ConfChange, self.has_peers());
                    self.engine.base.clock.committed(log_index);
                    self.handle_committed(now, entry);
                    self.engine.base.replica.handle_applied(log_index);
                    if changes_members {
                        self.cluster.membership_changed(&mut self.engine, now, (log_index, term), had_peers);
                    }
                    self.count_applied(log_index, term, bytes);
                }
                self.overviews.notify(&mut self.engine.base);
                self.admin.serve_woken(&mut self.engine, &self.consumers);
            }
            ReplicaOutput::ReadReady { token, log_index } => {
                let applied = self.engine.base.replica.applied_log_index();
                assert!(log_index <= applied, "invariant 1: read index {log_index} is not applied, only {applied}");
                self.serve_queries(now, token);
            }
            ReplicaOutput::Role { leader, epoch, is_leader } => {
                self.handle_role(now, Leadership { leader: leader.map(node_of), epoch, is_leader });
            }
            // A node that lost its log must not vote or acknowledge while it rebuilds from peers.
            ReplicaOutput::Send { .. } if self.is_rejoining() && !Mutant::RejoinVotes.is_on() => {}
            ReplicaOutput::Send { to, message } => {
                self.engine.base.outputs.push(Output::SendPeer { to: node_of(to), message })
            }
        }
        true
    }
}
