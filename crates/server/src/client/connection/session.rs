//! Per-connection protocol state: handles, in-flight requests and the connection's stage.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use mortarmq_node::{ErrorCode, Failure, Handles, Request};
use mortarmq_service::Queue;
use mortarmq_service::access::{Action, Rights};
use mortarmq_shard::PublishRunBuilder;
use mortarmq_types::{MemberId, NodeId, TopicIncarnation};

use super::ack_latency::AckLatency;
use super::outstanding::Outstanding;
use super::validation::Validation;
use crate::cluster::peers::Directory;
use crate::metrics::Metrics;

/// The state of one connection, without its socket.
pub(crate) struct Session {
    pub(crate) identity: Identity,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stage: Stage,
    /// The client's permissions; `None` before CONNECT.
    pub(crate) permissions: Option<Rights>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) validation: Validation,
    /// Whether any topic had a schema when the current input was read.
    pub(crate) has_schemas: bool,
    /// Whether the client has asked for the cluster's id in the results of PING.
    pub(crate) wants_cluster_id: bool,
    pub(crate) handles: Handles,
    /// The client's permissions on each topic that has a handle.
    topic_permissions: BTreeMap<TopicIncarnation, TopicPermissions>,
    pub(crate) subscriptions: BTreeMap<u16, Subscription>,
    pub(crate) outstanding: Outstanding,
    pub(crate) ack_latency: AckLatency,
    /// Requests for the node, in order. Publishes accumulate in `run` until another kind of request arrives.
    requests: Vec<Request>,
    run: PublishRunBuilder,
}

/// The node's details, as presented to each connection.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) node_id: NodeId,
    /// The address at which clients reach the node.
    pub(crate) client_address: SocketAddr,
    /// All nodes of the cluster; empty on a single node.
    pub(crate) peers: Directory,
    /// The longest that a PULL waits.
    pub(crate) poll_max_wait_ms: u16,
    pub(crate) cluster_id: [u8; 16],
}

impl Identity {
    /// Returns the identity for a client that connected to `local`. A node bound to all interfaces advertises that address,
    /// because clients cannot connect to `0.0.0.0`.
    pub(crate) fn reached_at(&self, local: Option<IpAddr>) -> Self {
        let mut identity = self.clone();
        if let Some(local) = local.filter(|_| self.client_address.ip().is_unspecified()) {
            // On a dual-stack socket, an IPv4 connection has an IPv4-mapped IPv6 address.
            identity.client_address.set_ip(local.to_canonical());
        }
        identity
    }
}

/// The stage of a connection's lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// CONNECT has not arrived yet.
    BeforeConnect,
    /// CONNECT had an invalid token. No requests are accepted, and the rejection is sent after a delay.
    Rejected,
    /// All requests are accepted.
    Open,
    /// No more requests are accepted. The connection closes once the outstanding ones are answered.
    Ending,
}

/// The client's permissions on one topic.
#[derive(Clone, Debug)]
struct TopicPermissions {
    name: Box<str>,
    produce: bool,
    consume: bool,
}

/// A subscription requested on this connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscription {
    pub(crate) topic: TopicIncarnation,
    /// The member id. Known only once SUB is answered, because a resume keeps the previous id.
    pub(crate) member: Option<MemberId>,
}

impl Session {
    pub(crate) fn new(identity: Identity, queue: Arc<Queue>, metrics: Arc<Metrics>) -> Self {
        Self {
            identity,
            metrics,
            stage: Stage::BeforeConnect,
            permissions: None,
            queue,
            validation: Validation::Idle,
            has_schemas: false,
            wants_cluster_id: false,
            handles: Handles::default(),
            topic_permissions: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            outstanding: Outstanding::new(Instant::now()),
            ack_latency: AckLatency::default(),
            requests: Vec::new(),
            run: PublishRunBuilder::default(),
        }
    }

    /// Returns the topic's handle, assigning one if needed, and caches the client's permissions on the topic. Returns `None`
    /// if all handles are in use.
    pub(crate) fn handle_of(&mut self, topic: TopicIncarnation, name: &str) -> Option<u16> {
        let handle = self.handles.handle_of(topic)?;
        let may = |action| self.permissions.as_ref().is_some_and(|permissions| permissions.may(action, name));
        let (produce, consume) = (may(Action::Produce), may(Action::Consume));
        self.topic_permissions.insert(topic, TopicPermissions { name: name.into(), produce, consume });
        Some(handle)
    }

    /// Validates the values of a publish, and returns their schema version. `None` means that the frame must wait.
    pub(crate) fn validate<'a>(
        &mut self,
        topic: TopicIncarnation,
        values: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Result<u32, Failure>> {
        if !self.has_schemas && matches!(self.validation, Validation::Idle) {
            return Some(Ok(0));
        }
        let name = self.topic_permissions.get(&topic).map_or("", |permissions| &permissions.name);
        self.validation.check(&self.queue, (topic, name), values)
    }

    /// Whether the client may see the topic.
    pub(crate) fn may_see(&self, name: &str) -> bool {
        self.permissions.as_ref().is_some_and(|permissions| permissions.may_see(name))
    }

    /// Checks the cached permission to publish to or consume from a topic. Called for every publish.
    pub(crate) fn check_topic(&self, action: Action, topic: TopicIncarnation) -> Result<(), Failure> {
        if self.queue.access().is_open() {
            return Ok(());
        }
        let Some(permissions) = self.topic_permissions.get(&topic) else { return Err(forbidden(action, "")) };
        let is_allowed = match action {
            Action::Produce => permissions.produce,
            Action::Consume => permissions.consume,
            Action::Create | Action::Admin => false,
        };
        if is_allowed { Ok(()) } else { Err(forbidden(action, &permissions.name)) }
    }

    /// Queues a request whose response is sent in request order.
    pub(crate) fn enqueue(&mut self, op: u8, frame_bytes: usize, request: Request) {
        self.close_run();
        self.requests.push(request);
        self.outstanding.push(op, frame_bytes);
    }

    /// Adds a request that is answered out of order: a pull.
    pub(crate) fn enqueue_unordered(&mut self, request: Request) {
        self.close_run();
        self.outstanding.push_pull();
        self.requests.push(request);
    }

    /// Queues a rejection in request order. If the error closes the connection, no further requests are accepted.
    pub(crate) fn refuse(&mut self, op: u8, frame_bytes: usize, failure: Failure) {
        if failure.code.closes() {
            self.stage = Stage::Ending;
        }
        self.enqueue(op, frame_bytes, Request::Refused(failure));
    }

    /// Returns the publish run for `topic`. A run holds one topic, so a run for another topic is closed first.
    pub(crate) fn run_of(&mut self, topic: TopicIncarnation) -> &mut PublishRunBuilder {
        if self.run.topic().is_some_and(|other| other != topic) {
            self.close_run();
        }
        &mut self.run
    }

    /// Takes the queued requests.
    pub(crate) fn take_requests(&mut self) -> Vec<Request> {
        self.close_run();
        std::mem::take(&mut self.requests)
    }

    /// Frees the buffers that earlier requests have grown.
    pub(crate) fn free_buffers(&mut self) {
        // The builder shares its allocation with the last run, and would keep it alive.
        self.close_run();
        self.run = PublishRunBuilder::default();
        self.outstanding.free_if_empty();
    }

    fn close_run(&mut self) {
        if let Some(run) = self.run.take() {
            self.requests.push(Request::Publish(run));
        }
    }
}

/// A `FORBIDDEN` error that names the missing grant.
pub(super) fn forbidden(action: Action, name: &str) -> Failure {
    let text = format!(
        "the token may not {word} on topic {name:?}; it needs the grant \
         {{\"action\": \"{word}\", \"patterns\": [{name:?}]}}",
        word = action.word()
    );
    Failure::new(ErrorCode::Forbidden, text)
}

#[cfg(test)]
impl Session {
    /// A session of a node with the default configuration and no shard loop.
    pub(crate) fn for_tests(identity: Identity) -> Self {
        use crate::runtime::shared::{Shared, Status};
        let (config, _) = crate::Config::load(None, [], []).expect("the defaults");
        let shared = Shared::new(crate::runtime::inbox::inbox().0, &config, Arc::default(), Arc::new(Status::new()));
        Self::new(identity, shared.queue, shared.metrics)
    }
}
