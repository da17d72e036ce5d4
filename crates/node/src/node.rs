//! The `Node` type: its subsystems, its inputs, and the order in which outputs are emitted.
//!
//! # Invariants
//! 1. A response to a write is based on an applied command, and a response to a query on an applied read index.

use std::collections::VecDeque;

use mortarmq_replica::{EntryKind, Replica};
use mortarmq_shard::Shard;
use mortarmq_types::{ConnectionId, MonotonicTime, Mutant, Position};

use crate::admin::Admin;
use crate::api::config::{NodeConfig, Now, node_of};
use crate::api::output::Output;
use crate::api::request::Request;
use crate::calls::Calls;
use crate::cluster::Cluster;
use crate::cluster::forward::is_streams;
use crate::cluster::leadership::{LeaderState, Leadership};
use crate::consume::Consumers;
use crate::read::Reads;
use crate::tasks::Tasks;
use crate::tasks::checkpoint::{Checkpoints, journal_bytes};
use crate::write::Writes;
use crate::write::clock::ClusterClock;
use crate::write::connections::Connections;

/// One shard on one node.
///
/// A driver calls any `handle_*`, then [`Node::poll_output`] until it returns `None`. It calls [`Node::handle_tick`] every
/// [`TICK_MS`], and no later than [`Node::next_wake`].
#[derive(Debug)]
pub struct Node {
    pub(crate) config: NodeConfig,
    pub(crate) shard: Shard,
    pub(crate) replica: Replica,
    pub(crate) outputs: VecDeque<Output>,
    // Each of these keeps its fields private to its own directory; other subsystems go through its methods.
    pub(crate) clock: ClusterClock,
    pub(crate) connections: Connections,
    pub(crate) writes: Writes,
    pub(crate) consumers: Consumers,
    pub(crate) calls: Calls,
    pub(crate) reads: Reads,
    pub(crate) admin: Admin,
    pub(crate) cluster: Cluster,
    pub(crate) tasks: Tasks,
    /// Present exactly while this node leads.
    pub(crate) leading: Option<LeaderState>,
}

/// The interval between the driver's ticks, in milliseconds.
pub const TICK_MS: u64 = 50;

impl Node {
    pub(crate) fn new(
        config: NodeConfig,
        shard: Shard,
        replica: Replica,
        clock: ClusterClock,
        checkpoints: Checkpoints,
    ) -> Self {
        Self {
            writes: Writes::new(replica.committed_log_index()),
            reads: Reads::new(config.recent_bytes),
            tasks: Tasks::new(checkpoints),
            config,
            shard,
            replica,
            clock,
            outputs: VecDeque::new(),
            connections: Connections::default(),
            consumers: Consumers::default(),
            calls: Calls::default(),
            admin: Admin::default(),
            cluster: Cluster::default(),
            leading: None,
        }
    }

    /// Registers a new client connection.
    pub fn handle_connected(&mut self, connection: ConnectionId) {
        self.connections.open(connection);
    }

    /// Handles the requests of a connection, in arrival order.
    pub fn handle_requests(&mut self, now: Now, connection: ConnectionId, requests: Vec<Request>) {
        self.turn(now);
        for request in requests {
            self.admit(now, connection, request);
        }
    }

    /// Advances timers and runs the periodic tasks.
    pub fn handle_tick(&mut self, now: Now) {
        self.turn(now);
        self.tick_replica(now.monotonic);
        self.reads.sweep(now.monotonic);
        self.run_timed_tasks(now);
    }

    /// The latest time for the next tick; `None` if the regular ticks are enough.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonotonicTime> {
        // Each turn of the loop frees part of the memory of deleted topics.
        let remains = self.shard.has_remains().then_some(MonotonicTime::ZERO);
        let Some(LeaderState { dispatch, redrives, movers, .. }) = &self.leading else { return remains };
        let due = self.next_due().map(|time| self.clock.monotonic(time));
        // Work that needs a batch has to wait for the journal anyway.
        let moves = movers.next_wake(self.clock.last_turn());
        let batch = [due, dispatch.next_session_deadline(), redrives.next_wake(), moves].into_iter().flatten().min();
        let batch = self.throttled_until().or(batch).filter(|_| self.can_propose());
        [remains, batch, dispatch.next_pull_deadline(), self.next_rate_timer()].into_iter().flatten().min()
    }

    /// Returns the next output, or `None` if there is nothing to do until the next input.
    pub fn poll_output(&mut self, now: Now) -> Option<Output> {
        // A driver that wakes from a pause may poll before it has any input to pass.
        if self.clock.has_stalled(now.monotonic) {
            self.turn(now);
        }
        loop {
            if let Some(output) = self.outputs.pop_front() {
                match self.divert(output) {
                    Some(output) => return Some(output),
                    None => continue,
                }
            }
            if self.poll_replica(now) || self.poll_calls(now) {
                continue;
            }
            if let Some(output) = self.connections.poll() {
                if let Output::Replies { connection, replies } = output {
                    if is_streams(connection) {
                        self.keep_for_forwarder(connection, replies);
                        continue;
                    }
                    self.open_gates(connection);
                    return Some(Output::Replies { connection, replies });
                }
                return Some(output);
            }
            if let Some(output) = self.poll_forward(now).or_else(|| self.poll_channels()) {
                return Some(output);
            }
            if self.poll_transfer(now) || self.poll_drain(now) || self.poll_change(now) {
                continue;
            }
            // Closing a batch may start a read without proposing a command, so check the outputs again.
            let has_moved = self.close_batch(now) || self.poll_queries() || self.poll_calls(now);
            if !has_moved && self.outputs.is_empty() && !self.begin_install() {
                return None;
            }
        }
    }

    /// The position that responses are currently based on: the last applied command and its epoch. Until a new leader's
    /// first command is applied this is an earlier epoch, so a commit index is never reported with two epochs.
    #[must_use]
    pub fn position(&self) -> Position {
        self.shard.state().position()
    }

    /// Records a turn of the loop. After a stall, extends every session by the time in which no heartbeat could arrive.
    pub(crate) fn turn(&mut self, now: Now) {
        self.tasks.note_wall(now.wall);
        let stalled_ms = self.clock.turn(now.monotonic, self.is_halted(now.monotonic));
        if let Some(leader) = &mut self.leading {
            leader.dispatch.extend_sessions(stalled_ms);
        }
    }

    /// Executes one output of the replica. Returns whether there was one.
    fn poll_replica(&mut self, now: Now) -> bool {
        use mortarmq_replica::Output as ReplicaOutput;
        let Some(asked) = self.replica.poll_output() else { return false };
        match asked {
            ReplicaOutput::Append { ready_number, hard_state, entries } => {
                if self.has_peers() && !self.is_leader() {
                    self.note_timestamps(now, &entries);
                }
                self.append_to_journal(now, ready_number, hard_state, entries);
            }
            ReplicaOutput::Committed { entries } => {
                for entry in entries {
                    let (log_index, term, bytes) = (entry.log_index, entry.term, journal_bytes(&entry));
                    let (changes_members, had_peers) = (entry.kind == EntryKind::ConfChange, self.has_peers());
                    self.clock.committed(log_index);
                    self.handle_committed(now, entry);
                    self.replica.handle_applied(log_index);
                    if changes_members {
                        self.membership_changed(now, (log_index, term), had_peers);
                    }
                    self.count_applied(log_index, term, bytes);
                }
            }
            ReplicaOutput::ReadReady { token, log_index } => {
                let applied = self.replica.applied_log_index();
                assert!(log_index <= applied, "invariant 1: read index {log_index} is not applied, only {applied}");
                self.serve_queries(token);
            }
            ReplicaOutput::Role { leader, epoch, is_leader } => {
                self.handle_role(now, Leadership { leader: leader.map(node_of), epoch, is_leader });
            }
            // A node that lost its log must not vote or acknowledge while it rebuilds from peers.
            ReplicaOutput::Send { .. } if self.is_rejoining() && !Mutant::RejoinVotes.is_on() => {}
            ReplicaOutput::Send { to, message } => {
                self.outputs.push_back(Output::SendPeer { to: node_of(to), message })
            }
        }
        true
    }
}
