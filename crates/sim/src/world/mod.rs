//! The world: a single-threaded discrete-event simulation of machines, nodes, connections and clients, determined by one plan.
//!
//! Time is in microseconds. Nothing happens between events; work that takes time completes in a later event. `turn.rs` is the
//! shard loop, `disk_work.rs` its I/O threads, `link.rs` the client connections, `calls/` the calls, `net.rs` the peer
//! links, `cluster.rs` the cluster-wide checks, `copies.rs` the checks of fan-out, `resize.rs` and `backup.rs` the
//! operators who change the membership and take backups, and `faults.rs` and `faults/` the fault injection.
//!
//! A world is one shard. `fleet/` joins several.

mod backup;
mod calls;
mod cluster;
mod copies;
mod disk_work;
mod event;
mod expected;
mod faults;
pub mod fleet;
mod link;
mod net;
mod node;
mod promises;
mod resize;
mod run;
mod samples;
pub mod script;
mod setup;
mod stop;
mod turn;

use std::collections::{BTreeMap, BinaryHeap};
use std::path::PathBuf;

use mortarmq_types::{ConnectionId, GroupId, Seq, ShardId, TopicIncarnation};
use mortarmq_util::Rng;

pub(crate) use calls::{Caller, Replied};
pub(crate) use event::{Client, Event, Input, ToClient};
pub(crate) use expected::windows::{Retry, Window};
pub(crate) use faults::damage::NEWEST;
pub(crate) use link::Link;
pub(crate) use node::{Machine, MachineClock};
pub(crate) use samples::Samples;
pub(crate) use setup::NODES_MAX;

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
use crate::plan::Settings;
use crate::tally::Tally;
use crate::topics::Topics;
use crate::trace::Trace;

/// The complete state of a simulation.
pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) shard: ShardId,
    /// The inputs that wait for the hosts of its nodes. Only a fleet has hosts.
    host_inputs: Option<Vec<(usize, fleet::HostInput)>>,
    pub(crate) now_us: u64,
    queue: BinaryHeap<Due>,
    last_serial: u64,
    pub(crate) nodes: Vec<Machine>,
    /// The links between nodes.
    pub(crate) peers: net::Net,
    pub(crate) cluster: cluster::Cluster,
    pub(crate) links: BTreeMap<ConnectionId, Link>,
    pub(crate) last_connection: u64,
    pub(crate) calls: calls::Calls,
    pub(crate) producers: Vec<Producer>,
    pub(crate) consumers: Vec<Consumer>,
    pub(crate) jobs: Jobs,
    pub(crate) results: Results,
    pub(crate) saves: Saves,
    pub(crate) amqp: Amqp,
    pub(crate) operator: Operator,
    pub(crate) move_tasks: MoveTaskClient,
    pub(crate) parents: Parents,
    pub(crate) tenants: Tenants,
    pub(crate) router: Router,
    resizer: resize::Resizer,
    backups: backup::Backups,
    pub(crate) topics: Topics,
    pub(crate) histories: Histories,
    pub(crate) samples: Samples,
    pub(crate) trace: Trace,
    pub(crate) tally: Tally,
    pub(crate) last_message: u64,
    /// The source topic of each dead-letter topic that a consumer found.
    pub(crate) letters: BTreeMap<TopicIncarnation, TopicIncarnation>,
    /// The messages whose dead letters have no value, by topic, partition and sequence.
    pub(crate) lost_values: BTreeMap<(TopicIncarnation, u16, u64), String>,
    /// Every delivered message and, on a single node with links, every stored one, by topic, partition and sequence.
    pub(crate) delivered_from: BTreeMap<(TopicIncarnation, u16, u64), String>,
    /// Whether the plan has faults that revert a file to an earlier version.
    keeps_former: bool,
    /// When clients first learned of each incarnation.
    pub(crate) topic_since: BTreeMap<TopicIncarnation, u64>,
    pub(crate) originals: expected::placement::Originals,
    pub(crate) retries: expected::windows::Retries,
    pub(crate) occurrences: crate::clients::schedules::Occurrences,
    pub(crate) deliveries: crate::clients::inspector::Deliveries,
    /// The last sequence of each partition before the first join of a topic's late group.
    pub(crate) before_late_group: BTreeMap<TopicIncarnation, Vec<Seq>>,
    pub(crate) limit_watch: expected::limits::LimitWatch,
    /// Whether the plan sets a TTL or a retention limit.
    has_limits: bool,
    /// The most outage time that a process had added to delay time when it ended. Its deliveries can still arrive.
    pub(crate) missed_ms_of_ended: u64,
    /// The directory of the partition in which a record was corrupted on every node.
    pub(crate) ruined_dir: Option<PathBuf>,
    /// The earliest allowed delivery time of each delayed message.
    pub(crate) not_before: BTreeMap<u64, u64>,
    /// Where each fan-out link began, as first seen on any node.
    link_origins: BTreeMap<GroupId, copies::Origin>,
    /// Whether the run is in the healing phase: faults have stopped, and all work must finish.
    pub(crate) is_healing: bool,
    pub(crate) drained_looks: u64,
    /// The unfinished work found by the previous drain check.
    open_before: String,
    pub(crate) failure: Option<String>,
    pub(crate) is_over: bool,
    /// Whether a script declares the topics and readmits the nodes.
    pub(crate) is_scripted: bool,
    interceptors: Vec<script::Interceptor>,
    /// RNG for network latency and client reactions.
    pub(crate) net: Rng,
    /// RNG for disk latency.
    pub(crate) disk_rng: Rng,
    /// RNG for the data that survives a power loss.
    pub(crate) loss: Rng,
}

/// A scheduled event. Events with the same time run in the order they were scheduled.
struct Due {
    at_us: u64,
    serial: u64,
    event: Event,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        (self.at_us, self.serial) == (other.at_us, other.serial)
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    /// Reversed, so that the max-heap yields the earliest event.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.at_us, other.serial).cmp(&(self.at_us, self.serial))
    }
}

impl World {
    /// Schedules an event.
    pub(crate) fn at(&mut self, at_us: u64, event: Event) {
        self.last_serial += 1;
        self.queue.push(Due { at_us: at_us.max(self.now_us), serial: self.last_serial, event });
    }

    /// Pops the next event and advances the clock to its time.
    fn next_event(&mut self) -> Option<Event> {
        let due = self.queue.pop()?;
        self.now_us = due.at_us;
        Some(due.event)
    }

    /// Ends the run because a guarantee was violated.
    pub(crate) fn fail(&mut self, text: String) {
        self.is_over = true;
        self.failure.get_or_insert(text);
    }

    /// The current time on the history's clock.
    pub(crate) fn now_ns(&self) -> u64 {
        // Never return 0, so that every record has a time before it.
        (self.now_us + 1) * 1000
    }
}
