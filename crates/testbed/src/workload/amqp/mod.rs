//! The workload's AMQP clients. Their queue is the group `default` of the workload's topic.
//!
//! AMQP shows a client no sequence, delivery id or commit index, so the records have none. To find a message that is stored
//! twice, run consumers of another protocol on the topic's other groups.

mod connection;
mod consume;
mod produce;

use std::sync::Arc;

use mortarmq_client::{ConsumerOptions, TopicOptions};
use mortarmq_history::{Order, PathInfo};
use mortarmq_util::Rng;

use super::mix::PARTITIONS;
use super::{Clients, History, Result, Tally, Workload};

/// State shared by the AMQP clients of a workload. They write their own records to the history and the tally.
#[derive(Clone)]
pub struct AmqpWorkload {
    /// The topic and the phase. The password is the token of its options.
    pub workload: Workload,
    /// The history of the workload.
    pub history: History,
    /// The tally of the workload.
    pub tally: Arc<Tally>,
    /// The AMQP address of each node, as `HOST:PORT`.
    pub nodes: Arc<[String]>,
    /// The name of the token.
    pub user: &'static str,
}

impl AmqpWorkload {
    /// Creates the topic and its queue, and describes the queue for the history. Call it before a mix creates its groups.
    /// Only AMQP producers expect a limited queue to be full.
    pub async fn create_queue(&self, is_limited: bool) -> Result<PathInfo<'static>> {
        let topic = &self.workload.topic;
        let options = TopicOptions::partitions(PARTITIONS);
        self.workload.create_topic(if is_limited { options.set("max_ready", MAX_READY) } else { options }).await?;

        let options = ConsumerOptions { credit_messages: Some(0), ..ConsumerOptions::default() }
            .set("session_ms", SESSION_MS)
            .set("max_attempts", 0)
            .set("order", "none")
            .set("retry_backoff_base_ms", 0);
        self.workload.subscribe("setup", QUEUE_GROUP, options).await?.close().await?;

        Ok(PathInfo {
            path: self.path().into(),
            topic: topic.to_string().into(),
            max_attempts: Some(0),
            order: Some(Order::None),
            dlq: Some(format!("$dlq.{topic}").into()),
            ..PathInfo::default()
        })
    }

    /// Starts a producer and a consumer on each node.
    pub fn start(&self, clients: &mut Clients, rng: &mut Rng) {
        for number in 0..self.nodes.len() {
            clients.consumers.spawn(consume::run(self.clone(), number, rng.fork()));
            clients.producers.spawn(produce::run(self.clone(), number, rng.fork()));
        }
    }

    /// Reads the queue until it is empty twice.
    pub async fn drain(&self) -> Result {
        self.workload.drain(QUEUE_GROUP, ConsumerOptions::default(), |_| {}).await
    }

    /// The queue as `TOPIC/GROUP`.
    pub fn path(&self) -> String {
        self.workload.path(QUEUE_GROUP)
    }
}

const QUEUE_GROUP: &str = "default";
/// Small enough that the queue is sometimes full, so that a publish gets a `basic.nack`.
const MAX_READY: u64 = 24;
/// Outlasts most failovers. The messages of a crashed node's consumers wait this long.
const SESSION_MS: u64 = 3_000;
