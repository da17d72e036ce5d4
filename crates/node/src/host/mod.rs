//! A node's view of the whole cluster: it reaches every shard, whether or not the node has a replica of it
//! (docs/internals/shards.md).
//!
//! A [`Host`] talks to all leaders through frames, even to those on its own node. Its `routers` carry calls and streams to them, and
//! its `mirrors` copy their catalogs. `pending_calls` finds the shard of each call with `locate`, and `scatter` queries several shards
//! and combines their responses with `merge`. On the node that leads shard 0, the `controller` carries out the placement table, and
//! `leaders` spreads the leaderships. `ties` starts the moves that requests need, and the `copier` on the node that leads a move's
//! source drives the move.
//!
//! A node with a replica of shard 0 needs no host until a shard is added.

mod controller;
mod copier;
mod leaders;
mod locate;
mod merge;
mod mirrors;
mod pending_calls;
mod recovery;
mod routers;
mod scatter;
mod ties;

use std::collections::VecDeque;
use std::sync::Arc;

use mortarmq_calls::{
    AdminOperation, Call, CallReply, Failure, FromConnection, Query, Scope, StreamInput, ToConnection,
};
use mortarmq_shard::{Catalog, Overview};
use mortarmq_types::{ConnectionId, MonotonicTime, MoveId, NodeId, ShardId};

use self::controller::{Controller, ControllerTask};
use self::copier::Copier;
use self::leaders::LeaderBalancer;
use self::mirrors::Mirrors;
use self::pending_calls::{Caller, PendingCalls};
use self::routers::{Routed, Routers};
use self::scatter::Coverage;
use self::ties::Ties;
use crate::api::config::NodeConfig;
use crate::api::output::UnfinishedCall;
use crate::api::peer_frame::PeerFrame;
use crate::base::fence::PeerFindings;

/// The part of a node that belongs to no shard.
///
/// A driver calls any `handle_*`, then [`Host::poll_output`] until it returns `None`. It calls [`Host::handle_tick`] every
/// [`crate::TICK_MS`].
#[derive(Debug)]
pub struct Host {
    routers: Routers<Purpose>,
    mirrors: Mirrors,
    pending_calls: PendingCalls,
    controller: Controller,
    copier: Copier,
    ties: Ties,
    balancer: LeaderBalancer,
    /// Whether a mirror or a leader has changed, or a tick has passed, since waiting work was last tried.
    is_retry_due: bool,
    outputs: VecDeque<HostOutput>,
}

/// An action for the driver to execute.
#[derive(Debug)]
pub enum HostOutput {
    /// Send a frame to a node's replica of a shard. The node may be this one.
    Send(NodeId, ShardId, PeerFrame),
    /// Reply to the call with this id.
    Call(u64, CallReply),
    /// Pass an output to a connection's pipeline.
    Connection(ConnectionId, ShardId, ToConnection),
}

/// The reason for a call to a leader.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// Waits at the leader for the next change of the shard's overview.
    Watch,
    /// Brings the shard's mirror up to date, for all syncs up to the one with this number.
    Refresh(u64),
    Caller(Caller),
    Controller(ControllerTask),
    Copy(MoveId),
    Tie(u64),
    /// Lists the shard's settings that name a topic or exchange which the shard lacks.
    Search,
    /// Tells the shard which of those exist nowhere.
    Report,
    /// Transfers the shard's leadership to the given node.
    Transfer(NodeId),
}

impl Host {
    /// Creates the host of a node.
    #[must_use]
    pub fn new(config: NodeConfig) -> Self {
        Self {
            pending_calls: PendingCalls::new(config.publish_timeout_ms),
            controller: Controller::new(config.node_id),
            copier: Copier::new(&config),
            ties: Ties::default(),
            balancer: LeaderBalancer::default(),
            routers: Routers::new(config),
            mirrors: Mirrors::new(),
            is_retry_due: true,
            outputs: VecDeque::new(),
        }
    }

    /// Whether a call depends on the placement of topics. Any other call is for shard 0.
    #[must_use]
    pub fn is_needed_for(call: &Call) -> bool {
        !matches!(Scope::of(call), Scope::Cluster)
    }

    /// Starts from the overview of the node's own replica of shard 0, or from saved tables, until a leader provides a later one.
    pub fn handle_tables(&mut self, tables: Overview) {
        self.mirrors.seed(tables);
        self.is_retry_due = true;
    }

    /// Accepts a call, or one that the node's replica of shard 0 has sent back. The reply arrives as [`HostOutput::Call`].
    pub fn handle_call(&mut self, now: MonotonicTime, id: u64, call: UnfinishedCall) {
        self.routers.now = now;
        self.begin_call(Caller::Call(id), call, Coverage::All);
    }

    /// As [`Self::handle_call`], but a query about all topics leaves out the shards that have no leader, and is then marked stale.
    pub fn handle_partial_query(&mut self, now: MonotonicTime, id: u64, query: Query) {
        self.routers.now = now;
        self.begin_call(Caller::Call(id), UnfinishedCall::new(now, Call::Query(query)), Coverage::Reachable);
    }

    /// Makes a call whose reply nobody waits for.
    pub fn handle_detached_call(&mut self, now: MonotonicTime, call: Call) {
        self.routers.now = now;
        let caller = self.pending_calls.next_detached();
        self.begin_call(caller, UnfinishedCall::new(now, call), Coverage::All);
    }

    /// Cancels a call whose caller has gone. The call gets no reply.
    pub fn handle_call_abandoned(&mut self, now: MonotonicTime, id: u64) {
        self.routers.now = now;
        self.cancel_call(Caller::Call(id));
    }

    /// Handles an input of a connection's pipeline.
    pub fn handle_connection(&mut self, now: MonotonicTime, connection: ConnectionId, input: FromConnection) {
        self.routers.now = now;
        match input {
            FromConnection::Stream(shard, input) => self.routers.pass_stream(shard, connection, input),
            FromConnection::HostQuery(query) => self.begin_host_query(connection, query),
        }
    }

    /// Closes the streams of a connection that has closed, and cancels its query.
    pub fn handle_disconnected(&mut self, now: MonotonicTime, connection: ConnectionId) {
        self.routers.now = now;
        self.cancel_call(Caller::Pipeline(connection));
        for shard in self.routers.shards_of(connection) {
            self.routers.pass_stream(shard, connection, StreamInput::Close);
        }
    }

    /// Reports that a connection reads too slowly, or has caught up.
    pub fn handle_congestion(&mut self, now: MonotonicTime, connection: ConnectionId, is_congested: bool) {
        self.routers.now = now;
        self.routers.set_congested(connection, is_congested);
    }

    /// Handles a frame that [is for the host](PeerFrame::is_for_host).
    pub fn handle_peer_frame(&mut self, now: MonotonicTime, shard: ShardId, frame: &PeerFrame) {
        self.routers.now = now;
        match frame {
            PeerFrame::Leads(announcement) => self.is_retry_due |= self.routers.note_leader(shard, *announcement),
            PeerFrame::Calls(frame) => self.routers.handle_frame(shard, frame),
            PeerFrame::Log(_) | PeerFrame::CatchUp(_) => {}
        }
    }

    /// Records what the driver has learned from peers, such as that this node was removed.
    pub fn handle_peer_findings(&mut self, findings: &PeerFindings) {
        self.routers.fence = findings.removed();
    }

    /// Starts registering the incarnation of this node's new replica of a shard in the placement table.
    pub fn handle_new_replica(&mut self, shard: ShardId, incarnation: u32) {
        self.controller.unregistered.insert(shard, incarnation);
        self.is_retry_due = true;
    }

    /// Runs the timers.
    pub fn handle_tick(&mut self, now: MonotonicTime) {
        self.routers.now = now;
        self.routers.tick();
        self.mirrors.tick();
        self.controller.tick();
        self.balance_leaders(now);
        self.is_retry_due = true;
    }

    /// Returns the next output, or `None` if there is nothing to do until the next input.
    pub fn poll_output(&mut self, now: MonotonicTime) -> Option<HostOutput> {
        self.routers.now = now;
        loop {
            if let Some(output) = self.outputs.pop_front() {
                return Some(output);
            }

            match self.routers.poll() {
                Some(Routed::Output(output)) => return Some(output),
                Some(Routed::Reply(shard, purpose, reply)) => self.handle_reply(shard, purpose, reply),
                Some(Routed::Misrouted(Purpose::Caller(caller), call)) => self.handle_misrouted(caller, *call),
                Some(Routed::Misrouted(..)) => unreachable!("only the call of a caller names a topic"),
                None if std::mem::take(&mut self.is_retry_due) => self.retry_waiting_work(),
                None if self.mirrors.send_due(&mut self.routers) => {}
                None => return self.routers.poll_frame(),
            }
        }
    }

    /// The users of shard 0, and the topics and exchanges of all shards. The pointer changes whenever the catalog does.
    #[must_use]
    pub const fn catalog(&self) -> &Arc<Catalog> {
        self.mirrors.catalog()
    }

    /// The overview of shard 0, which has the node table and the placement table.
    #[must_use]
    pub fn tables(&self) -> &Overview {
        self.mirrors.tables()
    }

    /// Whether the host has learned how many shards there are. Until then, its catalog is empty.
    #[must_use]
    pub fn has_tables(&self) -> bool {
        self.mirrors.has_tables()
    }

    /// Each shard with its leader, if this node has heard of one lately.
    pub fn leaders(&self) -> impl Iterator<Item = (ShardId, Option<NodeId>)> {
        self.mirrors.shards().map(|shard| (shard, self.routers.leader(shard)))
    }

    /// The error for every request but a query, once this node was removed.
    #[must_use]
    pub const fn fence(&self) -> Option<&Failure> {
        self.routers.fence.as_ref()
    }

    /// Whether a call of the driver or a query of a pipeline is not finished.
    #[must_use]
    pub fn has_calls(&self) -> bool {
        !self.pending_calls.is_empty()
    }

    /// Checks the invariants of the pending calls and the mirrors. This is for the simulator: it visits every topic, and trusts the
    /// overviews that peers have sent.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        self.pending_calls.check();

        // The catalog lags behind the overviews until the next poll.
        if !self.is_retry_due {
            self.mirrors.check();
        }
    }

    fn handle_reply(&mut self, shard: ShardId, purpose: Purpose, reply: CallReply) {
        match purpose {
            Purpose::Watch => self.is_retry_due |= self.mirrors.handle_changes(shard, None, reply),
            Purpose::Refresh(sync) => self.is_retry_due |= self.mirrors.handle_changes(shard, Some(sync), reply),
            Purpose::Caller(caller) => self.handle_call_reply(caller, shard, reply),
            Purpose::Controller(task) => self.controller.handle_reply(self.routers.now, task, &reply),
            Purpose::Copy(id) => {
                self.copier.handle_reply(self.routers.now, id, reply);
                self.is_retry_due = true;
            }
            Purpose::Tie(number) => {
                self.ties.handle_reply(self.routers.now, number, reply);
                self.is_retry_due = true;
            }
            Purpose::Search => self.ties.handle_search_reply(self.routers.now, &mut self.mirrors, shard, reply),
            Purpose::Transfer(to) if reply.result.is_err() => self.balancer.note_failure(self.routers.now, to),
            Purpose::Transfer(_) | Purpose::Report => {}
        }
    }

    fn balance_leaders(&mut self, now: MonotonicTime) {
        for shard in self.mirrors.shards() {
            self.balancer.observe(now, shard, self.routers.leader(shard));
        }

        if self.controller.is_active(&self.routers)
            && let Some((shard, to)) = self.balancer.next_transfer(now, self.mirrors.placement())
        {
            self.routers.call(shard, Purpose::Transfer(to), Call::Admin(AdminOperation::TransferShard { shard, to }));
        }
    }

    fn retry_waiting_work(&mut self) {
        self.follow_recoveries();
        self.mirrors.update_catalog(|shard| self.routers.leader(shard).is_some());
        self.leave_removed_shards();
        self.retry_parked_calls();
        self.controller.start_tasks(&self.mirrors, &mut self.routers);
        self.copier.advance(&self.mirrors, &mut self.routers);

        if self.controller.is_active(&self.routers) {
            self.ties.search(&self.mirrors, &mut self.routers);
        }
        self.ties.report_absent(&mut self.mirrors, &mut self.routers);
        self.ties.advance(&self.mirrors, &mut self.routers);
    }
}
