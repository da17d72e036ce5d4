//! One router for each shard, which follows the announcements of that shard's leaders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mortarmq_calls::refusal::blame_shard;
use mortarmq_calls::{Call, CallReply, Failure, StreamInput};
use mortarmq_shard::placement::SHARDS_MAX;
use mortarmq_types::{ConnectionId, MonotonicTime, NodeId, Position, ShardId};

use super::HostOutput;
use crate::api::announcement::Announcement;
use crate::api::call_frame::CallFrame;
use crate::api::config::{HOST_INCARNATION, NodeConfig, TICK_MS, node_of, peer_of};
use crate::api::output::{Output, UnfinishedCall};
use crate::api::peer_frame::PeerFrame;
use crate::calls::Effect;
use crate::calls::router::{Leader, Router, View};

/// The routers of all shards. Each call carries a purpose of type `P`, which returns with its reply.
#[derive(Debug)]
pub(super) struct Routers<P> {
    config: NodeConfig,
    /// The time of the last input.
    pub(super) now: MonotonicTime,
    pub(super) fence: Option<Failure>,
    shards: BTreeMap<ShardId, ShardRouter>,
    /// The shards whose routers may have a frame to send.
    active: BTreeSet<ShardId>,
    calls: BTreeMap<u64, (ShardId, P)>,
    last_call: u64,
    effects: VecDeque<(ShardId, Effect)>,
}

/// The router of one shard, and the leader that it follows.
#[derive(Debug)]
struct ShardRouter {
    router: Router,
    /// The announcement with the highest epoch.
    leader: Option<Announcement>,
    /// The number of ticks since the leader last announced itself.
    silent_ticks: u32,
    /// Replicas with a lower incarnation are abandoned, and must not be followed.
    recovered_as: u32,
}

/// A result of routing.
#[derive(Debug)]
pub(super) enum Routed<P> {
    Output(HostOutput),
    Reply(ShardId, P, CallReply),
    /// The shard does not have the call's topic.
    Misrouted(P, Box<UnfinishedCall>),
}

impl<P> Routers<P> {
    pub(super) fn new(config: NodeConfig) -> Self {
        Self {
            config: NodeConfig { data_incarnation: HOST_INCARNATION, ..config },
            now: MonotonicTime::ZERO,
            fence: None,
            shards: BTreeMap::new(),
            active: BTreeSet::new(),
            calls: BTreeMap::new(),
            last_call: 0,
            effects: VecDeque::new(),
        }
    }

    /// The node that has lately announced that it leads a shard.
    pub(super) fn leader(&self, shard: ShardId) -> Option<NodeId> {
        Some(node_of(self.shards.get(&shard)?.current_leader()?.raft_id))
    }

    /// How long no leader of a shard has been heard.
    pub(super) fn silence_ms(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |entry| u64::from(entry.silent_ticks) * TICK_MS)
    }

    /// Stops following the replicas of a shard whose incarnations are below this one. Returns whether the bound has risen.
    pub(super) fn abandon_below(&mut self, shard: ShardId, incarnation: u32) -> bool {
        let entry = self.entry(shard);
        if incarnation <= entry.recovered_as {
            return false;
        }

        entry.recovered_as = incarnation;
        entry.leader = None;
        self.with_router(shard, Router::handle_role);
        true
    }

    /// Records an announcement. Returns whether the leader has changed.
    pub(super) fn note_leader(&mut self, shard: ShardId, announcement: Announcement) -> bool {
        let entry = self.shards.get(&shard);
        let is_outdated = entry.and_then(|entry| entry.leader).is_some_and(|known| known.epoch > announcement.epoch);
        let is_abandoned =
            entry.is_some_and(|entry| peer_of(announcement.raft_id).data_incarnation < entry.recovered_as);
        if is_outdated || is_abandoned || shard.get() as usize >= SHARDS_MAX {
            return false;
        }

        let entry = self.entry(shard);
        let is_new = entry.current_leader() != Some(announcement);
        entry.leader = Some(announcement);
        entry.silent_ticks = 0;

        if is_new {
            self.with_router(shard, Router::handle_role);
        }
        is_new
    }

    /// Starts a call, and returns its id.
    pub(super) fn call(&mut self, shard: ShardId, purpose: P, call: Call) -> u64 {
        self.resume(shard, purpose, UnfinishedCall::new(self.now, call))
    }

    /// As [`Self::call`], for a call that has waited or was tried in another shard.
    pub(super) fn resume(&mut self, shard: ShardId, purpose: P, call: UnfinishedCall) -> u64 {
        self.last_call += 1;
        let id = self.last_call;

        self.calls.insert(id, (shard, purpose));
        self.with_router(shard, |router, view| router.handle_call(view, id, call));
        id
    }

    /// Ends a call without a reply, unless it has ended.
    pub(super) fn abandon(&mut self, id: u64) {
        if let Some((shard, _)) = self.calls.remove(&id) {
            self.with_router(shard, |router, view| router.handle_call_abandoned(view, id));
        }
    }

    /// As [`Self::abandon`], for the calls to a shard whose purposes match.
    pub(super) fn abandon_all(&mut self, shard: ShardId, matches: impl Fn(&P) -> bool) {
        for id in self.calls_to(shard, matches) {
            self.abandon(id);
        }
    }

    /// Cancels the matching calls that wait for a shard's leader. They return as [`Routed::Misrouted`].
    pub(super) fn recall_all(&mut self, shard: ShardId, matches: impl Fn(&P) -> bool) {
        if self.shards.get(&shard).is_some_and(|entry| entry.router.has_calls()) {
            for id in self.calls_to(shard, matches) {
                self.with_router(shard, |router, _| router.recall(id));
            }
        }
    }

    fn calls_to(&self, shard: ShardId, matches: impl Fn(&P) -> bool) -> Vec<u64> {
        let calls = self.calls.iter().filter(|(_, (to, purpose))| *to == shard && matches(purpose));
        calls.map(|(id, _)| *id).collect()
    }

    pub(super) fn pass_stream(&mut self, shard: ShardId, connection: ConnectionId, input: StreamInput) {
        self.with_router(shard, |router, view| router.handle_stream(view, connection, input));
    }

    /// The shards to which a connection has a stream.
    pub(super) fn shards_of(&self, connection: ConnectionId) -> Vec<ShardId> {
        self.shards.iter().filter(|(_, entry)| entry.router.has_stream(connection)).map(|(shard, _)| *shard).collect()
    }

    pub(super) fn set_congested(&mut self, connection: ConnectionId, is_congested: bool) {
        for shard in self.shards_of(connection) {
            self.with_router(shard, |router, view| router.handle_congestion(view, connection, is_congested));
        }
    }

    pub(super) fn handle_frame(&mut self, shard: ShardId, frame: &CallFrame) {
        if self.shards.contains_key(&shard) && frame.to == self.config.raft_id() {
            self.with_router(shard, |router, view| router.handle_frame(view, frame));
        }
    }

    /// Runs the timers. Silence is counted in ticks, so that a stall of this node is not blamed on another.
    pub(super) fn tick(&mut self) {
        for shard in self.shards.keys().copied().collect::<Vec<_>>() {
            let entry = self.entry(shard);
            entry.silent_ticks = entry.silent_ticks.saturating_add(1);

            if entry.silent_ticks == SILENT_TICKS_MAX {
                self.with_router(shard, Router::handle_role);
            }
            self.with_router(shard, Router::tick);
        }
    }

    /// The next result, other than a frame.
    pub(super) fn poll(&mut self) -> Option<Routed<P>> {
        while let Some((shard, effect)) = self.effects.pop_front() {
            let Effect::Output(output) = effect else { unreachable!("a router without a replica serves nothing") };
            if let Some(routed) = self.convert(shard, output) {
                return Some(routed);
            }
        }
        None
    }

    /// The next frame for a leader.
    pub(super) fn poll_frame(&mut self) -> Option<HostOutput> {
        while let Some(&shard) = self.active.first() {
            if let Some(frame) = self.entry(shard).router.poll_frame() {
                return Some(HostOutput::Send(node_of(frame.to), shard, PeerFrame::Calls(frame)));
            }
            self.active.pop_first();
        }
        None
    }

    /// The error for a request that found no leader of its shard.
    pub(super) fn leaderless(&self, shard: ShardId, failure: Failure) -> Failure {
        let reaches_others =
            self.shards.iter().any(|(other, entry)| *other != shard && entry.current_leader().is_some());
        if reaches_others && self.fence.is_none() { blame_shard(shard, failure) } else { failure }
    }

    fn convert(&mut self, shard: ShardId, mut output: Output) -> Option<Routed<P>> {
        if let Output::StreamBroken { end, .. } = &mut output {
            end.refusal = end.refusal.take().map(|failure| self.leaderless(shard, failure));
        }

        match output {
            Output::Call { id, mut reply } => {
                reply.result = reply.result.map_err(|failure| self.leaderless(shard, failure));
                self.deliver(shard, id, reply)
            }
            Output::Misrouted { id, call } => Some(Routed::Misrouted(self.calls.remove(&id)?.1, call)),
            other => {
                let (connection, output) = other.for_connection().expect("a router has no other outputs");
                Some(Routed::Output(HostOutput::Connection(connection, shard, output)))
            }
        }
    }

    /// Returns a reply with its purpose. If the call was abandoned after its reply was queued, releases its messages instead.
    fn deliver(&mut self, shard: ShardId, id: u64, reply: CallReply) -> Option<Routed<P>> {
        if let Some((_, purpose)) = self.calls.remove(&id) {
            return Some(Routed::Reply(shard, purpose, reply));
        }

        self.with_router(shard, |router, view| router.discard(view, reply));
        None
    }

    fn entry(&mut self, shard: ShardId) -> &mut ShardRouter {
        self.shards.entry(shard).or_insert_with(|| ShardRouter {
            router: Router::new(&self.config),
            leader: None,
            silent_ticks: 0,
            recovered_as: 0,
        })
    }

    fn with_router(&mut self, shard: ShardId, input: impl FnOnce(&mut Router, &View)) {
        let leader = match self.entry(shard).current_leader() {
            Some(Announcement { raft_id, epoch }) => Leader::Remote { raft_id, epoch },
            None => Leader::Unknown,
        };
        let view = View {
            leader,
            now: self.now,
            position: Position::default(),
            has_replica: false,
            holds_writes: false,
            awaits_transferee: false,
            fence: self.fence.clone(),
        };

        let router = &mut self.shards.get_mut(&shard).expect("created for the view").router;
        input(router, &view);
        while router.has_work(view.position) {
            router.poll(&view);
        }

        self.effects.extend(router.effects.drain(..).map(|effect| (shard, effect)));
        self.active.insert(shard);
    }
}

impl ShardRouter {
    fn current_leader(&self) -> Option<Announcement> {
        self.leader.filter(|_| self.silent_ticks < SILENT_TICKS_MAX)
    }
}

/// The silence after which a leader counts as lost: one second, in which a leader announces itself five times.
const SILENT_TICKS_MAX: u32 = 20;
