//! Lifecycle of a run: process events, let the clients finish and check the final state.

use mortarmq_shard::Times;
use mortarmq_types::ConnectionId;

use super::World;
use super::backup::BACKUP_QUERIES;
use super::event::{Client, Event, ToClient};
use super::faults::readmit::READMISSION;
use super::resize::RESIZE;
use crate::history::Histories;
use crate::tally::Tally;
use crate::trace::Trace;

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
            Event::MoveTaskClient => self.move_task_client_acts(),
            Event::Parents => self.parents_act(),
            Event::Tenants => self.tenants_act(),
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
        let is_overdue = self.now_us > self.settings.work_ms * 1000 + DRAIN_LIMIT_US;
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
            // The checks read the files, and a round of the segment writer can outlast the slow disk on which it began.
            if self.drained_looks >= 2 && (is_overdue || !self.has_queued_segments()) {
                self.scrape_end();
                self.finish_amqp();
                self.expect_retries_recognized(self.next_in_use(0));
                for node in 0..self.nodes.len() {
                    self.expect_readable_children(node);
                    self.compare_copies(node);
                    self.check_move_tasks(node);
                    self.check_routes(node);
                    self.check_parents(node);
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
            if is_overdue {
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
            let (plan, Some(index)) = (self.topics.get(consumer.topic), consumer.group) else { continue };
            let name = &plan.groups[index].name;
            let is_it = |topic| state.groups.values().any(|group| group.topic == topic && group.name == *name);
            if plan.current.is_some_and(|topic| !is_it(topic)) {
                open.push(format!("group {name} of {} has not been created", plan.name));
            }
        }
        for topic in state.topics.values() {
            let lags = state.links_from(topic).map(|link| link.lag(topic)).filter(|lag| *lag > 0);
            open.extend(lags.map(|lag| format!("a link of {} has {lag} messages to copy", topic.name)));
        }
        for group in state.groups.values() {
            let counters = state.counters(group);
            if counters.depth > 0 {
                let topic = state.topics.get(&group.topic).map_or("", |topic| topic.name.as_str());
                open.push(format!("a group of {topic} has {} unsettled messages", counters.depth));
            }
        }
        open.join("; ")
    }
}

const DRAIN_LOOK_US: u64 = 400_000;
/// Longer than every lease, session, delay and backoff of a plan together.
const DRAIN_LIMIT_US: u64 = 180_000_000;
