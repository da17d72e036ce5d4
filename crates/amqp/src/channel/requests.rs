//! The work on queues and exchanges that a channel leaves to its driver, because it does not fit a pipeline.

use amq_protocol::protocol::{AMQPClass, exchange, queue};
use mortarmq_calls::NewQueue;
use mortarmq_types::TopicIncarnation;

/// A request to the driver. Its names are those of the client.
#[derive(Debug)]
pub enum TopologyRequest {
    /// Declares, deletes, binds or unbinds an exchange.
    Exchange(exchange::AMQPMethod),
    /// Declares, binds, unbinds, purges or deletes a queue. Only an active declare can have an empty name.
    Queue(queue::AMQPMethod),
    /// Looks up a queue to consume from.
    FindQueue(String),
    /// Looks up an exchange to publish to.
    FindExchange(String),
    /// Declares a queue for direct reply-to.
    ReplyQueue,
}

/// The result of a [`TopologyRequest`].
#[derive(Debug)]
pub enum TopologyReply {
    /// The reply to a method or to [`TopologyRequest::ReplyQueue`].
    Method(AMQPClass),
    /// The reply to [`TopologyRequest::FindQueue`].
    Queue(FoundQueue),
    /// The reply to [`TopologyRequest::FindExchange`].
    Exchange(FoundExchange),
    /// The connection has to finish the declare with [`Channel::create_exclusive`](super::Channel::create_exclusive).
    CreateExclusive(ExclusiveQueue),
}

/// A queue that exists.
#[derive(Clone, Debug, Default)]
pub struct FoundQueue {
    pub topic: TopicIncarnation,
    /// The topic's name.
    pub name: String,
    /// Its `x-consumer-timeout`.
    pub consumer_timeout_ms: Option<u64>,
    /// Whether its redeliveries have `x-delivery-count`.
    pub counts_deliveries: bool,
    /// Whether its partitions are priorities.
    pub has_priorities: bool,
    /// Whether only its oldest consumer gets messages.
    pub is_single_active: bool,
}

/// An exchange that exists.
#[derive(Clone, Copy, Debug, Default)]
pub struct FoundExchange {
    /// Whether it routes by headers.
    pub matches_headers: bool,
}

/// An exclusive queue that does not exist yet.
#[derive(Debug)]
pub struct ExclusiveQueue {
    /// Its name for the client.
    pub name: String,
    /// Its settings.
    pub queue: NewQueue,
}
