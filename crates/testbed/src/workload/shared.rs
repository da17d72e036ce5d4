//! State shared by all clients of a workload: the topic, the connection options, the observer and the phase.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mortarmq_client::{Client, ClientOptions, Delivery, Published, TopicOptions};
use tokio::sync::watch;

use super::Result;

/// A load on one topic. Clones share the observer and the phase.
#[derive(Clone)]
pub struct Workload {
    /// The topic that the clients use.
    pub topic: Arc<str>,
    /// The options of every connection, except for its name.
    pub options: ClientOptions,
    /// Whether faults may make the nodes reject a new client, which then tries again instead of failing.
    pub retries_rejected_clients: bool,
    pub(super) observer: Arc<dyn Observer>,
    phase: watch::Sender<Phase>,
}

/// The phase of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// All producers and consumers are active.
    Load,
    /// Publishing has stopped, and the consumers settle the backlog.
    Drain,
    /// The consumers stop.
    End,
}

/// Receives the events of the wire protocol clients as they happen. A `path` is `TOPIC/GROUP`.
pub trait Observer: Send + Sync {
    /// A message is about to be published.
    fn on_send(&self, _id: &str) {}
    /// A publish that began at `called` was confirmed.
    fn on_confirm(&self, _id: &str, _called: Instant, _published: &Published) {}
    /// A message arrived and is about to be handled.
    fn on_delivery(&self, _path: &str, _delivery: &Delivery) {}
    /// An ack was confirmed.
    fn on_ack(&self, _path: &str, _delivery: &Delivery) {}
}

impl Workload {
    /// Creates a workload in the phase [`Phase::Load`], without connecting.
    pub fn new(topic: &str, options: ClientOptions, observer: Arc<dyn Observer>) -> Self {
        let phase = watch::Sender::new(Phase::Load);
        Self { topic: topic.into(), options, retries_rejected_clients: false, observer, phase }
    }

    /// Returns a clone whose clients use another topic.
    pub fn on_topic(&self, topic: &str) -> Self {
        Self { topic: topic.into(), ..self.clone() }
    }

    /// Returns a clone whose clients try this node first. The index wraps around.
    pub fn via_node(&self, node: usize) -> Self {
        let mut workload = self.clone();
        workload.options.servers.rotate_left(node % self.options.servers.len());
        workload
    }

    /// Connects a client that appears in the history under `name`.
    pub async fn connect(&self, name: &str) -> Result<Client> {
        let options = ClientOptions { name: name.to_owned(), ..self.options.clone() };
        loop {
            match Client::connect(options.clone()).await {
                Err(_) if self.retries_rejected_clients => tokio::time::sleep(BETWEEN_CONNECTS).await,
                result => return Ok(result?),
            }
        }
    }

    /// Creates the topic.
    pub async fn create_topic(&self, options: TopicOptions) -> Result {
        let client = self.connect("setup").await?;
        client.declare_topic(&self.topic, options).await?;
        client.close().await;
        Ok(())
    }

    /// Returns `TOPIC/GROUP`.
    pub fn path(&self, group: &str) -> String {
        format!("{}/{group}", self.topic)
    }

    /// The current phase.
    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    pub(super) async fn reached(&self, phase: Phase) {
        // The sender is part of `self`, so it cannot be gone.
        let _ = self.phase.subscribe().wait_for(|reached| *reached >= phase).await;
    }
}

const BETWEEN_CONNECTS: Duration = Duration::from_millis(50);
