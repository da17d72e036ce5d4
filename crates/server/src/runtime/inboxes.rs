//! The inboxes of a node's replicas and of its host, by which any thread reaches them.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use mortarmq_node::PeerFrame;
use mortarmq_types::ShardId;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::event::Event;
use super::host_loop::HostEvent;
use super::inbox::EventSender;

/// Clones share the inboxes. An event for a loop that does not run is dropped.
#[derive(Clone)]
pub(crate) struct Inboxes {
    replicas: Arc<RwLock<BTreeMap<ShardId, EventSender>>>,
    /// Needs no bound: links hold a permit for each frame, and connections limit their open requests.
    host: UnboundedSender<HostEvent>,
}

impl Inboxes {
    /// Creates them without any replica, and returns the host's end.
    pub(crate) fn new() -> (Self, UnboundedReceiver<HostEvent>) {
        let (host, events) = unbounded_channel();
        (Self { replicas: Arc::default(), host }, events)
    }

    /// Creates them with only a replica of shard 0.
    #[cfg(test)]
    pub(crate) fn of(events: EventSender) -> Self {
        let (inboxes, _) = Self::new();
        inboxes.add(ShardId::ZERO, events);
        inboxes
    }

    pub(crate) fn add(&self, shard: ShardId, events: EventSender) {
        self.replicas.write().unwrap_or_else(PoisonError::into_inner).insert(shard, events);
    }

    pub(crate) fn remove(&self, shard: ShardId) {
        self.replicas.write().unwrap_or_else(PoisonError::into_inner).remove(&shard);
    }

    /// The shards that this node runs a replica of.
    pub(crate) fn shards(&self) -> Vec<ShardId> {
        self.replicas().keys().copied().collect()
    }

    pub(crate) fn send(&self, shard: ShardId, event: Event) {
        if let Some(events) = self.replicas().get(&shard) {
            events.send(event);
        }
    }

    pub(crate) fn send_to_all(&self, event: impl Fn() -> Event) {
        for events in self.replicas().values() {
            events.send(event());
        }
    }

    pub(crate) fn send_to_host(&self, event: HostEvent) {
        _ = self.host.send(event);
    }

    /// Passes on a frame of another node, or of this one. The permit is released once the frame is handled.
    pub(crate) fn deliver(&self, shard: ShardId, frame: PeerFrame, permit: Option<OwnedSemaphorePermit>) {
        let frame = Box::new(frame);
        if frame.is_for_host() {
            self.send_to_host(HostEvent::Peer { shard, frame, permit });
        } else {
            self.send(shard, Event::Peer { frame, permit });
        }
    }

    fn replicas(&self) -> RwLockReadGuard<'_, BTreeMap<ShardId, EventSender>> {
        self.replicas.read().unwrap_or_else(PoisonError::into_inner)
    }
}
