//! Builds the world of a plan: its machines, its clients and their first events.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use mortarmq_storage::MemoryDisk;
use mortarmq_types::{CommitIndex, Partition, Position, ShardId};
use mortarmq_util::Rng;

use super::backup::Backups;
use super::calls::Calls;
use super::cluster::{Cluster, PATIENCE_US};
use super::event::{Client, Event};
use super::net::Net;
use super::promises::Promises;
use super::resize::Resizer;
use super::{Machine, MachineClock, Samples, World};
use crate::clients::amqp::Amqp;
use crate::clients::consumer::Consumer;
use crate::clients::jobs::Jobs;
use crate::clients::move_tasks::MoveTaskClient;
use crate::clients::operator::Operator;
use crate::clients::parents::Parents;
use crate::clients::producer::Producer;
use crate::clients::results::Results;
use crate::clients::router::Router;
use crate::clients::saves::Saves;
use crate::clients::tenants::Tenants;
use crate::history::Histories;
use crate::plan::{Anchor, Fault, FaultKind, Plan, Settings, Way};
use crate::tally::Tally;
use crate::topics::Topics;
use crate::trace::{Lines, Trace};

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
            saves: Saves::default(),
            amqp: Amqp::new(Rng::stream(seed, 205)),
            operator: Operator::default(),
            move_tasks: MoveTaskClient::new(Rng::stream(seed, 81)),
            parents: Parents::new(Rng::stream(seed, 113)),
            tenants: Tenants::new(Rng::stream(seed, 120)),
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
            self.at(5000, Event::MoveTaskClient);
        }
        if self.settings.tenants > 0 {
            self.at(5000, Event::Tenants);
        }
        if self.settings.parents > 0 {
            self.at(5000, Event::Parents);
        }
        if self.settings.routing > 0 {
            self.at(5000, Event::Router);
        }
        if self.settings.spare_nodes > 0 {
            self.at(self.settings.resize_from_ms * 1000, Event::Resize);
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
