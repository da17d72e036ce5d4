//! Connects the queue service to the replica of shard 0 and to the host.
//!
//! A replica of shard 0 carries everything while there is no other shard. After that, it keeps only the streams to its own shard and
//! the calls about the cluster. The host takes the rest, and everything on a node without that replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mortarmq_node::{Call, FromConnection, Host, Query, StreamInput, UnfinishedCall};
use mortarmq_service::pipeline::channel::{BacklogBudget, ConnectionReceiver, ConnectionSender, connection_channel};
use mortarmq_service::{Backend, Responder};
use mortarmq_shard::{Catalog, Placement, Rule};
use mortarmq_types::{ConnectionId, MonotonicTime, ShardId};
use tokio::sync::watch;

use super::clock::NodeClock;
use super::event::Event;
use super::host_loop::HostEvent;
use super::inbox::EventSender;
use super::inboxes::Inboxes;
use super::shared::Status;

/// Sends the service's calls and streams to the loops, and reads the status that they publish.
pub(crate) struct LoopBackend {
    /// The inbox of the replica of shard 0, if this node has one.
    replica: Option<EventSender>,
    inboxes: Inboxes,
    status: Arc<Status>,
    stopping: watch::Receiver<bool>,
    last_id: AtomicU64,
    last_connection: AtomicU64,
    backlog_budget: Arc<BacklogBudget>,
}

impl LoopBackend {
    pub(crate) fn new(
        replica: Option<EventSender>,
        inboxes: Inboxes,
        status: Arc<Status>,
        stopping: watch::Receiver<bool>,
        send_budget_bytes: u64,
    ) -> Self {
        let backlog_budget = Arc::new(BacklogBudget::new(usize::try_from(send_budget_bytes).unwrap_or(usize::MAX)));
        Self {
            replica,
            inboxes,
            status,
            stopping,
            last_id: AtomicU64::new(0),
            last_connection: AtomicU64::new(0),
            backlog_budget,
        }
    }

    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn replica_for(&self, call: &Call) -> Option<&EventSender> {
        self.replica.as_ref().filter(|_| !(self.is_sharded() && Host::is_needed_for(call)))
    }

    fn is_host_in_use(&self) -> bool {
        self.replica.is_none() || self.is_sharded()
    }
}

impl Backend for LoopBackend {
    fn submit(&self, call: Call, responder: Responder) -> u64 {
        let id = self.next_id();
        match self.replica_for(&call) {
            Some(replica) => replica.send(Event::Call { id, call: Box::new(call), responder }),
            None => {
                let call = Box::new(UnfinishedCall::new(self.now(), call));
                self.inboxes.send_to_host(HostEvent::Call { id, call, responder });
            }
        }
        id
    }

    fn submit_partial(&self, query: Query, responder: Responder) -> u64 {
        if !self.is_sharded() {
            return self.submit(Call::Query(query), responder);
        }

        let id = self.next_id();
        self.inboxes.send_to_host(HostEvent::PartialQuery { id, query: Box::new(query), responder });
        id
    }

    fn together(&self, submit: &mut dyn FnMut()) {
        // The host shares the callers' threads, and passes on all calls of its turn in one frame.
        match &self.replica {
            Some(replica) => replica.send_together(submit),
            None => submit(),
        }
    }

    fn abandon(&self, id: u64) {
        // The replica passes this on if it does not have the call, so it follows a call that the replica has passed on.
        match &self.replica {
            Some(replica) => replica.send(Event::CallAbandoned { id }),
            None => self.inboxes.send_to_host(HostEvent::CallAbandoned { id }),
        }
    }

    fn detach(&self, call: Call) {
        match self.replica_for(&call) {
            Some(replica) => replica.send(Event::DetachedCall { call: Box::new(call) }),
            None => self.inboxes.send_to_host(HostEvent::DetachedCall { call: Box::new(call) }),
        }
    }

    fn open_stream(&self) -> (ConnectionId, ConnectionReceiver) {
        let connection = ConnectionId::new(self.last_connection.fetch_add(1, Ordering::Relaxed) + 1);
        let (sender, receiver) = connection_channel(&self.backlog_budget);

        match &self.replica {
            Some(replica) => replica.send(Event::Connected { connection, sender }),
            None => {
                self.join_host(connection, sender);
                self.send(connection, FromConnection::Stream(ShardId::ZERO, StreamInput::Open));
            }
        }
        (connection, receiver)
    }

    fn join_host(&self, connection: ConnectionId, sender: ConnectionSender) {
        self.inboxes.send_to_host(HostEvent::Connected { connection, sender });
    }

    fn send(&self, connection: ConnectionId, input: FromConnection) {
        match (&self.replica, input) {
            (Some(replica), FromConnection::Stream(ShardId::ZERO, input)) => {
                replica.send(Event::Stream { connection, input });
            }
            (_, input) => self.inboxes.send_to_host(HostEvent::Connection { connection, input }),
        }
    }

    fn close(&self, connection: ConnectionId, has_joined_host: bool) {
        if let Some(replica) = &self.replica {
            replica.send(Event::Stream { connection, input: StreamInput::Close });
        }
        if has_joined_host || self.is_host_in_use() {
            self.inboxes.send_to_host(HostEvent::Disconnected { connection });
        }
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.status.catalog()
    }

    fn has(&self, rule: Rule) -> bool {
        rule.is_in_force(self.status.apply_version.load(Ordering::Relaxed))
    }

    fn is_sharded(&self) -> bool {
        self.status.is_sharded.load(Ordering::Relaxed)
    }

    fn placement(&self) -> Option<Arc<Placement>> {
        self.is_sharded().then(|| self.status.placement())
    }

    fn now(&self) -> MonotonicTime {
        NodeClock.monotonic()
    }

    fn stopping(&self) -> &watch::Receiver<bool> {
        &self.stopping
    }
}
