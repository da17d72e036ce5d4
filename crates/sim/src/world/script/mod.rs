//! Scripted runs: a test adds clients, injects faults and advances time itself, in place of a plan.
//!
//! All checks of the simulator stay on. Every method that lets a node run panics if one of them fails.

mod clients;
mod end;
mod faults;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use mortarmq_node::{Node, Now, Output};
use mortarmq_shard::APPLY_VERSION_MAX;
use mortarmq_storage::SegmentReader;

use super::node::Process;
use super::{Event, World};
use crate::plan::{Plan, Settings};
use crate::tally::Tally;
use crate::topics::Topics;
pub use crate::topics::WORKER_OPTIONS;
pub use clients::{Activity, Inbox, Load};

/// A simulated cluster that a test drives. Nodes are numbered from 0.
///
/// The clients' history goes to the checker in [`Script::end`], or else when the script is dropped.
pub struct Script {
    pub(super) world: World,
    clients: clients::Clients,
    /// The nodes whose segment writers are stalled.
    stalled: BTreeSet<usize>,
    events: u64,
}

/// A script's changes to one machine.
#[derive(Default)]
pub(crate) struct Overrides {
    /// The highest apply version that the installed build supports.
    pub(crate) apply_version: Option<u32>,
    /// Added to every journal write.
    pub(crate) extra_sync_us: u64,
    /// The number of copies that may find their source corrupt on every node.
    pub(crate) lost_sources: u64,
    /// Whether the disk comes from another run.
    pub(crate) may_diverge: bool,
}

/// Sees each output of a node first, and returns whether to keep it.
pub(super) type Interceptor = Box<dyn FnMut(usize, &mut Output) -> bool>;

impl Script {
    /// Three nodes of this build that take no checkpoints, on links that reorder messages. Consumers dead-letter nothing.
    #[must_use]
    pub fn settings(seed: u64) -> Settings {
        Settings {
            seed,
            nodes: 3,
            apply_version: APPLY_VERSION_MAX.into(),
            peer_us: 400,
            peer_overtakes: 1,
            journal_file_bytes: 1 << 20,
            checkpoint_after_bytes: 1 << 30,
            sync_us: 200,
            flush_us: 400,
            slow_clock_ppm: 50,
            dead_permille: 0,
            ..Settings::default()
        }
    }

    /// Starts a cluster without topics and clients, and waits until all nodes use the apply version of the settings.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let version = settings.apply_version;
        let mut script = Self::unstarted(settings);

        script.wait_for_leader();
        script.expect_within(2000, |script| {
            script.world.in_use().into_iter().all(|node| script.apply_version(node) == Some(version))
        });
        script
    }

    /// A cluster whose nodes are about to start.
    pub(super) fn unstarted(settings: Settings) -> Self {
        let mut world = World::new(&Plan { settings, ..Plan::default() }, None);
        world.is_scripted = true;
        world.topics = Topics::default();
        world.producers.clear();
        world.consumers.clear();
        world.queue.retain(|due| matches!(due.event, Event::Start { .. } | Event::Patience));

        Self::of(world)
    }

    pub(super) fn of(world: World) -> Self {
        Self { world, clients: clients::Clients::default(), stalled: BTreeSet::new(), events: 0 }
    }

    /// The settings. A change of a latency or a probability takes effect at once.
    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.world.settings
    }

    /// The simulated time.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.world.now_us
    }

    /// Lets time pass.
    pub fn run_for(&mut self, ms: u64) {
        self.run(ms, &|_| false);
    }

    /// Runs until the condition holds, for at most `ms`. Returns whether it holds.
    pub fn run_until(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        self.run(ms, &holds)
    }

    /// Runs until the condition holds.
    ///
    /// # Panics
    /// If that takes longer than `ms`.
    #[track_caller]
    pub fn expect_within(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) {
        assert!(self.run(ms, &holds), "the condition does not hold within {ms} ms");
    }

    /// The serving leader with the highest epoch.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        self.world.leader()
    }

    /// Waits up to five seconds for a serving leader.
    #[track_caller]
    pub fn wait_for_leader(&mut self) -> usize {
        self.run_until(5000, |script| script.leader().is_some());
        self.leader().expect("P12: there is no leader")
    }

    /// The numbers of all nodes.
    #[must_use]
    pub fn nodes(&self) -> std::ops::Range<usize> {
        0..self.world.nodes.len()
    }

    /// Whether a node is running.
    #[must_use]
    pub fn is_up(&self, node: usize) -> bool {
        self.world.nodes[node].process.is_some()
    }

    /// A running node.
    #[must_use]
    #[track_caller]
    pub fn node(&self, node: usize) -> &Node {
        &self.process(node).node
    }

    /// The reader of a running node's segments.
    #[must_use]
    pub fn reader(&self, node: usize) -> &SegmentReader {
        &self.process(node).reader
    }

    /// The bytes in use in a running node's newest journal file.
    #[must_use]
    pub fn journal_bytes(&self, node: usize) -> u64 {
        self.process(node).journal.end().1
    }

    /// The apply version that a node uses, if it is running and has applied anything.
    #[must_use]
    pub fn apply_version(&self, node: usize) -> Option<u64> {
        let state = self.world.nodes[node].process.as_ref()?.node.shard().state();
        Some(state.defaults.as_ref()?.apply_version.into())
    }

    /// Gives a running node an input, and dispatches its outputs.
    pub fn with_node<T>(&mut self, node: usize, input: impl FnOnce(&mut Node, Now) -> T) -> T {
        let machine = &mut self.world.nodes[node];
        let now = machine.clock.now(self.world.now_us);
        let result = input(&mut machine.process.as_mut().expect("the node is running").node, now);

        self.turn(node);
        result
    }

    /// From now on, passes each output and its node to `keeps`, which may change the output or drop it.
    pub fn intercept(&mut self, keeps: impl FnMut(usize, &mut Output) -> bool + 'static) {
        self.world.interceptors.push(Box::new(keeps));
    }

    /// From now on, counts the outputs that match.
    pub fn count(&mut self, matches: impl Fn(usize, &Output) -> bool + 'static) -> Rc<Cell<u64>> {
        let count = Rc::new(Cell::new(0));
        let shared = Rc::clone(&count);
        self.intercept(move |node, output| {
            shared.set(shared.get() + u64::from(matches(node, output)));
            true
        });
        count
    }

    /// The coverage counters so far.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.world.tally
    }

    /// How often a state of [`Tally::reached`] was reached.
    #[must_use]
    pub fn reached(&self, state: &str) -> u64 {
        self.tally().reached.get(state).copied().unwrap_or(0)
    }

    #[track_caller]
    fn process(&self, node: usize) -> &Process {
        self.world.nodes[node].process.as_ref().expect("the node is running")
    }

    fn run(&mut self, ms: u64, holds: &dyn Fn(&Self) -> bool) -> bool {
        let end_us = self.now_us() + ms * 1000;
        while !holds(self) {
            if self.world.queue.peek().is_none_or(|due| due.at_us > end_us) {
                self.world.now_us = end_us;
                return false;
            }
            self.step();
        }
        true
    }

    fn step(&mut self) {
        match self.world.next_event().expect("an event is due") {
            event @ Event::Segments { node, .. } if self.stalled.contains(&node) => self.postpone(event),
            event => self.handle_event(event),
        }
        self.expect_no_failure();

        // The world checks the invariants as commands are applied, but many scripts prevent commits.
        self.events += 1;
        if self.events.is_multiple_of(CHECK_EVERY) {
            for process in self.world.nodes.iter().filter_map(|machine| machine.process.as_ref()) {
                process.node.check();
            }
        }
    }

    fn postpone(&mut self, event: Event) {
        self.world.at(self.now_us() + POSTPONE_US, event);
    }

    /// Runs a turn of a node at once, unless it is paused or down.
    fn turn(&mut self, node: usize) {
        if let Some(process) = &mut self.world.nodes[node].process {
            process.turn_at_us = Some(self.world.now_us);
        }
        self.world.turn(node);
        self.expect_no_failure();
    }

    fn expect_no_failure(&self) {
        if let Some(failure) = &self.world.failure {
            panic!("{failure}");
        }
    }
}

/// Events between checks of all nodes' invariants.
const CHECK_EVERY: u64 = 2048;
/// The interval at which stalled work is tried again.
const POSTPONE_US: u64 = 10_000;
