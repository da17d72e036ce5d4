//! Simulated client connections, each with the server's [`Pipeline`]: data in flight, slow readers, and disconnects.

use std::collections::{BTreeSet, VecDeque};

use mortarmq_node::{Delivery, FromConnection, Request, StreamInput, ToConnection, Unsent};
use mortarmq_pipeline::{Pipeline, PipelineEvent};
use mortarmq_types::{ConnectionId, DeliveryId, ShardId};

use super::World;
use super::event::{Client, Event, Input, ToClient};
use super::expected::pipelines::Subscription;
use super::fleet::HostInput;
use super::node::Process;
use crate::plan::LinkEnd;

/// A connection.
pub(crate) struct Link {
    pub(crate) client: Client,
    pub(crate) node: usize,
    pub(crate) life: u64,
    /// Requests in flight to the node.
    up: VecDeque<Vec<Request>>,
    last_up_us: u64,
    last_down_us: u64,
    /// Output from the loop that the connection has not written yet.
    outlet: VecDeque<(ShardId, ToConnection)>,
    pub(crate) queued_bytes: u64,
    is_pumped: bool,
    pub(crate) stalled_until_us: u64,
    /// Consecutive timeout checks in which the client was waiting and received nothing.
    pub(crate) silent_looks: u64,
    /// Whether the node's end is open.
    pub(crate) is_open: bool,
    /// Deliveries that the loop queued on this connection.
    pub(crate) handed: BTreeSet<DeliveryId>,
    /// Whether the connection breaks as soon as several frames are in flight to the node.
    breaks_between_frames: bool,
    /// Whether the client or a stopping node has closed the connection to new requests.
    takes_no_requests: bool,
    /// Whether the node knows of the half-close. It closes the connection once every request has a response.
    is_ending: bool,
    /// Whether the client has given up the connection without the node's knowledge.
    pub(super) is_half_open: bool,
    /// Whether the client has handled the loss of the connection.
    is_lost: bool,
    pipeline: Pipeline,
    pub(super) subscription: Subscription,
}

impl World {
    /// Connects a client to its current target node. Returns `None` if that node is down or unreachable.
    pub(crate) fn open_link(&mut self, client: Client) -> Option<ConnectionId> {
        let node = self.target(client);
        if !self.accepts_clients(node) {
            self.turn_to_next(client);
            return None;
        }
        self.last_connection += 1;
        let connection = ConnectionId::new(self.last_connection);
        let link = Link {
            client,
            node,
            life: self.nodes[node].life,
            up: VecDeque::new(),
            last_up_us: 0,
            last_down_us: 0,
            outlet: VecDeque::new(),
            queued_bytes: 0,
            is_pumped: false,
            stalled_until_us: 0,
            silent_looks: 0,
            is_open: true,
            handed: BTreeSet::new(),
            breaks_between_frames: false,
            takes_no_requests: false,
            is_ending: false,
            is_half_open: false,
            is_lost: false,
            pipeline: Pipeline::default(),
            subscription: Subscription::default(),
        };
        self.links.insert(connection, link);

        self.pass_input(node, connection, FromConnection::Stream(ShardId::ZERO, StreamInput::Open));
        if self.shard != ShardId::ZERO {
            self.drive(connection, Pipeline::use_shards);
        }
        Some(connection)
    }

    /// Whether a client can connect to a node.
    pub(crate) fn accepts_clients(&self, node: usize) -> bool {
        let accepts = |process: &Process| process.stopping.is_none() && (process.was_ready || self.has_peers());
        let machine = &self.nodes[node];
        machine.process.as_ref().is_some_and(accepts) && machine.unreachable_until_us <= self.now_us
    }

    /// Sends requests of a client, in order.
    pub(crate) fn send(&mut self, connection: ConnectionId, requests: Vec<Request>) {
        let way_us = self.net.delay(20, self.settings.link_us);
        let open = |link: &&mut Link| link.is_open && !link.takes_no_requests;
        let Some(link) = self.links.get_mut(&connection).filter(open) else { return };
        let at_us = (self.now_us + way_us).max(link.last_up_us);
        link.last_up_us = at_us;
        link.up.push_back(requests);
        let frames: usize = link.up.iter().map(Vec::len).sum();
        if link.breaks_between_frames && frames > 1 {
            return self.break_link(connection);
        }
        self.at(at_us, Event::Arrive { connection });
    }

    /// Makes a node unreachable for clients for `ms`. Its peers can still reach it.
    pub(super) fn cut_clients(&mut self, node: usize, ms: u64) {
        let until_us = self.now_us + ms * 1000;
        self.nodes[node].unreachable_until_us = until_us;
        self.fault_began(node, "partition", until_us);
        self.links_of(node).into_iter().for_each(|connection| self.break_link(connection));
        self.abandon_calls(node, |_| true);
    }

    /// Ends a connection as `end` specifies.
    pub(crate) fn end_link(&mut self, connection: ConnectionId, end: LinkEnd) {
        match end {
            LinkEnd::Breaks => self.abandon_link(connection),
            LinkEnd::BetweenFrames => {
                if let Some(link) = self.links.get_mut(&connection) {
                    link.breaks_between_frames = true;
                }
            }
            LinkEnd::HalfClosed => self.half_close(connection),
        }
    }

    /// Half-closes a connection. The node is notified after all requests in flight have arrived.
    pub(super) fn half_close(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection).filter(|link| link.is_open) else { return };
        link.takes_no_requests = true;
        let (at_us, node, life) = (link.last_up_us, link.node, link.life);
        self.at(at_us, Event::HalfClosed { node, life, connection });
    }

    /// Notifies the node of a half-close.
    pub(crate) fn half_closed(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection).filter(|link| link.is_open && !link.is_ending) else { return };
        link.is_ending = true;
        self.drive(connection, Pipeline::end_requests);
        self.close_if_answered(connection);
    }

    /// Closes a half-closed connection once every request has a response.
    fn close_if_answered(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        if !link.is_open || !link.is_ending || !link.pipeline.is_idle() || !link.outlet.is_empty() {
            return;
        }
        link.is_open = false;
        let (node, at_us) = (link.node, link.last_down_us.max(self.now_us) + 1);
        self.tally.reach("half-closed connection drained");
        self.close_streams(node, connection);
        self.at(at_us, Event::Lost { connection });
        self.stop_loop_if_closed(node);
    }

    /// Whether a node has connections that are not closed, or awaited calls.
    pub(super) fn has_links(&self, node: usize) -> bool {
        self.links.values().any(|link| link.node == node && link.is_open) || self.calls.are_awaited_at(node)
    }

    /// Stops reading from a connection and discards its requests in flight.
    pub(super) fn take_no_more(&mut self, connection: ConnectionId) {
        if let Some(link) = self.links.get_mut(&connection) {
            link.takes_no_requests = true;
            link.up.clear();
        }
    }

    /// The open connections of a node.
    pub(super) fn links_of(&self, node: usize) -> Vec<ConnectionId> {
        self.links.iter().filter(|(_, link)| link.node == node && link.is_open).map(|(id, _)| *id).collect()
    }

    /// Delivers the oldest requests in flight to the node.
    pub(crate) fn arrive(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        let Some(requests) = link.up.pop_front() else { return };
        if link.is_open {
            self.drive(connection, |pipeline| pipeline.submit(requests));
        }
    }

    /// Queues the output of a stream on its connection. Returns the output if the connection is closed.
    pub(crate) fn transfer(
        &mut self,
        connection: ConnectionId,
        shard: ShardId,
        output: ToConnection,
    ) -> Option<ToConnection> {
        if let Some(waiting) = self.amqp.outputs.get_mut(&connection) {
            waiting.push((shard, output));
            return None;
        }

        let way_us = self.net.delay(5, 30);
        let Some(link) = self.links.get_mut(&connection).filter(|link| link.is_open) else { return Some(output) };
        link.queued_bytes += bytes(&output);
        if let ToConnection::Deliveries { messages, .. } = &output {
            link.handed.extend(messages.iter().map(|found| found.delivery_id));
        }
        link.outlet.push_back((shard, output));
        if !link.is_pumped {
            link.is_pumped = true;
            let at_us = (self.now_us + way_us).max(link.stalled_until_us);
            self.at(at_us, Event::Pump { connection });
        }
        None
    }

    /// Sends the connection's queued output, unless its reader is stalled.
    pub(crate) fn pump(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        let (node, life) = (link.node, link.life);
        if !link.is_open || self.nodes[node].life != life || self.nodes[node].process.is_none() {
            return;
        }
        if link.stalled_until_us > self.now_us {
            let until_us = link.stalled_until_us;
            return self.at(until_us, Event::Pump { connection });
        }
        link.is_pumped = false;
        link.queued_bytes = 0;
        let waiting = std::mem::take(&mut link.outlet);
        let mut messages = Vec::new();
        let mut is_isolated = false;
        for (shard, output) in waiting {
            self.feed(connection, shard, output);
            while let Some(event) = self.link_mut(connection).pipeline.poll_event() {
                match event {
                    PipelineEvent::Replies(replies) => messages.push(ToClient::Replies(replies)),
                    PipelineEvent::PullEnded { result, .. } => messages.push(ToClient::PullEnded { result }),
                    PipelineEvent::Notice { notice, .. } => messages.push(ToClient::Notice(notice)),
                    PipelineEvent::Deliveries { subscription, messages: deliveries, .. } => {
                        messages.extend(self.write_deliveries(connection, subscription, deliveries));
                    }
                    PipelineEvent::Ended(_) | PipelineEvent::Deleted(_) => {}
                    PipelineEvent::Isolated => is_isolated = true,
                }
            }
        }

        for message in messages {
            let at_us = self.now_us + self.net.delay(20, self.settings.link_us);
            let link = self.link_mut(connection);
            let at_us = at_us.max(link.last_down_us);
            link.last_down_us = at_us;
            self.at(at_us, Event::Receive { connection, message });
        }
        if is_isolated {
            self.close_isolated(connection);
        }
        self.close_if_answered(connection);
    }

    /// Passes an output of the node to a connection's pipeline.
    fn feed(&mut self, connection: ConnectionId, shard: ShardId, output: ToConnection) {
        if let ToConnection::Replies(replies) = &output
            && shard == self.shard
        {
            for reply in replies {
                self.note_stream_reply(connection, reply);
            }
        }

        self.drive(connection, |pipeline| pipeline.handle(shard, output));
    }

    /// Calls a connection's pipeline, and gives the resulting inputs to its node.
    fn drive(&mut self, connection: ConnectionId, step: impl FnOnce(&mut Pipeline)) {
        let link = self.link_mut(connection);
        let node = link.node;
        step(&mut link.pipeline);

        while let Some(input) = self.link_mut(connection).pipeline.poll_input() {
            if let FromConnection::Stream(shard, input) = &input
                && *shard == self.shard
            {
                self.link_mut(connection).subscription.note_input(input);
            }
            self.pass_input(node, connection, input);
        }
    }

    /// As in the server, a replica of shard 0 takes the streams to that shard, and the host takes everything else.
    pub(crate) fn pass_input(&mut self, node: usize, connection: ConnectionId, input: FromConnection) {
        match input {
            FromConnection::Stream(ShardId::ZERO, input) if self.shard == ShardId::ZERO => {
                self.give(node, Input::Stream { connection, input });
            }
            input => self.give_host(node, HostInput::Connection(connection, input)),
        }
    }

    pub(crate) fn close_streams(&mut self, node: usize, connection: ConnectionId) {
        self.pass_input(node, connection, FromConnection::Stream(ShardId::ZERO, StreamInput::Close));
        if self.is_in_fleet() {
            self.give_host(node, HostInput::Disconnected(connection));
        }
    }

    pub(super) fn link_mut(&mut self, connection: ConnectionId) -> &mut Link {
        self.links.get_mut(&connection).expect("the caller looked it up")
    }

    /// Returns the deliveries that are in time, and releases the others (failure rule 7).
    fn write_deliveries(
        &mut self,
        connection: ConnectionId,
        subscription: u16,
        deliveries: Vec<Delivery>,
    ) -> Vec<ToClient> {
        let now = self.nodes[self.links[&connection].node].clock.now(self.now_us).monotonic;
        let mut written = Vec::new();
        let mut late = Vec::new();
        for delivery in deliveries {
            let lease_ms = delivery.lease_until.since_ms(now);
            self.check_passed_on(connection, subscription, &delivery, lease_ms);
            if now < delivery.send_before {
                // The node's clock counts milliseconds.
                let served_until_us = self.served_us().map(|served_us| served_us + lease_ms.saturating_sub(1) * 1000);
                written.push(ToClient::Delivery {
                    subscription,
                    delivery: Box::new(delivery),
                    lease_ms,
                    served_until_us,
                });
            } else {
                late.push(unsent(&delivery));
            }
        }

        if !late.is_empty() {
            self.tally.reach("lease half expired before sending");
            self.drive(connection, |pipeline| pipeline.release(subscription, late));
        }
        written
    }

    /// Closes a connection once its client has the output in flight.
    fn close_isolated(&mut self, connection: ConnectionId) {
        self.tally.reach("connection isolated");
        self.take_no_more(connection);

        let Link { client, node, life, last_down_us, is_half_open, .. } = self.links[&connection];
        if !is_half_open {
            self.turn_to_next(client);
        }
        self.at(last_down_us, Event::HalfClosed { node, life, connection });
    }

    /// Makes a client give up its connection. In a cluster, the node of every third consumer does not notice for a while.
    pub(super) fn abandon_link(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get(&connection).filter(|link| !link.is_half_open) else { return };
        let Link { client, node, life, is_open, .. } = *link;
        if !(is_open && self.has_peers() && matches!(client, Client::Consumer(_)) && connection.get().is_multiple_of(3))
        {
            return self.break_link(connection);
        }

        self.take_no_more(connection);
        self.link_mut(connection).is_half_open = true;
        self.at(self.now_us + 1, Event::Lost { connection });
        self.at(self.now_us + HALF_OPEN_US, Event::HalfClosed { node, life, connection });
    }

    /// Forgets a connection, unless the node's end is still open. Returns its client the first time.
    pub(super) fn forget_link(&mut self, connection: ConnectionId) -> Option<Client> {
        let link = self.links.get_mut(&connection)?;
        let was_lost = std::mem::replace(&mut link.is_lost, true);
        let client = link.client;
        if !link.is_open {
            self.links.remove(&connection);
        }
        (!was_lost).then_some(client)
    }

    /// Breaks a connection. Some requests in flight still reach the node, but nothing in flight reaches the client.
    pub(crate) fn break_link(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        link.is_open = false;
        let breaks_between_frames = link.breaks_between_frames;
        let (node, under_way) = (link.node, std::mem::take(&mut link.up));
        let all: Vec<Request> = under_way.into_iter().flatten().collect();
        let kept = if breaks_between_frames && all.len() > 1 {
            self.net.between(1, all.len() as u64 - 1)
        } else {
            self.net.below(all.len() as u64 + 1)
        };
        let is_cut = kept > 0 && (kept as usize) < all.len();
        let requests: Vec<Request> =
            all.into_iter().take(usize::try_from(kept).expect("the request count fits in usize")).collect();
        if is_cut {
            self.tally.reach("connection broken between frames");
        }
        if !requests.is_empty() {
            self.drive(connection, |pipeline| pipeline.submit(requests));
        }
        self.close_streams(node, connection);
        let at_us = self.now_us + self.net.delay(1, 100);
        self.at(at_us, Event::Lost { connection });
    }

    /// Disconnects a slow reader and releases its queued deliveries.
    pub(crate) fn turn_out(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        link.is_open = false;
        let node = link.node;
        let waiting = std::mem::take(&mut link.outlet);
        self.drive(connection, Pipeline::evict);
        for (_, output) in waiting {
            if let ToConnection::Deliveries { subscription, messages, .. } = output {
                let unsent = messages.iter().map(unsent).collect();
                self.drive(connection, |pipeline| pipeline.release(subscription, unsent));
            }
        }
        self.close_streams(node, connection);
        self.at(self.now_us + 100, Event::Lost { connection });
        self.tally.reach("slow reader disconnected");
    }

    /// Breaks all connections of a node that went down.
    pub(crate) fn break_all(&mut self, node: usize) {
        for connection in self.links_of(node) {
            let link = self.links.get_mut(&connection).expect("just found");
            link.is_open = false;
            link.up.clear();
            link.outlet.clear();
            let client = link.client;
            let at_us = self.now_us + self.net.delay(1, 100);
            self.turn_to_next(client);
            self.at(at_us, Event::Lost { connection });
        }
    }
}

fn unsent(delivery: &Delivery) -> Unsent {
    Unsent { partition: delivery.partition, seq: delivery.seq, delivery_id: delivery.delivery_id }
}

/// Returns the bytes that `output` holds in memory for a slow reader, as the server counts them.
fn bytes(output: &ToConnection) -> u64 {
    match output {
        ToConnection::Deliveries { messages, .. } => {
            messages.iter().map(|found| found.record.body().len() as u64 + 100).sum()
        }
        _ => 0,
    }
}

/// How long a node keeps a half-open connection: long enough to meet a failover.
const HALF_OPEN_US: u64 = 3_000_000;
