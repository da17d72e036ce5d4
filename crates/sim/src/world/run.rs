//! Lifecycle of a run: build the world from a plan, process events, let the clients finish and check the final state.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use mortarmq_shard::Times;
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{CommitIndex, ConnectionId, Partition, Position, ShardId};
use mortarmq_util::Rng;

use super::backup::{BACKUP_QUERIES, Backups};
use super::calls::Calls;
use super::cluster::{Cluster, PATIENCE_US};
use super::event::{Client, Event, ToClient};
use super::faults::readmit::READMISSION;
use super::net::Net;
use super::promises::Promises;
use super::resize::{RESIZE, Resizer};
use super::{Machine, MachineClock, Samples, World};
use crate::clients::amqp::Amqp;
use crate::clients::consumer::Consumer;
use crate::clients::jobs::Jobs;
use crate::clients::mover::Mover;
use crate::clients::operator::Operator;
use crate::clients::producer::Producer;
use crate::clients::results::Results;
use crate::clients::router::Router;
use crate::history::Histories;
use crate::plan::{Anchor, Fault, FaultKind, Plan, Settings, Way};
use crate::tally::Tally;
use crate::topics::Topics;
use crate::trace::{Lines, Trace};

/// The results of a finished run.
pub(crate) struct RunEnd {
    pub(crate) histories: Histories,
    pub(crate) failure: Option<String>,
    pub(crate) trace: Trace,
    pub(crate) tally: Tally,
    pub(crate) simulated_us: u64,
    /// Faults that never triggered.
    pub(crate) unreached: Vec<crate::plan::Fault>,
}

impl World {
    /// Builds the initial world for a plan.
    pub(crate) fn new(plan: &Plan, lines: Option<Lines>) -> Self {
        let settings = plan.settings.clone();
        let seed = settings.seed;
        let topics = Topics::new(&settings, &mut Rng::stream(seed, 1));
        let mut rng = Rng::stream(seed, 2);
        let nodes = (0..machines(&settings)).map(|node| machine(node, plan, &mut rng)).collect();
        let consumers = consumers(&topics, &settings);
        let producers = producers(&topics, &settings);
        let mut world = Self {
            shard: ShardId::ZERO,
            host_inputs: None,
            now_us: 0,
            queue: BinaryHeap::new(),
            last_serial: 0,
            nodes,
            peers: Net::new(Rng::stream(seed, 6)),
            cluster: Cluster::default(),
            links: BTreeMap::new(),
            last_connection: 0,
            calls: Calls::new(Rng::stream(seed, 7)),
            producers,
            consumers,
            jobs: Jobs::new(plan, topics.len()),
            results: Results::default(),
            amqp: Amqp::new(Rng::stream(seed, 205)),
            operator: Operator::default(),
            mover: Mover::new(Rng::stream(seed, 81)),
            router: Router::new(Rng::stream(seed, 200)),
            resizer: Resizer::new(Rng::stream(seed, 91)),
            backups: Backups::new(Rng::stream(seed, 92)),
            topics,
            histories: Histories::default(),
            samples: Samples::default(),
            trace: Trace::new(lines),
            tally: Tally::default(),
            last_message: 0,
            letters: BTreeMap::new(),
            lost_values: BTreeMap::new(),
            delivered_from: BTreeMap::new(),
            keeps_former: plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Rot { way: Way::Old, .. })),
            topic_since: BTreeMap::new(),
            originals: super::expected::placement::Originals::default(),
            retries: super::expected::windows::Retries::default(),
            occurrences: crate::clients::schedules::Occurrences::default(),
            deliveries: crate::clients::inspector::Deliveries::default(),
            before_late_group: BTreeMap::new(),
            limit_watch: super::expected::limits::LimitWatch::default(),
            has_limits: super::expected::retention::has_limits(plan),
            missed_ms_of_ended: 0,
            ruined_dir: None,
            not_before: BTreeMap::new(),
            link_origins: BTreeMap::new(),
            is_healing: false,
            drained_looks: 0,
            open_before: String::new(),
            failure: None,
            is_over: false,
            is_scripted: false,
            interceptors: Vec::new(),
            net: Rng::stream(seed, 3),
            disk_rng: Rng::stream(seed, 4),
            loss: Rng::stream(seed, 5),
            settings,
        };
        world.plan_all(plan);
        world
    }

    fn plan_all(&mut self, plan: &Plan) {
        for node in 0..self.nodes.len() {
            self.at(0, Event::Start { node });
        }
        for number in 0..self.producers.len() {
            self.at(1000, Event::Connect { client: Client::Producer(number) });
        }
        for number in 0..self.consumers.len() {
            // Dead letters are left to the operator until the end.
            if self.consumers[number].group.is_some() {
                self.at(3000 + 500 * number as u64, Event::Connect { client: Client::Consumer(number) });
            }
        }
        if self.settings.move_tasks > 0 {
            self.at(5000, Event::Mover);
        }
        if self.settings.routing > 0 {
            self.at(5000, Event::Router);
        }
        if self.settings.spare_nodes > 0 {
            self.at(50_000, Event::Resize);
        }
        if self.settings.backup_ms > 0 {
            self.at(100_000, Event::Backup);
        }
        for client in 0..self.settings.amqp_clients {
            self.at(5000, Event::Amqp { client });
        }
        for step in &plan.steps {
            self.at(step.at_us, Event::Action(step.what));
        }
        for fault in &plan.faults {
            if let Anchor::At(at_us) = fault.anchor {
                let node = place_of(fault.node, self.nodes.len());
                self.at(at_us, Event::Fault { node, kind: fault.kind });
            }
        }
        if self.has_peers() {
            self.at(PATIENCE_US, Event::Patience);
        }
        self.at(self.settings.work_ms * 1000, Event::EndOfWork);
    }

    /// Processes events until the run ends.
    pub(crate) fn run(mut self) -> RunEnd {
        while !self.is_over {
            let Some(event) = self.next_event() else { break };
            self.happen(event);
        }
        if self.failure.is_none() {
            (0..self.nodes.len()).for_each(|node| self.check_all(node));
        }
        (0..self.nodes.len()).for_each(|node| self.tally_calls(node));
        self.record_silent_members();
        let unreached = self.nodes.iter().flat_map(|machine| machine.faults.clone()).collect();
        let Self { mut histories, failure, trace, tally, now_us, topics, .. } = self;
        histories.close(&topics, now_us);
        RunEnd { histories, failure, trace, tally, simulated_us: now_us, unreached }
    }

    pub(super) fn happen(&mut self, event: Event) {
        match event {
            Event::Action(action) => self.perform_action(action),
            Event::Fault { node, kind } => {
                let leader = self.leader();
                // If there is no leader now, target the last one.
                let struck = node.or(leader).or_else(|| self.last_leader()).unwrap_or(0);
                self.strike(self.next_in_use(struck), kind);
                self.note_losses(leader);
            }
            Event::Heal { node, what } => self.heal(node, what),
            Event::OldCopy { node, age_ms, down_ms } => self.old_copy(node, age_ms, down_ms),
            Event::Start { node } => self.start(node),
            Event::Turn { node, life } if self.lives(node, life) => self.turn(node),
            Event::Input { node, life, input } if self.lives(node, life) => self.give(node, input),
            Event::Journal { node, life } if self.lives(node, life) => self.journal(node, 0),
            Event::JournalDone { node, life, written } if self.lives(node, life) => self.journal_done(node, written),
            Event::Segments { node, life } if self.lives(node, life) => self.segments(node),
            Event::SegmentsDone { node, life } if self.lives(node, life) => self.segments_done(node),
            Event::Read { node, life, ticket } if self.lives(node, life) => self.read(node, ticket),
            Event::Look { node, life } if self.lives(node, life) => self.look(node),
            Event::HalfClosed { node, life, connection } if self.lives(node, life) => self.half_closed(connection),
            Event::StopConnections { node, life } if self.lives(node, life) => self.stop_loop(node),
            Event::Scrub { node, life } if self.lives(node, life) => self.scrub(node),
            Event::Turn { .. }
            | Event::Input { .. }
            | Event::Journal { .. }
            | Event::JournalDone { .. }
            | Event::Segments { .. }
            | Event::SegmentsDone { .. }
            | Event::Read { .. }
            | Event::Look { .. }
            | Event::HalfClosed { .. }
            | Event::StopConnections { .. }
            | Event::Scrub { .. } => {}
            Event::Peer { to, bytes } => self.peer_arrives(to, bytes),
            Event::Cut { cut, is_cut } => {
                self.peers.set_cut(cut, is_cut && !self.is_healing);
                self.forget_loss();
            }
            Event::Patience => self.lose_patience(),
            Event::Connect { client } => self.connect(client),
            Event::Arrive { connection } => self.arrive(connection),
            Event::Pump { connection } => self.pump(connection),
            Event::Receive { connection, message } => self.receive(connection, message),
            Event::Lost { connection } => self.lost(connection),
            Event::Act { client, token } => self.act(client, token),
            Event::Answer { query: READMISSION, .. } => {}
            Event::Answer { query: RESIZE, reply } => self.resize_answered(&reply),
            Event::Answer { query, reply } if BACKUP_QUERIES.contains(&query) => self.backup_answered(query, *reply),
            Event::Answer { query, reply } => self.answered(query, *reply),
            Event::Replied(replied) => self.replied(*replied),
            Event::ChangeJob { change } => self.change_job(change),
            Event::Abandon { id } => self.abandon_call(id),
            Event::LookResumed { connection, era, member, owed } => {
                self.look_resumed(connection, era, member, &owed);
            }
            Event::Mover => self.mover_acts(),
            Event::Router => self.router_acts(),
            Event::Resize => self.resize(),
            Event::Amqp { client } => self.amqp_acts(client),
            Event::Backup => self.back_up(),
            Event::EndOfWork => self.end_work(),
            Event::Drained => self.look_drained(),
        }
    }

    fn lives(&self, node: usize, life: u64) -> bool {
        self.nodes[node].life == life && self.nodes[node].process.is_some()
    }

    fn connect(&mut self, client: Client) {
        match client {
            Client::Producer(number) => self.connect_producer(number),
            Client::Consumer(number) if self.consumers[number].calls.is_some() => self.poll(number),
            Client::Consumer(number) => self.connect_consumer(number),
            Client::Script => {}
        }
    }

    fn receive(&mut self, connection: ConnectionId, message: ToClient) {
        let Some(link) = self.links.get_mut(&connection).filter(|link| link.is_open && !link.is_half_open) else {
            return;
        };
        link.silent_looks = 0;
        match link.client {
            Client::Producer(number) => self.producer_receives(number, message),
            Client::Consumer(number) => self.consumer_receives(number, message),
            Client::Script => {}
        }
    }

    fn lost(&mut self, connection: ConnectionId) {
        let Some(client) = self.forget_link(connection) else { return };
        match client {
            Client::Producer(number) => self.producer_lost(number),
            Client::Consumer(number) => self.consumer_lost(number),
            Client::Script => {}
        }
        let at_us = self.now_us + self.net.delay(200, 20_000);
        self.at(at_us, Event::Connect { client });
    }

    fn act(&mut self, client: Client, token: u64) {
        match client {
            Client::Producer(number) => self.producer_acts(number, token),
            Client::Consumer(number) => self.consumer_acts(number, token),
            Client::Script => {}
        }
    }

    /// Starts the healing phase: faults stop, and all outstanding work must finish.
    fn end_work(&mut self) {
        self.is_healing = true;
        self.trace.note(self.now_us, "end of work", &[]);
        self.peers.heal();
        for machine in &mut self.nodes {
            machine.is_healed = true;
            machine.disk.set_capacity(None);
            machine.is_full = false;
            machine.slow_sync_us = None;
            machine.unreachable_until_us = 0;
        }
        let stalled: Vec<ConnectionId> =
            self.links.iter().filter(|(_, link)| link.stalled_until_us > self.now_us).map(|(id, _)| *id).collect();
        for connection in stalled {
            if let Some(link) = self.links.get_mut(&connection) {
                link.stalled_until_us = self.now_us;
            }
            self.at(self.now_us, Event::Pump { connection });
        }
        // Disarm faults that wait for a disk operation, or they would trigger during healing.
        for node in 0..self.nodes.len() {
            self.disarm(node);
        }
        for number in 0..self.consumers.len() {
            if self.consumers[number].group.is_none() {
                self.at(self.now_us + 1000, Event::Connect { client: Client::Consumer(number) });
            }
        }
        self.operator.is_done = true;
        self.mend_at_the_end();
        self.ruin_record();
        self.at(self.now_us + DRAIN_LOOK_US, Event::Drained);
    }

    /// Checks whether every request has a response and every message is settled. The run ends when this holds twice.
    fn look_drained(&mut self) {
        self.delete_scratch_groups();
        self.lift_limits();
        let mut open = self.what_is_open();
        // Consumers never stop polling by themselves.
        self.calls.are_paused = open.is_empty() && self.tally.operations >= self.settings.operations;
        if self.calls.are_paused {
            open = self.unfinished_calls();
        }
        if open == self.open_before {
            self.purge_unreadable();
        }
        if open.is_empty() && self.tally.operations < self.settings.operations {
            // Each message takes at least three operations: a publish, a delivery and a settle.
            let each = (self.settings.operations - self.tally.operations) / 3 / self.producers.len().max(1) as u64 + 1;
            (0..self.producers.len()).for_each(|number| self.publish(number, each, 0, Times::default(), false));
            self.drained_looks = 0;
        } else if open.is_empty() {
            self.drained_looks += 1;
            if self.drained_looks == 2 {
                self.scrape_end();
                self.finish_amqp();
                self.expect_retries_recognized(self.next_in_use(0));
                for node in 0..self.nodes.len() {
                    self.expect_readable_children(node);
                    self.compare_copies(node);
                    self.check_moves(node);
                    self.check_routes(node);
                }
                let Some(process) = &self.nodes[self.next_in_use(0)].process else { return };
                let lost = self.topics.end_missing(|id| process.node.shard().state().topics.contains_key(&id));
                if let Some(name) = lost {
                    self.fail(format!("topic {name} disappeared without being deleted"));
                }
                self.is_over = true;
                return;
            }
        } else {
            self.drained_looks = 0;
            if self.now_us > self.settings.work_ms * 1000 + DRAIN_LIMIT_US {
                return self.fail(format!(
                    "P4, P12: work is unfinished {} s after all faults healed: {open}",
                    DRAIN_LIMIT_US / 1_000_000
                ));
            }
        }
        self.open_before = open;
        self.at(self.now_us + DRAIN_LOOK_US, Event::Drained);
    }

    fn what_is_open(&mut self) -> String {
        let mut open = Vec::new();
        for producer in &self.producers {
            if !producer.is_done() {
                open.push(format!("producer {} has {} unconfirmed messages", producer.number, producer.open_count()));
            }
        }
        for consumer in &self.consumers {
            if !consumer.is_done() {
                open.push(consumer.what_is_open());
            }
        }
        if self.operator.waits() {
            open.push("an admin operation is pending".to_owned());
        }
        open.extend(self.open_moves());
        open.extend(self.router.open_routes());
        open.extend(self.open_schedule());
        open.extend(self.resizer.is_changing.then(|| self.describe_change()));
        open.extend(self.open_amqp());
        open.extend(self.look_equal());
        let Some(node) = self.main_node() else { return open.join("; ") };
        let state = node.shard().state();
        for consumer in &self.consumers {
            // A consumer that just learned of a new topic incarnation has yet to create its group there.
            let (plan, Some(group)) = (self.topics.get(consumer.topic), consumer.group) else { continue };
            let name = &plan.groups[group].name;
            let is_it = |topic| state.paths.values().any(|path| path.topic == topic && path.group == *name);
            if plan.current.is_some_and(|topic| !is_it(topic)) {
                open.push(format!("group {name} of {} has not been created", plan.name));
            }
        }
        for topic in state.topics.values() {
            let lags = state.links_from(topic).map(|link| link.lag(topic)).filter(|lag| *lag > 0);
            open.extend(lags.map(|lag| format!("a link of {} has {lag} messages to copy", topic.name)));
        }
        for path in state.paths.values() {
            let counters = state.counters(path);
            if counters.depth > 0 {
                let topic = state.topics.get(&path.topic).map_or("", |topic| topic.name.as_str());
                open.push(format!("a group of {topic} has {} unsettled messages", counters.depth));
            }
        }
        open.join("; ")
    }
}

/// Converts a plan's node number to an index. Returns `None` for the current leader.
fn place_of(node: u64, nodes: usize) -> Option<usize> {
    (node > 0 || nodes == 1).then(|| usize::try_from(node.saturating_sub(1)).unwrap_or(0).min(nodes - 1))
}

fn machines(settings: &Settings) -> u64 {
    (settings.nodes.max(1) + settings.spare_nodes.min(NODES_MAX)).min(NODES_MAX)
}

fn machine(number: u64, plan: &Plan, rng: &mut Rng) -> Machine {
    let settings = &plan.settings;
    let is_mine = |fault: &&Fault| {
        let nodes = machines(settings);
        let place = fault.node.clamp(1, nodes) - 1;
        matches!(fault.anchor, Anchor::Nth { .. }) && place == number
    };
    Machine {
        disk: MemoryDisk::new(),
        clock: MachineClock {
            boot: 1,
            boot_ms: rng.between(1, 100_000_000),
            booted_at_us: 0,
            // Clocks run slow at different rates and never fast, so a lease lasts at least its length in simulated time.
            slow_ppm: settings.slow_clock_ppm * [1, 0, 2, 0, 1, 2, 0][usize::try_from(number).expect("few")],
            wall_base_ms: 1_700_000_000_000,
            has_jumped: false,
        },
        process: None,
        life: 0,
        sites: BTreeMap::new(),
        faults: plan.faults.iter().filter(is_mine).copied().collect(),
        armed: None,
        slow_sync_us: None,
        slow_until_us: 0,
        down_since_us: None,
        down_us: 0,
        paused_until_us: 0,
        troubled_until_us: 0,
        told: Position::default(),
        told_commit: CommitIndex::ZERO,
        promises: Promises::default(),
        is_healed: false,
        fetches_in: None,
        is_full: false,
        is_wiped: false,
        is_spare: number >= settings.nodes.max(1),
        joins: false,
        listed_nodes: None,
        counts: true,
        damages: Vec::new(),
        rotten_dirs: BTreeSet::new(),
        former: None,
        backup: None,
        lost_through: None,
        disk_before_ruin: None,
        unreachable_until_us: 0,
        overrides: super::script::Overrides::default(),
    }
}

/// Creates the producers: first those with a connection, then those that use calls.
fn producers(topics: &Topics, settings: &Settings) -> Vec<Producer> {
    let producer = |number: u64| {
        let (index, rng) = (usize::try_from(number).expect("few"), Rng::stream(settings.seed, 500 + number));
        let mut producer = Producer::new(index, index % topics.parents(), rng);
        producer.calls = (number >= settings.producers).then(Default::default);
        if settings.probes > 0 && number == 1 {
            producer.requested = Partition::ZERO;
        }
        producer
    };
    (0..settings.producers + settings.call_producers).map(producer).collect()
}

/// Creates the members of every group, one dead-letter consumer per topic, and then the consumers that use calls.
fn consumers(topics: &Topics, settings: &Settings) -> Vec<Consumer> {
    let mut consumers = Vec::new();
    let mut add = |topic, group| {
        let number = consumers.len();
        consumers.push(Consumer::new(number, topic, group, Rng::stream(settings.seed, 1000 + number as u64)));
    };
    for (topic, group) in
        topics.all_groups().into_iter().filter(|(topic, group)| !topics.get(*topic).groups[*group].is_queue())
    {
        (0..settings.consumers.max(1)).for_each(|_| add(topic, Some(group)));
    }
    (0..topics.len()).for_each(|topic| add(topic, None));
    let mut callers = 0;
    for (topic, group) in
        topics.all_groups().into_iter().filter(|(topic, group)| !topics.get(*topic).groups[*group].is_exclusive)
    {
        let plan = topics.get(topic);
        for _ in 0..plan.parent.map_or(settings.call_consumers, |_| u64::from(plan.is_created_as_child)) {
            add(topic, Some(group));
            callers += 1;
        }
    }
    consumers.iter_mut().rev().take(callers).for_each(|consumer| consumer.calls = Some(Default::default()));
    consumers
}

/// Maximum cluster size.
pub(crate) const NODES_MAX: u64 = 7;
const DRAIN_LOOK_US: u64 = 400_000;
/// Longer than every lease, session, delay and backoff of a plan together.
const DRAIN_LIMIT_US: u64 = 180_000_000;
