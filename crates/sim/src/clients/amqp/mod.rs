//! AMQP clients, served by the broker's own connection and channel state machines. This module stands in for their driver.
//!
//! The clients share one queue, and each connection also holds an exclusive one. A connection advances in steps a few
//! milliseconds apart. In each, the client writes, the broker reads and takes its node's outputs, and the client reads.

mod checks;
mod client;
mod records;
mod upstream;

use std::collections::BTreeMap;

use mortarmq_amqp::Exception;
use mortarmq_amqp::channel::{
    ChannelConfig, ExclusiveQueue, FoundQueue, TopologyReply, TopologyRequest, Upstream as _,
};
use mortarmq_amqp::connection::{Connection, Request};
use mortarmq_node::{CatalogChange, FromConnection, NewQueue, Settings, StreamInput, ToConnection};
use mortarmq_pipeline::PipelineEvent;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{Group, Setting, State};
use mortarmq_types::{CommitIndex, ConnectionId, Seq, ShardId, TopicIncarnation};
use mortarmq_util::Rng;

use self::client::{Client, Stage};
use self::records::Records;
use self::upstream::{Guest, Inputs};
use super::operator::changes::settings;
use crate::world::{Event, World};

/// All AMQP clients and their connections.
pub(crate) struct Amqp {
    /// The outputs that wait for each open stream.
    pub(crate) outputs: BTreeMap<ConnectionId, Vec<(ShardId, ToConnection)>>,
    /// The connections, by the number of their client.
    sockets: BTreeMap<u64, Socket>,
    /// The listener's settings in each run of each node. Its connections share a pool of producers.
    listeners: BTreeMap<(usize, u64), ChannelConfig>,
    records: Records,
    /// The sequence of each message that has reached a channel.
    sequences: BTreeMap<u64, Seq>,
    rng: Rng,
}

/// Both ends of a connection.
struct Socket {
    client: Client,
    broker: Connection<Guest>,
    /// The bytes that have arrived, and that the broker has not used yet.
    arrived: Vec<u8>,
    inputs: Inputs,
    node: usize,
    life: u64,
    era: u64,
    /// The shared queue.
    topic: TopicIncarnation,
    /// The highest commit index of any reply to its channels.
    reported: CommitIndex,
    /// The number of replies that reported a full queue.
    full_replies: u64,
    opened_us: u64,
    closes_us: u64,
}

impl Amqp {
    pub(crate) fn new(rng: Rng) -> Self {
        Self {
            outputs: BTreeMap::new(),
            sockets: BTreeMap::new(),
            listeners: BTreeMap::new(),
            records: Records::default(),
            sequences: BTreeMap::new(),
            rng,
        }
    }
}

impl World {
    /// Takes the next step of a client and its connection.
    pub(crate) fn amqp_acts(&mut self, client: u64) {
        self.amqp.records.now_ns = self.now_ns();
        let Some(mut socket) = self.amqp.sockets.remove(&client).or_else(|| self.open_socket(client)) else {
            return self.at(self.now_us + RETRY_US, Event::Amqp { client });
        };

        let machine = &self.nodes[socket.node];
        if machine.life != socket.life || machine.process.is_none() || socket.broker.is_finished() {
            socket.client.finish(&mut self.amqp.records);
        } else {
            if machine.paused_until_us <= self.now_us
                && let Err(fault) = self.step_socket(&mut socket)
            {
                self.fail(format!("AMQP {}: {fault}", socket.client.name));
            }
            self.amqp.sockets.insert(client, socket);
        }

        let at_us = self.now_us + self.amqp.rng.between(100, STEP_MAX_US);
        self.at(at_us, Event::Amqp { client });
    }

    /// Connects to any node, once the shared queue exists and as long as there is work.
    fn open_socket(&mut self, client: u64) -> Option<Socket> {
        let state = self.newest_state()?;
        let Some(group) = shared_group(state) else {
            self.create_shared_queue();
            return None;
        };
        if self.is_healing && state.counters(group).depth == 0 {
            return None;
        }
        let topic = group.topic;

        let node = self.amqp.rng.below(self.nodes.len() as u64) as usize;
        let node = self.next_in_use(node);
        if !self.accepts_clients(node) {
            return None;
        }

        let listener = self.amqp.listeners.entry((node, self.nodes[node].life)).or_default();
        let secret = self.amqp.rng.next_u64();
        let config = ChannelConfig { secret, publish_timeout_ms: self.settings.timeout_ms, ..listener.clone() };
        let name = format!("{CLIENT_PREFIX}{client}-{}", self.now_us);
        Some(Socket {
            client: Client::new(name, self.now_ns(), Rng::stream(secret, 0)),
            broker: Connection::new(self.nodes[node].clock.now(self.now_us).monotonic, config),
            arrived: b"AMQP\0\0\x09\x01".to_vec(),
            inputs: Inputs::default(),
            node,
            life: self.nodes[node].life,
            era: self.era(),
            topic,
            reported: CommitIndex::ZERO,
            full_replies: 0,
            opened_us: self.now_us,
            closes_us: self.now_us + self.amqp.rng.pick(&[300_000, 1_000_000, 5_000_000]),
        })
    }

    fn create_shared_queue(&mut self) {
        let mut settings = queue_settings();
        settings.insert(Setting::MaxReady.key().to_owned(), (*self.amqp.rng.pick(&[10, 500])).into());
        settings.insert(Setting::Overflow.key().to_owned(), "reject".into());

        self.change_catalog(CatalogChange::CreateTopic {
            name: QUEUE.to_owned(),
            settings,
            queue: Settings::new(),
            omits_queue: false,
            owner: None,
            schema: None,
            link: None,
            profile: None,
            is_routed: true,
        });
    }

    fn step_socket(&mut self, socket: &mut Socket) -> Result<(), String> {
        let now = self.nodes[socket.node].clock.now(self.now_us).monotonic;
        self.step_client(socket);

        if matches!(socket.client.stage, Stage::Gone | Stage::Closed) {
            socket.broker.handle_lost();
        } else if socket.broker.wants_input() {
            let used = socket.broker.handle_input(now, &socket.arrived);
            socket.arrived.drain(..used);
        }
        self.serve_requests(socket);
        self.feed_channels(socket);
        socket.broker.advance(now, |_, _, _| false);
        self.send_inputs(socket);

        // Sometimes the client's socket is full.
        if self.amqp.rng.one_in(5) {
            return Ok(());
        }
        let output = socket.broker.unwritten();
        if !output.is_empty() {
            self.amqp.records.now_ns += 1;
            socket.client.receive(output, &mut self.amqp.records)?;
            socket.broker.handle_written(now, output.len());
        }
        self.check_socket(socket)
    }

    /// Lets the client act, and moves its bytes to the broker. Sometimes only a part of them arrives.
    fn step_client(&mut self, socket: &mut Socket) {
        let Amqp { records, rng, .. } = &mut self.amqp;
        let client = &mut socket.client;
        if self.nodes[socket.node].unreachable_until_us > self.now_us || !socket.broker.needs_socket() {
            client.stage = Stage::Gone;
        }

        if client.is_ready() {
            // A close is most revealing right after an ack, so it waits a little for one.
            let wait_us = if client.settle(records) { 0 } else { RETRY_US };
            if self.now_us >= socket.closes_us + wait_us {
                client.close();
            } else {
                if !self.is_healing && rng.one_in(8) {
                    client.publish(records);
                }
                client.synchronize();
            }
        }

        let written = client.writer.unwritten();
        let bytes = if rng.one_in(4) { rng.below(written.len() as u64 + 1) as usize } else { written.len() };
        socket.arrived.extend_from_slice(&written[..bytes]);
        client.writer.advance(bytes);
    }

    /// Answers the login, the declare of the exclusive queue and the lookups of the shared one.
    fn serve_requests(&mut self, socket: &mut Socket) {
        while let Some(request) = socket.broker.poll_request() {
            let Request::Topology(number, request) = request else {
                let rng = Rng::stream(self.amqp.rng.next_u64(), 0);
                socket.broker.handle_login(Ok(Guest { inputs: socket.inputs.clone(), rng }));
                continue;
            };

            let reply = match request {
                TopologyRequest::Queue(_) => {
                    let queue = NewQueue { settings: queue_settings(), ..NewQueue::default() };
                    Ok(TopologyReply::CreateExclusive(ExclusiveQueue { name: socket.client.name.clone(), queue }))
                }
                TopologyRequest::FindQueue(name) => {
                    Ok(TopologyReply::Queue(FoundQueue { topic: socket.topic, name, ..FoundQueue::default() }))
                }
                other => Err(Exception::internal_error(format!("no method of the client needs {other:?}"))),
            };
            socket.broker.handle_topology(number, reply);
        }
    }

    /// Passes the node's outputs through the pipelines to their channels.
    fn feed_channels(&mut self, socket: &mut Socket) {
        let mut events = Vec::new();
        for (number, stream) in socket.broker.upstreams() {
            for (shard, output) in self.amqp.outputs.get_mut(&stream.id).map(std::mem::take).unwrap_or_default() {
                stream.pipeline.handle(shard, output);
            }
            stream.flush();
            events.extend(std::iter::from_fn(|| stream.pipeline.poll_event()).map(|event| (number, event)));
        }

        for (number, event) in events {
            if let PipelineEvent::Replies(replies) = &event {
                socket.note_replies(replies);
            } else if let PipelineEvent::Deliveries { messages, .. } = &event {
                for delivery in messages {
                    self.note_amqp_delivery(delivery);
                }
            }
            socket.broker.wake(number).expect("it has a pipeline").handle_event(event);
        }
    }

    fn send_inputs(&mut self, socket: &Socket) {
        for (connection, input) in socket.inputs.take() {
            if matches!(input, FromConnection::Stream(_, StreamInput::Close)) {
                self.amqp.outputs.remove(&connection);
                self.close_streams(socket.node, connection);
            } else {
                self.amqp.outputs.entry(connection).or_default();
                self.pass_input(socket.node, connection, input);
            }
        }
    }
}

fn shared_group(state: &State) -> Option<&Group> {
    state.groups.get(state.topic_by_name(QUEUE)?.1.groups.get(QUEUE_GROUP)?)
}

fn queue_settings() -> Settings {
    let mut settings = settings([(Setting::SessionMs, SESSION_MS)]);
    settings.insert(Setting::Preset.key().to_owned(), "amqp".into());
    settings
}

const QUEUE: &str = "amqp";
const CLIENT_PREFIX: &str = "client-";
/// Longer than a failover, and shorter than the longest connections, which therefore need heartbeats.
const SESSION_MS: u64 = 4_000;
const STEP_MAX_US: u64 = 10_000;
const RETRY_US: u64 = 100_000;
