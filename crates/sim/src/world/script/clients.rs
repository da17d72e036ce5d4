//! The clients of a script: the simulator's producers and consumers, and the script's own requests.
//!
//! Only the former are in the history, so a script must not publish to a topic that has such a consumer.

use std::collections::BTreeMap;

use mortarmq_node::{AdminOperation, Call, CallReply, Delivery, Failure, Query, QueryReply, Reply, Request, Response};
use mortarmq_shard::Times;
use mortarmq_types::{ConnectionId, TopicIncarnation};
use mortarmq_util::Rng;

use super::Script;
use crate::clients::consumer::Consumer;
use crate::clients::producer::{Identity, Producer};
use crate::clients::value::value_of;
use crate::world::{Caller, Client, Event, Input, ToClient};

/// A producer of small messages, most of them with keys. It has at most one in flight.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The interval between its attempts to publish.
    pub every_us: u64,
    /// The node that it connects to first.
    pub node: usize,
    /// Whether it never tries another node.
    pub is_pinned: bool,
    /// Whether it has no producer id, and so never retries.
    pub is_plain: bool,
}

impl Load {
    /// A producer with an id that starts on `node`.
    #[must_use]
    pub const fn at(node: usize, every_us: u64) -> Self {
        Self { every_us, node, is_pinned: false, is_plain: false }
    }
}

/// The behavior of the consumers.
#[derive(Clone, Copy, Debug, Default)]
pub enum Activity {
    /// They settle their deliveries as the settings say.
    #[default]
    Working,
    /// They keep their sessions alive, but settle nothing.
    Holding,
    /// They send neither settles nor heartbeats.
    Asleep,
}

/// Everything that has arrived on a connection of the script.
#[derive(Debug, Default)]
pub struct Inbox {
    /// The responses that [`Script::replies`] has not taken.
    pub replies: Vec<Reply>,
    pub deliveries: Vec<Delivery>,
    /// The results of pulls.
    pub pulls: Vec<Result<u16, Failure>>,
    /// Whether the connection has ended.
    pub is_closed: bool,
}

#[derive(Default)]
pub(super) struct Clients {
    /// The load of each producer.
    loads: Vec<Load>,
    /// The producers below this number publish nothing new.
    stopped: usize,
    activity: Activity,
    inboxes: BTreeMap<ConnectionId, Inbox>,
    replies: BTreeMap<u64, CallReply>,
    responses: BTreeMap<u64, QueryReply>,
    last_query: u64,
}

impl Script {
    /// Creates a topic.
    pub fn declare(&mut self, name: &str, partitions: u16) -> TopicIncarnation {
        self.declare_with(name, partitions, "")
    }

    /// Creates a topic with settings in JSON.
    pub fn declare_with(&mut self, name: &str, partitions: u16, options: &str) -> TopicIncarnation {
        let leader = self.wait_for_leader();
        let connection = self.connect(leader);
        self.send(connection, Request::Declare { name: name.to_owned(), partitions, options: options.to_owned() });
        let result = self.replies(connection, 1).remove(0).result;
        self.disconnect(connection);

        let Ok(Response::Declared { topic, .. }) = result else { panic!("cannot declare {name}: {result:?}") };
        self.add_topic(topic, name, partitions, options);
        topic
    }

    /// Makes a topic of this shard available to producers and consumers.
    pub(in crate::world) fn add_topic(&mut self, topic: TopicIncarnation, name: &str, partitions: u16, options: &str) {
        self.world.topics.add(topic, name, partitions, options);
        self.world.topic_is_new(topic);
    }

    /// Adds a producer with an id. Successive producers start on successive nodes.
    pub fn add_producer(&mut self, topic: TopicIncarnation, every_us: u64) {
        self.add_load(topic, Load::at(self.world.producers.len() % self.nodes().len(), every_us));
    }

    /// Adds a producer.
    pub fn add_load(&mut self, topic: TopicIncarnation, load: Load) {
        let number = self.world.producers.len();
        let mut producer = Producer::new(number, self.number_of(topic), Rng::new(self.world.net.next_u64()));
        producer.identity = if load.is_plain { Identity::Plain } else { Identity::Numbered };
        self.world.producers.push(producer);
        self.clients.loads.push(load);

        self.world.cluster.targets.insert(Client::Producer(number), load.node);
        self.world.connect_producer(number);
        self.produce(number);
    }

    /// Lets the present producers finish their publishes, and begin no others.
    pub fn stop_producers(&mut self) {
        self.clients.stopped = self.clients.loads.len();
    }

    /// Adds a push consumer with a credit of 8 to the group `workers`.
    pub fn add_consumer(&mut self, topic: TopicIncarnation) {
        let number = self.world.consumers.len();
        let consumer = Consumer::new(number, self.number_of(topic), Some(0), Rng::new(self.world.net.next_u64()));
        self.world.consumers.push(consumer);
        self.world.connect_consumer(number);
    }

    /// Changes the behavior of all consumers.
    pub fn set_consumers(&mut self, activity: Activity) {
        self.clients.activity = activity;
    }

    /// The number of publishes that were confirmed to the producers.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.reached("publish confirmed")
    }

    /// The number of deliveries that the consumers have received.
    #[must_use]
    pub fn deliveries(&self) -> u64 {
        self.reached("delivery received")
    }

    /// Opens a connection to a running node.
    pub fn connect(&mut self, node: usize) -> ConnectionId {
        self.world.cluster.targets.insert(Client::Script, node);
        let connection = self.world.open_link(Client::Script).expect("the node accepts clients");
        self.clients.inboxes.insert(connection, Inbox::default());
        connection
    }

    /// Sends a request.
    pub fn send(&mut self, connection: ConnectionId, request: Request) {
        self.world.send(connection, vec![request]);
    }

    /// Breaks a connection.
    pub fn disconnect(&mut self, connection: ConnectionId) {
        self.world.break_link(connection);
    }

    /// Everything that has arrived on a connection.
    #[must_use]
    pub fn inbox(&self, connection: ConnectionId) -> &Inbox {
        &self.clients.inboxes[&connection]
    }

    /// Waits up to ten seconds for `count` responses, and takes all that have arrived.
    #[track_caller]
    pub fn replies(&mut self, connection: ConnectionId, count: usize) -> Vec<Reply> {
        self.expect_within(10_000, |script| script.inbox(connection).replies.len() >= count);
        std::mem::take(&mut self.inbox_mut(connection).replies)
    }

    /// Gives a node a call at once, and returns its id.
    pub fn call(&mut self, node: usize, call: Call) -> u64 {
        let id = self.world.call_at(node, Caller::Nobody, call);
        self.turn(node);
        id
    }

    /// Gives up a call.
    pub fn abandon(&mut self, id: u64) {
        self.world.abandon_call(id);
    }

    /// Waits for the reply to a call.
    #[track_caller]
    pub fn reply(&mut self, id: u64, within_ms: u64) -> CallReply {
        self.run_until(within_ms, |script| script.clients.replies.contains_key(&id));
        self.clients.replies.remove(&id).expect("the call gets a reply in time")
    }

    /// Gives a node a query at once, and returns its id. The node does not route it to the leader.
    pub fn query(&mut self, node: usize, question: Query) -> u64 {
        self.ask(node, |query| Input::Query { query, question })
    }

    /// As [`Self::query`], for an admin operation.
    pub fn admin(&mut self, node: usize, operation: AdminOperation) -> u64 {
        self.ask(node, |query| Input::Act { query, act: operation })
    }

    /// Waits for the response to a query or an admin operation.
    #[track_caller]
    pub fn response(&mut self, id: u64, within_ms: u64) -> QueryReply {
        self.run_until(within_ms, |script| script.clients.responses.contains_key(&id));
        self.clients.responses.remove(&id).expect("the query gets a response in time")
    }

    pub(in crate::world) fn has_load(&self) -> bool {
        self.clients.stopped < self.clients.loads.len()
    }

    /// Handles an event that concerns the script, and passes any other to the world.
    pub(super) fn handle_event(&mut self, event: Event) {
        match event {
            _ if !self.world.is_scripted => self.world.happen(event),
            Event::Act { client: Client::Producer(number), token: PRODUCE } => self.produce(number),
            Event::Act { client: Client::Consumer(number), token } if self.is_held(number, token) => {
                self.postpone(event)
            }
            Event::Connect { client: client @ Client::Producer(number) } if self.clients.loads[number].is_pinned => {
                self.world.cluster.targets.insert(client, self.clients.loads[number].node);
                self.world.happen(event);
            }
            Event::Receive { connection, message } if self.clients.inboxes.contains_key(&connection) => {
                self.receive(connection, message);
            }
            Event::Lost { connection } => self.lose(connection),
            Event::Replied(replied) => _ = self.clients.replies.insert(replied.id, replied.reply),
            Event::Answer { query, reply } => _ = self.clients.responses.insert(query, *reply),
            event => self.world.happen(event),
        }
    }

    fn produce(&mut self, number: usize) {
        if number < self.clients.stopped {
            return;
        }

        if self.world.producers[number].is_done() {
            // A message's number determines its size.
            while value_of(self.world.last_message + 1).len() > VALUE_BYTES_MAX {
                self.world.last_message += 1;
            }
            let key = self.world.net.below(6);
            self.world.publish(number, 1, key, Times::default(), false);
        }

        let at_us = self.now_us() + self.clients.loads[number].every_us;
        self.world.at(at_us, Event::Act { client: Client::Producer(number), token: PRODUCE });
    }

    fn is_held(&self, consumer: usize, token: u64) -> bool {
        match self.clients.activity {
            Activity::Working => false,
            Activity::Holding => self.world.consumers[consumer].is_settle(token),
            Activity::Asleep => true,
        }
    }

    fn receive(&mut self, connection: ConnectionId, message: ToClient) {
        let inbox = self.inbox_mut(connection);
        match message {
            ToClient::Replies(replies) => inbox.replies.extend(replies),
            ToClient::Delivery { delivery, .. } => inbox.deliveries.push(*delivery),
            ToClient::PullEnded { result } => inbox.pulls.push(result),
            ToClient::Notice(_) => {}
        }
    }

    fn lose(&mut self, connection: ConnectionId) {
        match self.world.links.get(&connection).map(|link| link.client) {
            Some(Client::Script) => self.inbox_mut(connection).is_closed = true,
            Some(client) => self.world.at(self.now_us() + RECONNECT_US, Event::Connect { client }),
            None => {}
        }
        self.world.happen(Event::Lost { connection });
    }

    fn ask(&mut self, node: usize, input: impl FnOnce(u64) -> Input) -> u64 {
        self.clients.last_query += 1;
        self.world.give(node, input(self.clients.last_query));
        self.turn(node);
        self.clients.last_query
    }

    fn inbox_mut(&mut self, connection: ConnectionId) -> &mut Inbox {
        self.clients.inboxes.get_mut(&connection).expect("the script opened the connection")
    }

    fn number_of(&self, topic: TopicIncarnation) -> usize {
        self.world.topics.incarnation(topic).expect("the script declared the topic").topic
    }
}

/// The token of a producer's next attempt to publish.
const PRODUCE: u64 = u64::MAX;
/// Scripts set byte limits that a single large message would exceed.
const VALUE_BYTES_MAX: usize = 16;
/// Clients reconnect within this time, so that a script measures the cluster and not their backoff.
const RECONNECT_US: u64 = 10_000;
