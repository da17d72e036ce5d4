//! [`Pipeline`]: the ordered requests and the subscriptions of one client connection, for any protocol.
//!
//! This module checks grants, ownership, limits and schemas. [`mortarmq_pipeline::Pipeline`] then follows the leader. Both run in the
//! adapter's task. The requests are in `topics`, `publish`, `route` and `consume`.

pub mod channel;
mod consume;
mod publish;
mod route;
mod topics;
mod validation;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use mortarmq_calls::{Failure, FromConnection, Request, ToConnection, Unsent};
use mortarmq_pipeline::PipelineEvent;
use mortarmq_shard::PublishRunBuilder;
use mortarmq_types::{ConnectionId, ShardId, TopicIncarnation};

use self::channel::{ConnectionReceiver, OverflowSignal, SharedBacklog};
pub use self::consume::{Credit, Join, PullTerms};
pub use self::publish::{NewMessage, Target};
use self::topics::Topic;
use self::validation::Validation;
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::connection::Share;
use crate::limits::Permit;
use crate::queue::Queue;

/// One client's path to the leader. Dropping it releases no lease, so that the client can resume.
///
/// An adapter adds requests while there [is room](Self::has_room), calls [`Self::flush`] once per read, and writes the
/// [events](Self::poll_event). Each request but a pull gets one reply, in order. A method that returns an error has added nothing;
/// [`Self::refuse`] gives that error its place among the replies.
pub struct Pipeline {
    queue: Arc<Queue>,
    caller: Caller,
    id: ConnectionId,
    core: mortarmq_pipeline::Pipeline,
    receiver: ConnectionReceiver,
    has_joined_host: bool,
    /// The topics that a lookup or a declare has returned.
    topics: HashMap<TopicIncarnation, Topic>,
    last_subscription: u16,
    /// The requests since the last flush. Publishes accumulate in `run` until another kind of request arrives.
    requests: Vec<Request>,
    run: PublishRunBuilder,
    /// Whether any topic has a schema, if a publish has asked since the last flush.
    has_schemas: Option<bool>,
    validation: Validation,
    /// The requests without a reply, oldest first.
    open: VecDeque<OpenRequest>,
    open_bytes: usize,
    open_pulls: usize,
    /// Whether the last open request is a lookup, after which there is no room.
    awaits_lookup: bool,
    /// The addresses of reply queues in that lookup, by their stored names.
    reply_addresses: BTreeMap<String, String>,
}

struct OpenRequest {
    bytes: usize,
    audit: Option<Box<Audit>>,
    /// Counts the reply queue that the request creates.
    permit: Option<Box<Permit>>,
}

impl Queue {
    /// Opens a pipeline for one connection or channel.
    #[must_use]
    pub fn pipeline(self: &Arc<Self>, caller: Caller) -> Pipeline {
        let (id, receiver) = self.backend.open_stream();

        Pipeline {
            queue: Arc::clone(self),
            caller,
            id,
            core: mortarmq_pipeline::Pipeline::new(self.resend_budget.clone()),
            receiver,
            has_joined_host: false,
            topics: HashMap::new(),
            last_subscription: 0,
            requests: Vec::new(),
            run: PublishRunBuilder::default(),
            has_schemas: None,
            validation: Validation::Idle,
            open: VecDeque::new(),
            open_bytes: 0,
            open_pulls: 0,
            awaits_lookup: false,
            reply_addresses: BTreeMap::new(),
        }
    }
}

impl Pipeline {
    /// Its id on this node, for the log.
    #[must_use]
    pub const fn id(&self) -> ConnectionId {
        self.id
    }

    /// Gives a pipeline that began without rights those of a token. Returns `None` if the token is unknown.
    pub fn login(&mut self, token: &[u8]) -> Option<&Caller> {
        self.caller.rights = self.queue.access.rights_of(token)?;
        Some(&self.caller)
    }

    /// Whether the caller's token or user has been removed or changed. The adapter must then close the connection.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.queue.is_revoked(&self.caller)
    }

    /// Whether the adapter may add a request (failure rule 9).
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.open.len() + self.open_pulls < OPEN_REQUESTS_MAX
            && self.open_bytes < OPEN_BYTES_MAX
            && !self.awaits_lookup
            && !self.is_validating()
    }

    /// The memory of the open requests and their replies.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.open_bytes + self.open.len() * REPLY_BYTES
    }

    /// Creates an empty share of the receive budget for the caller.
    #[must_use]
    pub fn share(&self, protocol: &'static str) -> Share {
        self.queue.share(protocol, self.caller.rights.name(), self.caller.address)
    }

    /// Whether the cluster has several shards.
    #[must_use]
    pub fn is_sharded(&self) -> bool {
        self.queue.backend.is_sharded()
    }

    /// Adds a request that does nothing.
    pub fn ping(&mut self) {
        self.push(Request::Ping, 0);
    }

    /// Adds a request whose reply is this error.
    pub fn refuse(&mut self, failure: Failure) {
        let text_bytes = failure.message.len();
        self.push(Request::Refused(failure), text_bytes);
    }

    /// Sends the added requests to the node, as one event.
    pub fn flush(&mut self) {
        self.has_schemas = None;
        self.close_run();

        if !self.requests.is_empty() {
            if self.is_sharded() {
                self.core.use_shards();
            }
            self.core.submit(std::mem::take(&mut self.requests));
            self.send_inputs();
        }
    }

    /// Reports that no more requests follow, so that open pulls end with the messages that are available.
    pub fn end_requests(&mut self) {
        self.core.end_requests();
        self.send_inputs();
    }

    /// Releases deliveries that the adapter did not write (failure rule 7).
    pub fn unsent(&mut self, subscription: u16, unsent: Vec<Unsent>) {
        self.core.release(subscription, unsent);
        self.send_inputs();
    }

    /// Stops the output for a client that reads too slowly. The adapter must take the remaining events, and report their
    /// deliveries as [unsent](Self::unsent).
    pub fn evict(&mut self) {
        self.core.evict();
        self.send_inputs();
        self.receiver.close();
    }

    /// Counts this pipeline's events together with those of its connection's other pipelines, from now on.
    pub fn join_backlog(&self, backlog: &Arc<SharedBacklog>) {
        self.receiver.join(self.id, backlog);
    }

    /// The signal that this pipeline's events exceed its share of the send budget, so that it must be evicted.
    #[must_use]
    pub fn overflow_signal(&self) -> OverflowSignal {
        self.receiver.overflow_signal()
    }

    /// Reports the size of the adapter's unwritten output. Returns whether all clients together exceed the send budget.
    #[must_use]
    pub fn hold(&self, bytes: usize) -> bool {
        self.receiver.hold(bytes)
    }

    /// Polls for the next event; `None` once the node has stopped. Take events only as fast as the client reads: deliveries that
    /// wait here make the leader grant no further leases.
    pub fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<PipelineEvent>> {
        loop {
            if let Some(event) = self.take_event() {
                return Poll::Ready(Some(event));
            }
            let Some(output) = ready!(self.receiver.poll_recv(context)) else { return Poll::Ready(None) };
            self.handle_output(output);
        }
    }

    /// Polls for the next event although the client is not reading, so that replies pass its deliveries. These count as waiting
    /// here until the next [`Self::poll_event`].
    pub fn poll_event_early(&mut self, context: &Context<'_>) -> Poll<PipelineEvent> {
        loop {
            if let Some(event) = self.take_event() {
                return Poll::Ready(event);
            }
            let output = ready!(self.receiver.poll_early(context, true));
            self.handle_output(output);
        }
    }

    /// Replaces a broken stream, so that heartbeats and acks still reach the leader. An adapter that cannot take events calls
    /// this instead of [`Self::poll_event`].
    pub fn follow_leader(&mut self, context: &Context<'_>) {
        while let Poll::Ready(output) = self.receiver.poll_early(context, self.core.is_blocked()) {
            self.handle_output(output);
        }
    }

    /// Returns the next event without waiting.
    pub fn try_event(&mut self) -> Option<PipelineEvent> {
        loop {
            if let Some(event) = self.take_event() {
                return Some(event);
            }
            let output = self.receiver.try_recv()?;
            self.handle_output(output);
        }
    }

    /// Frees the buffers that earlier requests have grown.
    pub fn free_buffers(&mut self) {
        // The builder shares its allocation with the last run, and would keep it alive.
        self.close_run();
        self.run = PublishRunBuilder::default();

        self.core.shrink();
        if self.open.is_empty() {
            self.open = VecDeque::new();
        }
    }

    /// Adds a request. `extra_bytes` is the memory that [`Request::held_bytes`] does not count.
    fn push(&mut self, request: Request, extra_bytes: usize) {
        self.await_reply(request.held_bytes() + extra_bytes);
        self.close_run();
        self.requests.push(request);
    }

    fn await_reply(&mut self, bytes: usize) {
        self.open.push_back(OpenRequest { bytes, audit: None, permit: None });
        self.open_bytes += bytes;
    }

    fn close_run(&mut self) {
        if let Some(run) = self.run.take() {
            self.requests.push(Request::Publish(run));
        }
    }

    fn send_inputs(&mut self) {
        while let Some(input) = self.core.poll_input() {
            if !matches!(input, FromConnection::Stream(ShardId::ZERO, _)) && !self.has_joined_host {
                self.has_joined_host = true;
                self.queue.backend.join_host(self.id, self.receiver.sender());
            }
            self.queue.backend.send(self.id, input);
        }
    }

    fn handle_output(&mut self, (shard, output): (ShardId, ToConnection)) {
        self.core.handle(shard, output);
        self.send_inputs();
    }

    fn take_event(&mut self) -> Option<PipelineEvent> {
        let mut event = self.core.poll_event()?;

        match &mut event {
            PipelineEvent::Replies(replies) => {
                for reply in replies {
                    let OpenRequest { bytes, audit, .. } = self.open.pop_front().expect("each request gets one reply");
                    self.open_bytes -= bytes;
                    self.note_topics(reply, audit);
                }
                self.awaits_lookup &= !self.open.is_empty();
            }
            PipelineEvent::PullEnded { .. } => self.open_pulls -= 1,
            PipelineEvent::Deliveries { .. }
            | PipelineEvent::Notice { .. }
            | PipelineEvent::Ended(_)
            | PipelineEvent::Deleted(_)
            | PipelineEvent::Isolated => {}
        }
        Some(event)
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.queue.backend.close(self.id, self.has_joined_host);
    }
}

/// These two limits are in docs/reference/resources.md.
const OPEN_REQUESTS_MAX: usize = 1024;
const OPEN_BYTES_MAX: usize = 8 << 20;
/// Allows for the bookkeeping of a request, and for a refusal with its text.
const REPLY_BYTES: usize = 384;
