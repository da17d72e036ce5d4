//! The `Client` handle: one connection, and the requests that can be made over it.

use std::sync::Arc;

use bytes::BytesMut;
use mortarmq_types::priority::partition_for;
use mortarmq_types::{Epoch, NodeId, Partition, Position, TopicIncarnation};
use mortarmq_wire::ops::{self, Declare, DeclareOk, MetadataOk, TopicState};
use mortarmq_wire::{DecodeError, ErrorCode, List, Op, Outcome};
use tokio::sync::oneshot;

use crate::connection::{self, Dialer};
use crate::consumer::Consumer;
use crate::engine::{CallResponse, Settings, Shared};
use crate::errors::{ClientError, ServerError};
use crate::options::{ClientOptions, ConsumerOptions, ProducerOptions, TopicOptions};
use crate::producer::Producer;

/// A connection to a MortarMQ broker.
///
/// The client reconnects automatically and resends every request that has no response yet. It is cheap to clone, and
/// all clones share one connection.
///
/// When the last handle ([`Client`], [`Producer`] or [`Consumer`]) is dropped, in-flight requests finish in the
/// background as long as the connection stays up. Call [`close`](Self::close) to wait for them.
///
/// The client must be used inside a Tokio runtime.
#[derive(Clone, Debug)]
pub struct Client {
    handle: Arc<Handle>,
}

/// State shared by all handles of a client. Dropping it closes the client.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.with(|engine| engine.close(true));
    }
}

/// The result of [`Client::declare_topic`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicInfo {
    /// The topic's wire protocol handle, valid only on the connection that returned it.
    pub topic_id: u16,
    /// Distinguishes this topic from deleted topics that had the same name.
    pub incarnation: TopicIncarnation,
    /// The number of partitions.
    pub partitions: u16,
    /// Whether the topic already existed with the same settings. Also `true` if the client retried the request and an
    /// earlier attempt created the topic.
    pub existed: bool,
}

/// Node and topic metadata, returned by [`Client::metadata`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// All nodes of the cluster, the leader first. The client itself connects only to [`ClientOptions::servers`].
    pub nodes: Vec<Node>,
    /// The requested topics that exist.
    pub topics: Vec<Topic>,
}

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node's ID.
    pub node_id: NodeId,
    /// The node's address for client connections, as `host:port`.
    pub client_address: String,
}

/// A topic of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic's name.
    pub name: String,
    /// Distinguishes this topic from deleted topics that had the same name.
    pub incarnation: TopicIncarnation,
    /// The number of partitions.
    pub partitions: u16,
    /// Whether the topic is active or being deleted.
    pub state: TopicState,
    /// The leader epoch in which the topic was created.
    pub created_epoch: Epoch,
    /// The current leader.
    pub leader: NodeId,
    /// The current leader epoch.
    pub leader_epoch: Epoch,
}

impl Client {
    /// Connects to the first server in [`ClientOptions::servers`] that accepts the connection.
    ///
    /// Each server is tried once. If [`give_up_after`](crate::ReconnectOptions::give_up_after) is set, failed
    /// connection attempts are retried until it expires.
    ///
    /// # Errors
    /// Returns [`ClientError::Unreachable`] if no server can be reached, [`ClientError::Server`] if every server
    /// rejects the client (for example, because the token is wrong), and [`ClientError::Tls`] if the CAs cannot be
    /// loaded, the server's certificate is not trusted, or only one side uses TLS.
    pub async fn connect(options: ClientOptions) -> Result<Self, ClientError> {
        let shared = Arc::new(Shared::new(options.reconnect.clone(), options.observed()));
        let mut dialer = Dialer::new(options)?;
        let connected = dialer.connect().await?;
        let handle = Handle { shared: Arc::clone(&shared) };
        tokio::spawn(connection::run(shared, dialer, connected));
        Ok(Self { handle: Arc::new(handle) })
    }

    /// Creates a topic, or returns the existing topic if it has the same settings.
    ///
    /// # Errors
    /// Fails if the name or a setting is invalid, the topic exists with different settings, or the token lacks
    /// permission.
    pub async fn declare_topic(&self, name: &str, options: TopicOptions) -> Result<TopicInfo, ClientError> {
        let TopicOptions { partitions, options_json } = &options;
        let request =
            Declare { topic: name, partition_count: *partitions, delete: false, options: options_json.as_bytes() };
        let answer = self.declare(&request).await?;
        let ok = DeclareOk::decode(&answer.result).map_err(bad_answer(Op::Declare))?;
        Ok(TopicInfo {
            topic_id: ok.topic_id,
            incarnation: ok.incarnation,
            partitions: ok.partition_count,
            existed: ok.existed,
        })
    }

    /// Deletes a topic and all its messages.
    ///
    /// Returns `true` if the topic existed. Also returns `true` if the client retried the request after an attempt with
    /// an unknown outcome, because that attempt may have deleted the topic.
    ///
    /// # Errors
    /// Fails if the name is invalid or the token lacks permission.
    pub async fn delete_topic(&self, name: &str) -> Result<bool, ClientError> {
        let request = Declare { topic: name, partition_count: 0, delete: true, options: b"" };
        let answer = self.declare(&request).await?;
        let ok = DeclareOk::decode(&answer.result).map_err(bad_answer(Op::Declare))?;
        Ok(ok.existed || answer.is_repeat)
    }

    /// Returns metadata for the named topics, or for all topics if `names` is empty. Topics that do not exist are
    /// omitted.
    ///
    /// # Errors
    /// Fails if the broker rejects the request, or if the client is closed or has given up reconnecting.
    pub async fn metadata(&self, names: &[&str]) -> Result<Metadata, ClientError> {
        let answer = self.look_up(names).await?;
        let ok = MetadataOk::decode(&answer.result).map_err(bad_answer(Op::Metadata))?;
        Ok(Metadata::of(&ok))
    }

    /// Returns a topic's `max_priority`. Unless that is 0, the partition of each of its messages is the message's priority.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or as [`Self::metadata`].
    pub async fn max_priority(&self, topic: &str) -> Result<u8, ClientError> {
        let answer = self.look_up(&[topic]).await?;
        let (ok, with_priorities) =
            MetadataOk::decode_with_priorities(&answer.result).map_err(bad_answer(Op::Metadata))?;
        let found = ok.topics.iter().next().ok_or_else(|| ClientError::unknown_topic(topic))?;

        if !with_priorities.iter().any(|incarnation| incarnation == found.incarnation.get()) {
            return Ok(0);
        }
        Ok(u8::try_from(found.partition_count.saturating_sub(1)).unwrap_or(u8::MAX))
    }

    /// Creates a producer for an existing topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist or the client is closed.
    pub async fn producer(&self, topic: &str, options: ProducerOptions) -> Result<Producer, ClientError> {
        let (opened, open) = oneshot::channel();
        let (line, window) = self.handle.shared.with(|engine| engine.open_line(topic, &options, opened))?;
        // Create the handle before awaiting, so that cancellation drops it and releases the producer stream.
        let producer = Producer::new(Arc::clone(&self.handle), line, window);
        open.await.unwrap_or_else(|_| Err(closed(Outcome::Unknown)))?;
        Ok(producer)
    }

    /// Creates a producer whose messages have a priority, which is capped at the topic's `max_priority`.
    ///
    /// # Errors
    /// Fails as [`Self::producer`], and with `UNKNOWN_PARTITION` if the priority is above 0 and the topic has none, or if
    /// `options` names the partition of another priority.
    pub async fn priority_producer(
        &self,
        topic: &str,
        priority: u8,
        options: ProducerOptions,
    ) -> Result<Producer, ClientError> {
        let max_priority = self.max_priority(topic).await?;
        let partition =
            partition_for(max_priority, Some(priority), options.partition.map(Partition::new)).map_err(|error| {
                let code = ErrorCode::UnknownPartition.number();
                Box::new(ServerError::from_code(code, Op::Metadata, error.to_string(), Position::default()))
            })?;

        self.producer(topic, ProducerOptions { partition: partition.map(Partition::get), ..options }).await
    }

    /// Creates a consumer that joins `group` on `topic`. The group is created if it does not exist.
    ///
    /// # Errors
    /// Fails if the topic does not exist, a setting is invalid, the group exists with different settings, or the token
    /// lacks permission.
    pub async fn consumer(&self, topic: &str, group: &str, options: ConsumerOptions) -> Result<Consumer, ClientError> {
        let (opened, open) = oneshot::channel();
        let settings = Settings::new(group, options);
        let shared = Arc::downgrade(&self.handle.shared);
        let (id, ready) =
            self.handle.shared.with(|engine| engine.open_subscription(topic, settings, shared, opened))?;
        let consumer = Consumer::new(Arc::clone(&self.handle), id, ready);
        open.await.unwrap_or_else(|_| Err(closed(Outcome::Unknown)))?;
        Ok(consumer)
    }

    /// Closes the client and all its clones, and waits until every outstanding request has a response.
    ///
    /// New requests fail with [`ClientError::Closed`]. Consumers release their unsettled messages and leave their
    /// groups.
    ///
    /// If no broker is reachable, this waits for as long as the client keeps reconnecting, which by default is forever.
    pub async fn close(self) {
        self.handle.shared.with(|engine| engine.close(false));
        self.handle.shared.ended().await;
    }

    async fn look_up(&self, names: &[&str]) -> Result<CallResponse, ClientError> {
        let names: Vec<&[u8]> = names.iter().map(|name| name.as_bytes()).collect();
        let mut frame = BytesMut::new();
        ops::Metadata { topics: List::from(&names[..]) }.encode(&mut frame)?;
        self.call(Op::Metadata, frame).await
    }

    async fn declare(&self, request: &Declare<'_>) -> Result<CallResponse, ClientError> {
        let mut frame = BytesMut::new();
        request.encode(&mut frame)?;
        self.call(Op::Declare, frame).await
    }

    async fn call(&self, op: Op, frame: BytesMut) -> Result<CallResponse, ClientError> {
        let (reply, answer) = oneshot::channel();
        self.handle.shared.with(|engine| engine.call(op, frame.freeze(), reply))?;
        answer.await.unwrap_or_else(|_| Err(closed(Outcome::Unknown)))
    }
}

impl Metadata {
    fn of(ok: &MetadataOk<'_>) -> Self {
        let nodes = ok.nodes.iter();
        let nodes = nodes.map(|node| Node { node_id: node.node_id, client_address: node.client_address.to_owned() });
        let topics = ok.topics.iter().map(|topic| Topic {
            name: topic.name.to_owned(),
            incarnation: topic.incarnation,
            partitions: topic.partition_count,
            state: topic.state,
            created_epoch: topic.created_epoch,
            leader: topic.leader_id,
            leader_epoch: topic.leader_epoch,
        });
        Self { nodes: nodes.collect(), topics: topics.collect() }
    }
}

/// The error for a closed client. Also the fallback for a dropped reply channel, which an orderly shutdown prevents.
pub(crate) const fn closed(outcome: Outcome) -> ClientError {
    ClientError::Closed { outcome }
}

fn bad_answer(op: Op) -> impl FnOnce(DecodeError) -> ClientError {
    move |reason| ClientError::BadAnswer { op, reason }
}
