//! A cluster with several shards: one [`Script`] per shard, all on the same machines, and the [`Host`] of each machine.
//!
//! Each shard keeps its own clocks, clients, history and checks. Its clients reach it through the hosts, and the hosts use its
//! links, with all their faults. `machines` starts and stops hosts and replicas, `moves` moves topics, and `checks`
//! compares the shards with each other.

mod checks;
mod machines;
mod moves;

use std::collections::BTreeMap;

use mortarmq_node::{
    AdminOperation, Call, CallReply, CallResponse, CatalogChange, Failure, FromConnection, Host, HostOutput, NewShards,
    PeerFrame, Settings as TopicSettings, StreamInput, TICK_MS, ToConnection, UnfinishedCall,
};
use mortarmq_shard::{Overview, Placement};
use mortarmq_types::{ConnectionId, MonotonicTime, ShardId, TopicIncarnation};

use self::checks::Seen;
use self::machines::Machine;
pub use self::moves::MoveStage;
use super::faults::readmit::node_id;
use super::script::Script;
use super::{Event, World};
use crate::plan::{Plan, Settings};

/// A simulated cluster that a test drives. Shards and nodes are numbered from 0.
pub struct Fleet {
    settings: Settings,
    shards: Vec<Script>,
    machines: Vec<Machine>,
    /// The replies that the test has not taken.
    replies: BTreeMap<u64, CallReply>,
    last_call: u64,
    seen: Seen,
}

/// An input that a shard's world has for a host.
pub(super) enum HostInput {
    Frame(PeerFrame),
    Connection(ConnectionId, FromConnection),
    Disconnected(ConnectionId),
    Call(u64, Box<UnfinishedCall>),
    CallAbandoned(u64),
}

impl World {
    pub(crate) const fn is_in_fleet(&self) -> bool {
        self.host_inputs.is_some()
    }

    /// Whether its clients may use several shards at once, whose positions and delivery ids are unrelated.
    pub(crate) const fn is_spread(&self) -> bool {
        self.is_in_fleet() && !self.is_scripted
    }

    pub(super) fn give_host(&mut self, node: usize, input: HostInput) {
        match &mut self.host_inputs {
            Some(inputs) => inputs.push((node, input)),
            None => self.fail("a cluster with one shard and no other nodes has used a host".to_owned()),
        }
    }
}

impl Fleet {
    /// Starts shard 0 on the `nodes` of the settings, and adds the `spare_nodes` without a replica.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self::around(Script::new(settings))
    }

    /// As [`Self::new`], but shard 0 has the clients and the steps of a plan. Their topics may then move to any shard.
    #[must_use]
    pub fn with_workload(plan: &Plan) -> Self {
        let mut world = World::new(plan, None);
        world.queue.retain(|due| !matches!(due.event, Event::Resize | Event::EndOfWork));

        let mut first = Script::of(world);
        let has_topics = |world: &World| (0..world.topics.len()).all(|topic| world.topics.get(topic).current.is_some());
        first.expect_within(20_000, |script| {
            has_topics(&script.world) && script.apply_version(0) == Some(plan.settings.apply_version)
        });
        Self::around(first)
    }

    fn around(mut first: Script) -> Self {
        first.world.host_inputs = Some(Vec::new());

        let mut fleet = Self {
            settings: first.world.settings.clone(),
            machines: first.nodes().map(|_| Machine::new()).collect(),
            shards: vec![first],
            replies: BTreeMap::new(),
            last_call: OWN_CALLS,
            seen: Seen::default(),
        };

        for node in fleet.nodes() {
            fleet.start(node);
        }
        fleet.admit_spare_nodes();
        fleet
    }

    /// The numbers of all nodes.
    #[must_use]
    pub fn nodes(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    /// All shards that any node has heard of.
    #[must_use]
    pub fn shards(&self) -> &[Script] {
        &self.shards
    }

    /// A shard, to add clients to it or to strike one of its replicas. Only the fleet may let time pass.
    pub fn shard(&mut self, shard: usize) -> &mut Script {
        &mut self.shards[shard]
    }

    /// The host of a running node.
    #[must_use]
    #[track_caller]
    pub fn host(&self, node: usize) -> &Host {
        self.machines[node].host.as_ref().expect("the node is running")
    }

    /// The latest placement table that shard 0 has committed.
    #[must_use]
    pub fn table(&self) -> &Placement {
        &self.seen.overviews[0].placement
    }

    /// Lets time pass.
    pub fn run_for(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Runs until the condition holds, for at most `ms`. Returns whether it holds.
    pub fn run_until(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..ms {
            if holds(self) {
                return true;
            }
            self.step();
        }
        holds(self)
    }

    /// Runs until the condition holds.
    ///
    /// # Panics
    /// If that takes longer than `ms`.
    #[track_caller]
    pub fn expect_within(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) {
        assert!(self.run_until(ms, holds), "the condition does not hold within {ms} ms");
    }

    /// Gives the host of a node a call, and returns its id. A node that is down or goes down never replies.
    pub fn call(&mut self, node: usize, call: Call) -> u64 {
        self.last_call += 1;
        let now = self.now(node);

        if let Some(host) = &mut self.machines[node].host {
            host.handle_call(now, self.last_call, UnfinishedCall::new(now, call));
            self.machines[node].open_calls += 1;
        }
        self.last_call
    }

    /// Takes the reply to a call, if it has arrived.
    pub fn take_reply(&mut self, id: u64) -> Option<CallReply> {
        self.replies.remove(&id)
    }

    /// Makes a call, and waits for its result.
    ///
    /// # Errors
    /// The call's own.
    #[track_caller]
    pub fn ask(&mut self, node: usize, call: Call) -> Result<CallResponse, Failure> {
        let id = self.call(node, call);
        self.expect_within(self.settings.timeout_ms + 2 * TICK_MS, |fleet| fleet.replies.contains_key(&id));
        self.take_reply(id).expect("it has arrived").result
    }

    /// Records a shard on these nodes, and returns its number. It opens later.
    #[track_caller]
    pub fn begin_shard(&mut self, nodes: &[usize]) -> usize {
        let request = NewShards { count: 1, nodes: nodes.iter().copied().map(node_id).collect() };
        let leader = self.shards[0].leader().expect("shard 0 has a leader");
        let shard = self.shards.len();

        self.shards[0].admin(leader, AdminOperation::AddShards(request));
        self.expect_within(1000, |fleet| fleet.shards.len() > shard);
        shard
    }

    /// Adds a shard on these nodes, and waits until every node can use it.
    #[track_caller]
    pub fn add_shard(&mut self, nodes: &[usize]) -> usize {
        let shard = self.begin_shard(nodes);
        let is_usable = self.run_until(10_000, |fleet| fleet.is_open(shard) && fleet.are_hosts_current());
        assert!(is_usable, "P12: {:?}", self.unfinished_placement());
        shard
    }

    /// Whether a shard takes topics.
    #[must_use]
    pub fn is_open(&self, shard: usize) -> bool {
        self.table().shards().get(&shard_id(shard)).is_some_and(|row| row.is_open)
    }

    /// The call that creates a topic with two partitions.
    #[must_use]
    pub fn creation(name: &str) -> Call {
        Call::Admin(AdminOperation::Catalog(CatalogChange::CreateTopic {
            name: name.to_owned(),
            settings: TopicSettings::from_iter([
                ("partitions".to_owned(), PARTITIONS.into()),
                ("preset".to_owned(), "standard".into()),
            ]),
            queue: TopicSettings::new(),
            omits_queue: true,
            owner: None,
            schema: None,
            link: None,
            profile: None,
            is_routed: false,
        }))
    }

    /// Creates a topic through a node, and returns it with its shard, whose clients can then use it.
    #[track_caller]
    pub fn declare(&mut self, node: usize, name: &str) -> (usize, TopicIncarnation) {
        let result = self.ask(node, Self::creation(name));
        assert!(result.is_ok(), "cannot create {name}: {result:?}");

        let listed = |(shard, overview): (usize, &Overview)| Some((shard, overview.catalog.topic(name)?.id));
        let (shard, topic) = self.seen.overviews.iter().enumerate().find_map(listed).expect("a shard has created it");
        self.shards[shard].add_topic(topic, name, PARTITIONS, "");
        (shard, topic)
    }

    /// Heals all faults, lets the clients finish, and checks every shard, its history and the hosts.
    ///
    /// # Panics
    /// If a shard confirms no publish for ten seconds, the clients take over a minute, or a check fails.
    pub fn end(&mut self) {
        for node in self.nodes() {
            self.start(node);
        }
        let awake_ms = self.shards.iter_mut().map(Script::recover_all).max();
        self.run_for(awake_ms.unwrap_or(0));

        let before: Vec<u64> = self.shards.iter().map(Script::confirmed).collect();
        let serves = |(shard, before): (&Script, &u64)| !shard.has_load() || shard.confirmed() > *before;
        let are_serving = self.run_until(10_000, |fleet| fleet.shards.iter().zip(&before).all(serves));
        assert!(are_serving, "P12: a shard confirms no publish after all faults healed");

        let is_settled = self.run_until(30_000, |fleet| fleet.unfinished_placement().is_none());
        assert!(is_settled, "P12: {:?} after all faults healed", self.unfinished_placement());

        self.bring_topics_home();
        let listed: Vec<usize> = self.listed_shards().collect();
        for &shard in &listed {
            self.shards[shard].stop_producers();
            self.shards[shard].world.happen(Event::EndOfWork);
        }
        self.run_until(60_000, |fleet| listed.iter().all(|shard| fleet.shards[*shard].world.is_over));

        for shard in listed {
            let script = &mut self.shards[shard];
            assert!(script.world.is_over, "P4: shard {shard} has unfinished work: {}", script.world.open_before);
            script.check_equal();
            script.check_history();
        }
    }

    fn now(&self, node: usize) -> MonotonicTime {
        let world = &self.shards[0].world;
        world.nodes[node].clock.now(world.now_us).monotonic
    }

    /// Runs every shard for a millisecond, and then every host.
    fn step(&mut self) {
        for shard in 0..self.shards.len() {
            self.shards[shard].run_for(1);

            let inputs = self.shards[shard].world.host_inputs.replace(Vec::new());
            for (node, input) in inputs.into_iter().flatten() {
                self.take(node, shard_id(shard), input);
            }
        }

        self.check_shards();
        self.sample_topics();
        for node in self.nodes() {
            self.tick(node);
            self.dispatch(node);
        }
    }

    fn take(&mut self, node: usize, shard: ShardId, input: HostInput) {
        let now = self.now(node);
        let Some(host) = &mut self.machines[node].host else { return };

        match input {
            HostInput::Frame(frame) => host.handle_peer_frame(now, shard, &frame),
            HostInput::Connection(connection, input) => host.handle_connection(now, connection, input),
            HostInput::Call(id, call) => host.handle_call(now, id, *call),
            HostInput::CallAbandoned(id) => host.handle_call_abandoned(now, id),
            HostInput::Disconnected(connection) => host.handle_disconnected(now, connection),
        }
    }

    fn dispatch(&mut self, node: usize) {
        let now = self.now(node);
        while let Some(output) = self.machines[node].host.as_mut().and_then(|host| host.poll_output(now)) {
            match output {
                HostOutput::Send(to, shard, frame) => {
                    self.shards[shard.get() as usize].world.send_frame(node, to, &frame)
                }
                HostOutput::Call(id @ ..OWN_CALLS, reply) => {
                    if let Some(release) = self.shards[0].world.reply_from_host(now, id, reply) {
                        self.machines[node].host.as_mut().expect("it has replied").handle_detached_call(now, release);
                    }
                }
                HostOutput::Call(id, reply) => {
                    assert!(self.replies.insert(id, reply).is_none(), "a second reply");
                    self.machines[node].open_calls -= 1;
                }
                HostOutput::Connection(connection, shard, output) => self.send_to(node, connection, shard, output),
            }
        }
    }

    /// Passes an output to the world that has the connection. Deliveries that it refuses go back.
    fn send_to(&mut self, node: usize, connection: ConnectionId, shard: ShardId, output: ToConnection) {
        // AMQP channels have random ids, and belong to shard 0.
        let home = (connection.get() / CONNECTIONS_PER_SHARD) as usize;
        let home = if home < self.shards.len() { home } else { 0 };
        let world = &mut self.shards[home].world;

        if let Some(ToConnection::Deliveries { subscription, messages, .. }) = world.transfer(connection, shard, output)
        {
            let refused = FromConnection::Stream(shard, StreamInput::refused(subscription, &messages));
            self.take(node, shard, HostInput::Connection(connection, refused));
        }
    }
}

fn shard_id(shard: usize) -> ShardId {
    ShardId::new(shard.try_into().expect("there are few shards"))
}

/// The calls of shard 0's clients have lower ids.
const OWN_CALLS: u64 = 1 << 32;

const PARTITIONS: u16 = 2;

/// The clients of each shard number their connections in a range of their own.
const CONNECTIONS_PER_SHARD: u64 = 1 << 32;
