//! The task that runs the node's [`Host`], beside the sockets. On a node with a replica of shard 0, it sleeps until the cluster has
//! a second shard.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::Duration;

use mortarmq_node::{
    Call, CallReply, FromConnection, Host, HostOutput, PeerFrame, Query, StreamInput, TICK_MS, ToConnection,
    UnfinishedCall,
};
use mortarmq_service::Responder;
use mortarmq_service::pipeline::channel::ConnectionSender;
use mortarmq_shard::{APPLY_VERSION_MIN, Overview};
use mortarmq_types::{ConnectionId, MonotonicTime, ShardId};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{MissedTickBehavior, interval};

use super::clock::NodeClock;
use super::shard_loop::SLOW_READER;
use super::shared::{LeadershipStatus, READ_ONLY, Status};
use super::threads::AbortOnPanic;
use crate::cluster::peers::PeerSender;

/// An input to the host.
pub(crate) enum HostEvent {
    /// A call of the queue service, or one that the replica of shard 0 has passed on.
    Call { id: u64, call: Box<UnfinishedCall>, responder: Responder },
    /// A query that may leave out the shards without a leader.
    PartialQuery { id: u64, query: Box<Query>, responder: Responder },
    /// Nobody waits for a call any longer.
    CallAbandoned { id: u64 },
    /// A call whose reply nobody waits for.
    DetachedCall { call: Box<Call> },
    /// A connection begins to use the host. Its output goes to `sender`.
    Connected { connection: ConnectionId, sender: ConnectionSender },
    /// An input of a connection's pipeline.
    Connection { connection: ConnectionId, input: FromConnection },
    /// A connection has closed.
    Disconnected { connection: ConnectionId },
    /// A frame from a leader.
    Peer { shard: ShardId, frame: Box<PeerFrame>, permit: Option<OwnedSemaphorePermit> },
    /// The replica of shard 0 has found that there are several shards.
    Sharded(Overview),
    /// A new replica of this node needs to be registered.
    NewReplica { shard: ShardId, incarnation: u32 },
    /// The node is stopping, and waits until the host has no calls.
    Drain(oneshot::Sender<()>),
}

/// The host and everything it talks to.
pub(crate) struct HostLoop {
    host: Host,
    peers: PeerSender,
    status: Arc<Status>,
    /// Takes each new version of shard 0's tables.
    tables: Sender<Option<Overview>>,
    tables_version: u64,
    /// Whether the node has a replica of shard 0, which then reports that shard's status.
    has_replica: bool,
    is_awake: bool,
    calls: HashMap<u64, Responder>,
    senders: HashMap<ConnectionId, ConnectionSender>,
    congested: BTreeSet<ConnectionId>,
    drained: Option<oneshot::Sender<()>>,
}

impl HostLoop {
    pub(crate) fn new(
        host: Host,
        peers: PeerSender,
        status: Arc<Status>,
        tables: Sender<Option<Overview>>,
        has_replica: bool,
    ) -> Self {
        let host_loop = Self {
            is_awake: !has_replica || host.has_tables(),
            tables_version: host.tables().version,
            host,
            peers,
            status,
            tables,
            has_replica,
            calls: HashMap::new(),
            senders: HashMap::new(),
            congested: BTreeSet::new(),
            drained: None,
        };
        host_loop.publish_catalog();
        host_loop
    }

    pub(crate) async fn run(mut self, mut inbox: UnboundedReceiver<HostEvent>) {
        let _guard = AbortOnPanic;
        let mut ticks = interval(Duration::from_millis(TICK_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut events = Vec::new();

        loop {
            tokio::select! {
                count = inbox.recv_many(&mut events, EVENTS_PER_TURN) => if count == 0 { return },
                _ = ticks.tick(), if self.is_awake => self.tick(),
            }

            for event in events.drain(..) {
                self.handle(NodeClock.monotonic(), event);
            }
            if self.is_awake {
                self.dispatch_outputs(NodeClock.monotonic());
            }
            self.drained.take_if(|_| !self.host.has_calls());
        }
    }

    fn tick(&mut self) {
        self.host.handle_peer_findings(&self.peers.findings());
        self.host.handle_tick(NodeClock.monotonic());
        self.status.set_shard_leaders(self.host.leaders().collect());

        if !self.has_replica {
            let leader = self.host.leaders().next().and_then(|(_, leader)| leader).filter(|_| self.host.has_tables());
            let fence = self.host.fence().map(|failure| failure.message.clone());

            self.status.is_outdated.store(false, Ordering::Relaxed);
            let apply_version = self.host.tables().apply_version.unwrap_or_default().max(APPLY_VERSION_MIN);
            self.status.apply_version.store(apply_version, Ordering::Relaxed);
            self.status.quorum_state.store(if leader.is_some() { 0 } else { READ_ONLY }, Ordering::Relaxed);
            self.status.set_leadership(LeadershipStatus { leader, fence, ..LeadershipStatus::default() });
        }
    }

    fn handle(&mut self, now: MonotonicTime, event: HostEvent) {
        self.is_awake |= matches!(event, HostEvent::Call { .. } | HostEvent::Connected { .. } | HostEvent::Sharded(_));

        match event {
            HostEvent::Call { id, call, responder } => {
                self.calls.insert(id, responder);
                self.host.handle_call(now, id, *call);
            }
            HostEvent::PartialQuery { id, query, responder } => {
                self.calls.insert(id, responder);
                self.host.handle_partial_query(now, id, *query);
            }
            HostEvent::CallAbandoned { id } => {
                self.calls.remove(&id);
                self.host.handle_call_abandoned(now, id);
            }
            HostEvent::DetachedCall { call } => self.host.handle_detached_call(now, *call),
            HostEvent::Connected { connection, sender } => _ = self.senders.insert(connection, sender),
            HostEvent::Connection { connection, input } => self.host.handle_connection(now, connection, input),
            HostEvent::Disconnected { connection } => {
                self.senders.remove(&connection);
                self.host.handle_disconnected(now, connection);
            }
            // A sleeping host has no ticks, and would never learn that a leader has gone silent.
            HostEvent::Peer { .. } if !self.is_awake => {}
            HostEvent::Peer { shard, frame, permit } => {
                self.host.handle_peer_frame(now, shard, &frame);
                drop(permit);
            }
            HostEvent::Sharded(overview) => self.host.handle_tables(overview),
            HostEvent::NewReplica { shard, incarnation } => self.host.handle_new_replica(shard, incarnation),
            HostEvent::Drain(drained) => self.drained = Some(drained),
        }
    }

    fn dispatch_outputs(&mut self, now: MonotonicTime) {
        let has_caught_up = |connection: &ConnectionId| {
            self.senders.get(connection).is_none_or(|sender| sender.queued_bytes() < SLOW_READER.relieved_bytes)
        };
        for connection in self.congested.extract_if(.., has_caught_up) {
            self.host.handle_congestion(now, connection, false);
        }

        while let Some(output) = self.host.poll_output(now) {
            match output {
                HostOutput::Send(to, shard, frame) => self.peers.send(to, shard, frame),
                HostOutput::Call(id, reply) => self.reply_to_call(now, id, reply),
                HostOutput::Connection(connection, shard, output) => self.send_to(now, connection, shard, output),
            }
        }

        self.publish_catalog();
        self.publish_tables();
    }

    /// Sends a reply, or releases its messages if the caller has gone.
    fn reply_to_call(&mut self, now: MonotonicTime, id: u64, reply: CallReply) {
        // The caller may look at the catalog next, and must not find it older than a sync.
        self.publish_catalog();

        match self.calls.remove(&id) {
            Some(responder) => responder.send(reply),
            None => reply.release().into_iter().for_each(|call| self.host.handle_detached_call(now, call)),
        }
    }

    fn send_to(&mut self, now: MonotonicTime, connection: ConnectionId, shard: ShardId, output: ToConnection) {
        let Some(sender) = self.senders.get(&connection) else { return };
        match sender.send(shard, output) {
            Ok(waker) => waker.into_iter().for_each(std::task::Waker::wake),
            Err(ToConnection::Deliveries { subscription, messages, .. }) => {
                let refused = FromConnection::Stream(shard, StreamInput::refused(subscription, &messages));
                self.host.handle_connection(now, connection, refused);
            }
            Err(_) => {}
        }

        if sender.queued_bytes() > SLOW_READER.congested_bytes && self.congested.insert(connection) {
            self.host.handle_congestion(now, connection, true);

            for sibling in sender.siblings() {
                if self.senders.contains_key(&sibling) && self.congested.insert(sibling) {
                    self.host.handle_congestion(now, sibling, true);
                }
            }
        }
    }

    fn publish_catalog(&self) {
        if self.host.has_tables() {
            self.status.set_placement(&self.host.tables().placement);
            self.status.set_host_catalog(self.host.catalog(), self.host.tables().placement.is_in_use());
        }
    }

    fn publish_tables(&mut self) {
        let tables = self.host.tables();
        if std::mem::replace(&mut self.tables_version, tables.version) != tables.version {
            self.peers.set_table(Arc::clone(&tables.nodes));

            // The receiver has ended if the node is stopping.
            _ = self.tables.send(Some(tables.clone()));
        }
    }
}

/// The most events handled before the outputs are polled.
const EVENTS_PER_TURN: usize = 512;
