//! The state that every subsystem works on: the state machine, its Raft replica, the clock, the node's role and its outputs.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod fence;
pub(crate) mod outputs;
mod placement;
pub(crate) mod segment_queue;
mod versions;

use std::collections::BTreeMap;

use mortarmq_calls::{Failure, QueryResponse};
use mortarmq_delivery::Now;
use mortarmq_replica::{CatchUpBody, CatchUpMessage, Conflict, Replica, Snapshot};
use mortarmq_shard::family::Family;
use mortarmq_shard::{Shard, State};
use mortarmq_types::{ClusterTime, Epoch, MoveId, NodeId, Position, TopicIncarnation, WallTime};

use crate::api::config::{NodeConfig, node_of};
use crate::api::output::Output;
use crate::api::reply::QueryReply;
use crate::base::clock::ClusterClock;
use crate::base::disk::DiskState;
use crate::base::fence::PeerFindings;
use crate::base::outputs::Outputs;
use crate::base::segment_queue::SegmentQueue;

/// The lowest layer of a node.
#[derive(Debug)]
pub(crate) struct Base {
    pub(crate) config: NodeConfig,
    pub(crate) shard: Shard,
    pub(crate) replica: Replica,
    pub(crate) clock: ClusterClock,
    pub(crate) outputs: Outputs,
    pub(crate) segments: SegmentQueue,
    pub(crate) leadership: Leadership,
    pub(crate) role: Role,
    pub(crate) disk: DiskState,
    /// The wall clock at the last input.
    pub(crate) wall: WallTime,
    pub(crate) findings: PeerFindings,
    pub(crate) conflict: Option<Conflict>,
    /// The families whose export this leader has begun and not applied. It admits no request for them.
    pub(crate) exporting: BTreeMap<MoveId, Family>,
}

/// The leader and the epoch, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<NodeId>,
    pub(crate) epoch: Epoch,
    pub(crate) is_leader: bool,
}

/// The role that the subsystems act in. A deposed leader keeps its own until it has responded to everything in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Follower,
    /// A leader whose state may still lack entries that earlier leaders committed.
    Elected,
    /// A leader that has applied its first batch.
    Ready,
}

/// The consistency of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// Confirmed by a read index of the current epoch.
    Confirmed,
    /// Taken from the local state, which may lag the committed state.
    Stale,
}

impl Base {
    pub(crate) fn new(config: NodeConfig, shard: Shard, replica: Replica, clock: ClusterClock) -> Self {
        Self {
            config,
            shard,
            replica,
            clock,
            outputs: Outputs::default(),
            segments: SegmentQueue::default(),
            leadership: Leadership::default(),
            role: Role::Follower,
            disk: DiskState::default(),
            wall: WallTime::default(),
            findings: PeerFindings::default(),
            conflict: None,
            exporting: BTreeMap::new(),
        }
    }

    pub(crate) fn state(&self) -> &State {
        self.shard.state()
    }

    pub(crate) const fn is_leader(&self) -> bool {
        !matches!(self.role, Role::Follower)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.role == Role::Ready
    }

    pub(crate) fn position(&self) -> Position {
        self.state().position()
    }

    /// The epoch that clients see. It is not below that of any topic that has moved here (P10).
    pub(crate) fn reported_epoch(&self) -> Epoch {
        self.replica.epoch().max(self.state().epoch)
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leadership.leader
    }

    pub(crate) fn has_peers(&self) -> bool {
        !self.replica.members().is_alone()
    }

    /// Whether a majority of nodes that can acknowledge writes has responded recently.
    pub(crate) fn has_majority(&self) -> bool {
        !self.has_peers() || self.replica.ticks_without_majority() < NO_MAJORITY_TICKS
    }

    /// The cluster time at the last input. The time in the state advances only when a batch is applied.
    pub(crate) fn time(&self) -> ClusterTime {
        self.clock.time(self.clock.last_turn())
    }

    /// A topic's clocks at that time.
    pub(crate) fn topic_now(&self, id: TopicIncarnation) -> Now {
        let state = self.state();
        state.topic_now(id).after_ms(self.time().since_ms(state.time))
    }

    pub(crate) fn reply(&mut self, query_id: u64, result: Result<QueryResponse, Failure>) {
        self.reply_at(query_id, self.position(), result);
    }

    pub(crate) fn reply_at(&mut self, query_id: u64, position: Position, result: Result<QueryResponse, Failure>) {
        self.reply_with(query_id, position, Freshness::Confirmed, result);
    }

    pub(crate) fn reply_with(
        &mut self,
        query_id: u64,
        position: Position,
        freshness: Freshness,
        result: Result<QueryResponse, Failure>,
    ) {
        let is_stale = freshness == Freshness::Stale;
        let reply = Box::new(QueryReply { position, is_stale, result });
        self.outputs.push(Output::Query { query: query_id, reply });
    }

    /// Sends a message outside Raft to the node with the Raft id `to`.
    pub(crate) fn send_catch_up(&mut self, to: u64, snapshot: Snapshot, body: CatchUpBody) {
        let (from, epoch) = (self.replica.id(), self.replica.epoch());
        let message = CatchUpMessage { from, to, epoch, snapshot, word: body };
        let to: NodeId = node_of(to);
        self.outputs.push(Output::SendCatchUp { to, message: Box::new(message) });
    }
}

/// Silence after which the majority counts as lost: three heartbeats, 300 ms. The replica steps down later.
pub(crate) const NO_MAJORITY_TICKS: u64 = 6;
