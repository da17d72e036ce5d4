//! Connects the queue service to the shard loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mortarmq_node::Call;
use mortarmq_service::{Backend, Responder};
use mortarmq_shard::Catalog;
use mortarmq_types::MonotonicTime;
use tokio::sync::watch;

use crate::runtime::clock::NodeClock;
use crate::runtime::event::Event;
use crate::runtime::inbox::EventSender;
use crate::runtime::shared::Status;

/// Sends the service's calls to the shard loop, and reads the status that the loop publishes.
pub(crate) struct LoopBackend {
    events: EventSender,
    status: Arc<Status>,
    stopping: watch::Receiver<bool>,
    last_id: AtomicU64,
}

impl LoopBackend {
    pub(crate) const fn new(events: EventSender, status: Arc<Status>, stopping: watch::Receiver<bool>) -> Self {
        Self { events, status, stopping, last_id: AtomicU64::new(0) }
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
