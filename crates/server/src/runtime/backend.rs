//! Connects the queue service to the shard loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mortarmq_node::{Call, StreamInput};
use mortarmq_service::pipeline::channel::{BacklogBudget, ConnectionReceiver, connection_channel};
use mortarmq_service::{Backend, Responder};
use mortarmq_shard::Catalog;
use mortarmq_types::{ConnectionId, MonotonicTime};
use tokio::sync::watch;

use crate::runtime::clock::NodeClock;
use crate::runtime::event::Event;
use crate::runtime::inbox::EventSender;
use crate::runtime::shared::Status;

/// Sends the service's calls and streams to the shard loop, and reads the status that the loop publishes.
pub(crate) struct LoopBackend {
    events: EventSender,
    status: Arc<Status>,
    stopping: watch::Receiver<bool>,
    last_id: AtomicU64,
    last_connection: AtomicU64,
    backlog_budget: Arc<BacklogBudget>,
}

impl LoopBackend {
    pub(crate) fn new(
        events: EventSender,
        status: Arc<Status>,
        stopping: watch::Receiver<bool>,
        send_budget_bytes: u64,
    ) -> Self {
        let backlog_budget = Arc::new(BacklogBudget::new(usize::try_from(send_budget_bytes).unwrap_or(usize::MAX)));
        Self {
            events,
            status,
            stopping,
            last_id: AtomicU64::new(0),
            last_connection: AtomicU64::new(0),
            backlog_budget,
        }
    }
}

impl Backend for LoopBackend {
    fn submit(&self, call: Call, responder: Responder) -> u64 {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        self.events.send(Event::Call { id, call: Box::new(call), responder });
        id
    }

    fn abandon(&self, id: u64) {
        self.events.send(Event::CallAbandoned { id });
    }

    fn detach(&self, call: Call) {
        self.events.send(Event::DetachedCall { call: Box::new(call) });
    }

    fn open_stream(&self) -> (ConnectionId, ConnectionReceiver) {
        let connection = ConnectionId::new(self.last_connection.fetch_add(1, Ordering::Relaxed) + 1);
        let (sender, receiver) = connection_channel(&self.backlog_budget);

        self.events.send(Event::Connected { connection, sender });
        (connection, receiver)
    }

    fn send(&self, connection: ConnectionId, input: StreamInput) {
        self.events.send(Event::Stream { connection, input });
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.status.catalog()
    }

    fn is_upgraded(&self) -> bool {
        self.status.is_upgraded.load(Ordering::Relaxed)
    }

    fn now(&self) -> MonotonicTime {
        NodeClock.monotonic()
    }

    fn stopping(&self) -> &watch::Receiver<bool> {
        &self.stopping
    }
}
