//! Discrete-event simulation of machines, links and clients. All randomness comes from one seed.
//!
//! Invariants checked as the nodes run: one leader per epoch, equal states at equal commit indexes (sampled), and nothing that a
//! node has reported ever goes backwards.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use mortarmq_node::{
    CatchUpBody, CatchUpDone, Failure, Node, Now, Output, PeerFrame, QueryReply, ReadJob, Reply, Request, TICK_MS,
};
use mortarmq_types::{ClusterTime, CommitIndex, ConnectionId, Epoch, NodeId, ShardId, WallTime};
use mortarmq_util::Rng;

use super::clients::{Client, Heard};
use super::machine::{JournalJob, Machine, NodeOptions, SegmentJob, ThreadEvent};
use super::net::Net;
use super::record::Record;

pub(crate) struct World {
    pub(crate) now_us: u64,
    pub(crate) machines: Vec<Machine>,
    pub(crate) net: Net,
    pub(crate) clients: Vec<Client>,
    pub(crate) record: Record,
    pub(crate) options: NodeOptions,
    pub(crate) random: Rng,
    /// Query responses, by query number.
    pub(crate) answers: BTreeMap<u64, QueryReply>,
    /// Replies to calls, by id.
    pub(crate) replies: BTreeMap<u64, mortarmq_node::CallReply>,
    /// The number of call frames sent, and a node whose call frames are all lost.
    pub(crate) call_frames: u64,
    pub(crate) drops_calls_from: Option<usize>,
    /// Pull responses.
    pub(crate) pulls_ended: Vec<Result<u16, Failure>>,
    /// Responses on test-owned connections.
    pub(crate) heard: Vec<(ConnectionId, Reply)>,
    /// The number of peer messages about forwarded requests.
    pub(crate) forwarded: u64,
    /// The leader of each epoch.
    pub(crate) leaders: BTreeMap<Epoch, usize>,
    /// The state digest at each point in the log, from the first node to reach it. A batch without commands has a timestamp but
    /// no commit index of its own.
    digests: BTreeMap<Moment, u64>,
    /// The latest observed moment of each node.
    seen: Vec<Moment>,
    events: BTreeMap<(u64, u64), Event>,
    event_count: u64,
    /// Each connection's client, node and process number.
    pub(crate) connections: BTreeMap<ConnectionId, (usize, usize, u64)>,
    last_connection: u64,
    last_question: u64,
    turns: u64,
    /// How often each piece of each snapshot file was received.
    pub(crate) pieces: BTreeMap<(String, u64), u64>,
}

#[derive(Debug)]
pub(crate) enum Event {
    Tick {
        node: usize,
        life: u64,
    },
    /// An encoded peer message arrives.
    Peer {
        from: usize,
        to: usize,
        message: Bytes,
    },
    /// The journal writer runs its next job.
    Journal {
        node: usize,
        life: u64,
    },
    Segments {
        node: usize,
        life: u64,
    },
    Read {
        node: usize,
        life: u64,
        ticket: u64,
        job: ReadJob,
    },
    Told {
        node: usize,
        life: u64,
        told: BoxedThreadEvent,
    },
    Request {
        connection: ConnectionId,
        request: Request,
    },
    Disconnect {
        connection: ConnectionId,
    },
    /// A client receives an event, unless it has closed that connection.
    Client {
        client: usize,
        connection: ConnectionId,
        heard: Heard,
    },
    Wake {
        client: usize,
    },
    Start {
        node: usize,
    },
    /// A wiped node queries the others and acts on their reports.
    Enter {
        node: usize,
    },
    /// All links are restored.
    Heal,
    FastDisk {
        node: usize,
    },
}

/// Wraps a `ThreadEvent` with an opaque `Debug` implementation.
pub(crate) struct BoxedThreadEvent(pub(crate) ThreadEvent);

impl std::fmt::Debug for BoxedThreadEvent {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("told")
    }
}

impl World {
    /// Starts all machines with empty disks.
    pub(crate) fn new(seed: u64, options: NodeOptions) -> Self {
        Self::with_apply_version(seed, options, mortarmq_shard::APPLY_VERSION_MAX)
    }

    /// Like [`Self::new`], with builds that support apply versions up to `apply_version_max`.
    pub(crate) fn with_apply_version(seed: u64, options: NodeOptions, apply_version_max: u32) -> Self {
        let mut world = Self {
            now_us: 0,
            machines: (0..options.nodes).map(|node| Machine { apply_version_max, ..Machine::new(node) }).collect(),
            net: Net::new(rng_of(seed, 2), options.nodes),
            clients: Vec::new(),
            record: Record::default(),
            options,
            random: rng_of(seed, 3),
            answers: BTreeMap::new(),
            replies: BTreeMap::new(),
            call_frames: 0,
            drops_calls_from: None,
            pulls_ended: Vec::new(),
            heard: Vec::new(),
            forwarded: 0,
            leaders: BTreeMap::new(),
            digests: BTreeMap::new(),
            seen: vec![Moment::default(); options.nodes],
            events: BTreeMap::new(),
            event_count: 0,
            connections: BTreeMap::new(),
            last_connection: 0,
            last_question: 0,
            turns: 0,
            pieces: BTreeMap::new(),
        };
        for node in 0..options.nodes {
            let after_us = world.random.below(50_000);
            world.at(after_us, Event::Start { node });
        }
        world
    }

    /// Schedules an event `after_us` from now.
    pub(crate) fn at(&mut self, after_us: u64, event: Event) {
        self.event_count += 1;
        self.events.insert((self.now_us + after_us, self.event_count), event);
    }

    /// Runs the simulation for `ms` milliseconds.
    pub(crate) fn run_for(&mut self, ms: u64) {
        let end_us = self.now_us + ms * 1000;
        self.run_until_us(end_us, |_| false);
        self.now_us = end_us;
    }

    /// Runs until the condition holds, for at most `most_ms`. Returns whether it holds.
    pub(crate) fn run_until(&mut self, most_ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let end_us = self.now_us + most_ms * 1000;
        self.run_until_us(end_us, &holds);
        holds(self)
    }

    fn run_until_us(&mut self, end_us: u64, holds: impl Fn(&Self) -> bool) {
        while !holds(self) {
            let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end_us) else { return };
            let ((at_us, _), event) = next.remove_entry();
            self.now_us = self.now_us.max(at_us);
            self.step(event);
        }
    }

    fn step(&mut self, event: Event) {
        let node = match &event {
            Event::Tick { node, .. } | Event::Told { node, .. } => Some(*node),
            Event::Peer { to, .. } => Some(*to),
            Event::Request { connection, .. } => self.connections.get(connection).map(|(_, node, _)| *node),
            _ => None,
        };
        if let Some(until_us) =
            node.map(|node| self.machines[node].paused_until_us).filter(|until| *until > self.now_us)
        {
            // Threads and the network keep running while the loop is paused. Their events wait, in order.
            return self.at(until_us - self.now_us, event);
        }
        match event {
            Event::Tick { node, life } => self.tick(node, life),
            Event::Peer { from, to, message } => self.hear_peer(from, to, message),
            Event::Journal { node, life } => self.journal(node, life),
            Event::Segments { node, life } => self.segments(node, life),
            Event::Read { node, life, ticket, job } => {
                if self.machines[node].life == life
                    && let Some(process) = &self.machines[node].process
                {
                    let told = process.read(ticket, &job);
                    self.at(1, Event::Told { node, life, told: BoxedThreadEvent(told) });
                }
            }
            Event::Told { node, life, told } => self.tell(node, life, told.0),
            Event::Request { connection, request } => {
                let Some(&(_, node, life)) = self.connections.get(&connection) else { return };
                let now = self.now(node);
                if self.machines[node].life == life
                    && let Some(found) = self.node_mut(node)
                {
                    found.handle_requests(now, connection, vec![request]);
                    self.dispatch(node);
                }
            }
            Event::Disconnect { connection } => {
                let Some((_, node, life)) = self.connections.remove(&connection) else { return };
                let now = self.now(node);
                if self.machines[node].life == life
                    && let Some(found) = self.node_mut(node)
                {
                    found.handle_disconnected(now, connection);
                    self.dispatch(node);
                }
            }
            Event::Client { client, connection, heard } => self.client_hears(client, connection, heard),
            Event::Wake { client } => self.client_wakes(client),
            Event::Start { node } => self.start(node),
            Event::Enter { node } => self.join(node),
            Event::Heal => self.heal(),
            Event::FastDisk { node } => self.machines[node].sync_us = 300,
        }
    }

    /// Delivers a message from a peer.
    fn hear_peer(&mut self, from: usize, to: usize, message: Bytes) {
        let now = self.now(to);
        let (_, word) = PeerFrame::decode(message).expect("nothing is changed on the way");
        if let PeerFrame::CatchUp(message) = &word
            && let CatchUpBody::Piece { file, offset, .. } = &message.word
        {
            *self.pieces.entry((file.clone(), *offset)).or_default() += 1;
        }
        if let Some(node) = self.node_mut(to) {
            if let PeerFrame::Log(message) = &word {
                assert_eq!(message.from() >> 32, from as u64, "a message names its sender");
            }
            node.handle_peer_frame(now, word);
            self.dispatch(to);
        }
    }

    pub(crate) fn now(&self, node: usize) -> Now {
        self.machines[node].clock.now(self.now_us)
    }

    pub(crate) fn node(&self, node: usize) -> Option<&Node> {
        self.machines[node].process.as_ref().map(|process| &process.node)
    }

    pub(crate) fn node_mut(&mut self, node: usize) -> Option<&mut Node> {
        self.machines[node].process.as_mut().map(|process| &mut process.node)
    }

    /// The ready leader with the highest epoch.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |node: &usize| self.node(*node).is_some_and(Node::is_ready);
        let ready = (0..self.machines.len()).filter(leads);
        ready.max_by_key(|node| self.node(*node).map(|found| found.position().epoch))
    }

    /// Starts a node unless it is already running.
    pub(crate) fn start(&mut self, node: usize) {
        if self.machines[node].process.is_some() {
            return;
        }
        if self.machines[node].is_wiped {
            return self.join(node);
        }
        let (now_us, options) = (self.now_us, self.options);
        if let Err(error) = self.machines[node].start(node, now_us, options) {
            assert!(self.machines[node].crash_anywhere, "P1: node {node} does not start: {error}");
            return self.crash(node, &error);
        }
        self.seen[node] = Moment::default();
        let life = self.machines[node].life;
        self.at(0, Event::Tick { node, life });
        self.dispatch(node);
    }

    /// Restores all links and stops dropping and duplicating messages.
    pub(crate) fn heal(&mut self) {
        self.net.heal();
        (self.net.lost_one_in, self.net.doubled_one_in) = (0, 0);
    }

    /// Kills a node's process. Its clients notice shortly after.
    pub(crate) fn kill(&mut self, node: usize) {
        self.machines[node].kill();
        self.break_connections(node);
    }

    /// Cuts a machine's power.
    pub(crate) fn lose_power(&mut self, node: usize) {
        let (seed, now_us) = (self.random.next_u64(), self.now_us);
        self.machines[node].lose_power(seed, now_us);
        self.break_connections(node);
    }

    /// Handles an injected disk failure.
    fn crash(&mut self, node: usize, error: &str) {
        if std::mem::take(&mut self.machines[node].crash_anywhere) {
            self.lose_power(node);
            return self.at(20_000, Event::Start { node });
        }
        let crash = self.machines[node].crash.take().filter(|crash| crash.is_armed);
        let crash = crash.unwrap_or_else(|| panic!("node {node}: {error}"));
        self.record.reach("crash of a catch-up");
        if crash.is_power {
            self.lose_power(node);
        } else {
            self.kill(node);
        }
        self.at(20_000, Event::Start { node });
    }

    fn break_connections(&mut self, node: usize) {
        let broken: Vec<_> = self
            .connections
            .iter()
            .filter(|(_, (_, of, _))| *of == node)
            .map(|(id, (client, ..))| (*id, *client))
            .collect();
        for (connection, client) in broken {
            self.connections.remove(&connection);
            let after_us = 200 + self.random.below(2000);
            self.at(after_us, Event::Client { client, connection, heard: Heard::Broken });
        }
    }

    /// Opens a client connection. Returns `None` if the node is down.
    pub(crate) fn connect(&mut self, client: usize, node: usize) -> Option<ConnectionId> {
        let life = self.machines[node].life;
        self.last_connection += 1;
        let connection = ConnectionId::new(self.last_connection);
        self.node_mut(node)?.handle_connected(connection);
        self.connections.insert(connection, (client, node, life));
        Some(connection)
    }

    pub(crate) fn send(&mut self, connection: ConnectionId, request: Request) {
        // A fixed latency keeps the requests on a connection in order.
        self.at(CLIENT_US, Event::Request { connection, request });
    }

    /// Sends a query to a node immediately. Returns the number under which the response is stored.
    pub(crate) fn ask(&mut self, node: usize, question: mortarmq_node::Query) -> u64 {
        self.last_question += 1;
        let (number, now) = (self.last_question, self.now(node));
        self.node_mut(node).expect("it runs").handle_query(now, number, question);
        self.dispatch(node);
        number
    }

    /// Like [`Self::ask`], for a call. The reply arrives in `replies`.
    pub(crate) fn call(&mut self, node: usize, call: mortarmq_node::Call) -> u64 {
        self.last_question += 1;
        let (id, now) = (self.last_question, self.now(node));
        self.node_mut(node).expect("it runs").handle_call(now, id, call);
        self.dispatch(node);
        id
    }

    /// Like [`Self::ask`], for an admin operation.
    pub(crate) fn act(&mut self, node: usize, act: mortarmq_node::AdminOperation) -> u64 {
        self.last_question += 1;
        let (number, now) = (self.last_question, self.now(node));
        self.node_mut(node).expect("it runs").handle_admin(now, number, act);
        self.dispatch(node);
        number
    }

    fn tick(&mut self, node: usize, life: u64) {
        let now = self.now(node);
        if self.machines[node].life != life {
            return;
        }
        let Some(process) = self.machines[node].process.as_mut() else { return };
        let is_woken = process.node.next_wake().is_some_and(|wake| wake <= now.monotonic);
        if is_woken || now.monotonic >= process.next_tick {
            process.node.handle_tick(now);
            process.next_tick = now.monotonic.after_ms(TICK_MS);
        }
        self.dispatch(node);
        let Some(process) = self.machines[node].process.as_ref() else { return };
        let wake = process.node.next_wake().map_or(process.next_tick, |wake| wake.min(process.next_tick));
        let patience_ms = wake.since_ms(now.monotonic).clamp(1, TICK_MS);
        self.at(patience_ms * 1000, Event::Tick { node, life });
    }

    fn journal(&mut self, node: usize, life: u64) {
        if self.machines[node].life != life {
            return;
        }
        let sync_us = self.machines[node].sync_us;
        let Some(process) = self.machines[node].process.as_mut() else { return };
        let told = match process.journal_step() {
            Ok(told) => told,
            Err(error) => return self.crash(node, &error),
        };
        let told_after_us = self.random.below(sync_us / 2 + 1);
        if let Some(told) = told {
            self.at(told_after_us, Event::Told { node, life, told: BoxedThreadEvent(told) });
        }
        self.poke_journal(node, true);
    }

    /// Schedules the journal writer if it has work and is idle or has just finished a job.
    fn poke_journal(&mut self, node: usize, has_ended: bool) {
        let machine = &mut self.machines[node];
        let (life, sync_us) = (machine.life, machine.sync_us);
        let Some(process) = machine.process.as_mut() else { return };
        if process.journal_is_busy && !has_ended {
            return;
        }
        process.journal_is_busy = !process.journal_jobs.is_empty();
        if process.journal_is_busy {
            let took_us = sync_us / 2 + self.random.below(sync_us / 2 + 1);
            self.at(took_us, Event::Journal { node, life });
        }
    }

    fn segments(&mut self, node: usize, life: u64) {
        if self.machines[node].life != life {
            return;
        }
        if self.machines[node].holds_segments {
            return self.at(10_000, Event::Segments { node, life });
        }
        let Machine { process, disk, crash, lost_sources, .. } = &mut self.machines[node];
        let Some(process) = process else { return };
        process.segments_are_busy = false;
        let told = match process.segment_step(disk, crash) {
            Ok(told) => told,
            Err(error) => return self.crash(node, &error),
        };
        let unreadable = process.segments.take_unreadable().len();
        *lost_sources = lost_sources.checked_sub(unreadable).expect("a copy finds its source after a repair");
        if told.iter().any(|told| matches!(told, ThreadEvent::Damaged { .. })) {
            // Retry the pending jobs.
            process.segments_are_busy = true;
            self.at(20_000, Event::Segments { node, life });
        }
        for told in told {
            let after_us = self.random.below(200);
            self.at(after_us, Event::Told { node, life, told: BoxedThreadEvent(told) });
        }
    }

    fn tell(&mut self, node: usize, life: u64, told: ThreadEvent) {
        if self.machines[node].life != life {
            return;
        }
        let now = self.now(node);
        if matches!(told, ThreadEvent::CatchUp { done: CatchUpDone::Finished }) {
            self.record.reach("snapshot installed");
        }
        let Some(found) = self.node_mut(node) else { return };
        match told {
            ThreadEvent::Journal { ready_number } => found.handle_journal_written(now, ready_number),
            ThreadEvent::Segments { ticket } => found.handle_segments_written(now, ticket),
            ThreadEvent::Checkpoint { log_index, written } => found.handle_checkpoint_written(now, log_index, written),
            ThreadEvent::PutOff { log_index } => found.handle_checkpoint_deferred(now, log_index),
            ThreadEvent::Damaged { range, copy } => found.handle_damage(now, range, Some(copy)),
            ThreadEvent::CatchUp { done } => found.handle_catch_up_done(now, done),
            ThreadEvent::Read { ticket, result } => found.handle_read(now, ticket, result),
        }
        self.dispatch(node);
    }

    /// Executes a node's outputs, in order.
    pub(crate) fn dispatch(&mut self, node: usize) {
        let now = self.now(node);
        let life = self.machines[node].life;
        while let Some(output) = self.node_mut(node).and_then(|found| found.poll_output(now)) {
            let process = self.machines[node].process.as_mut().expect("it gave an output");
            match output {
                Output::Journal { ready_number, batch } => {
                    self.machines[node].journal_writes += 1;
                    let process = self.machines[node].process.as_mut().expect("it gave an output");
                    process.journal_jobs.push_back(JournalJob::Append { ready_number, batch });
                    self.poke_journal(node, false);
                }
                Output::ReleaseJournal { log_index, keep_bytes, frees_spares } => {
                    assert!(keep_bytes > 0 || frees_spares, "what a peer lacks must be there after a restart too");
                    process.journal_jobs.push_back(JournalJob::Release { log_index, keep_bytes, frees_spares });
                    self.poke_journal(node, false);
                }
                Output::Membership { membership, .. } => process.journal.set_membership(membership),
                Output::Segments { ticket, work } => self.give_segments(node, SegmentJob::Work { ticket, work }),
                Output::CatchUp { work } => self.give_segments(node, SegmentJob::CatchUp { work }),
                Output::Checkpoint { meta, snapshot, holds } => {
                    self.record.reach("checkpoint");
                    self.give_segments(node, SegmentJob::Checkpoint { meta, snapshot, holds });
                }
                Output::Read { ticket, job } => {
                    let after_us = 20 + self.random.below(300);
                    self.at(after_us, Event::Read { node, life, ticket, job });
                }
                Output::SendPeer { to, message } => self.say(node, to, &PeerFrame::Log(message)),
                Output::SendCatchUp { to, message } => self.say(node, to, &PeerFrame::CatchUp(message)),
                Output::Notice { .. } => unreachable!("the rig has no exclusive group"),
                Output::SendCalls { .. } if self.drops_calls_from == Some(node) => {}
                Output::StreamBroken { .. } => unreachable!("this driver opens no streams"),
                Output::SendCalls { to, frame } => {
                    self.call_frames += 1;
                    self.say(node, to, &PeerFrame::Calls(frame));
                }
                Output::Call { id, reply } => assert!(self.replies.insert(id, reply).is_none(), "two replies"),
                Output::SendForward { to, message } => {
                    self.forwarded += 1;
                    self.say(node, to, &PeerFrame::Forward(message));
                }
                Output::Replies { connection, replies } => {
                    replies.into_iter().for_each(|reply| self.hand(connection, Heard::Reply(reply)));
                }
                Output::Deliveries { connection, messages, .. } => {
                    for message in messages {
                        // Failure rule 7: the driver checks its clock just before it writes.
                        let left_ms = message.lease_until.since_ms(now.monotonic);
                        if message.send_before <= now.monotonic {
                            self.record.reach("too late to send");
                            continue;
                        }
                        let until_us = self.now_us + left_ms * 1000;
                        self.hand(connection, Heard::Message { message: Box::new(message), until_us });
                    }
                }
                Output::PullEnded { result, .. } => self.pulls_ended.push(result),
                Output::Query { query, reply } => {
                    self.answers.insert(query, *reply);
                }
                Output::Role { epoch, is_leader: true, .. } => {
                    let before = self.leaders.insert(epoch, node);
                    assert!(before.is_none_or(|other| other == node), "two leaders in epoch {epoch}");
                }
                Output::Role { .. } | Output::GroupExpired { .. } | Output::DelaysAdvanced { .. } => {}
            }
        }
        self.look(node);
    }

    fn say(&mut self, from: usize, to: NodeId, word: &PeerFrame) {
        let mut bytes = BytesMut::new();
        word.encode(ShardId::ZERO, &mut bytes);
        let (to, message) = (usize::from(to.get()), bytes.freeze());
        for after_us in self.net.carry(from, to) {
            self.at(after_us, Event::Peer { from, to, message: message.clone() });
        }
    }

    fn give_segments(&mut self, node: usize, job: SegmentJob) {
        let life = self.machines[node].life;
        let process = self.machines[node].process.as_mut().expect("it gave an output");
        process.segment_jobs.push_back(job);
        if !std::mem::replace(&mut process.segments_are_busy, true) {
            let after_us = 50 + self.random.below(500);
            self.at(after_us, Event::Segments { node, life });
        }
    }

    fn hand(&mut self, connection: ConnectionId, heard: Heard) {
        if let Some(&(client, ..)) = self.connections.get(&connection) {
            if client == usize::MAX {
                // A test-owned connection: the test inspects the responses itself.
                self.heard.extend(if let Heard::Reply(reply) = heard { Some((connection, reply)) } else { None });
                return;
            }
            self.at(CLIENT_US, Event::Client { client, connection, heard });
        }
    }

    /// Checks the invariants that must hold after each turn of a node.
    fn look(&mut self, node: usize) {
        self.turns += 1;
        let Some(found) = self.node(node) else { return };
        let state = found.shard().state();
        let moment = (state.commit_index, state.epoch, state.time, state.gaps_ms, state.wall);
        if self.turns.is_multiple_of(CHECK_EVERY) {
            found.check();
        }
        if moment == self.seen[node] {
            return;
        }
        assert!(moment > self.seen[node], "P10: node {node} went back from {:?} to {moment:?}", self.seen[node]);
        // A snapshot covers the whole state, so compare only a sample of moments, the same on all nodes.
        if !moment.0.get().is_multiple_of(COMPARE_EVERY) {
            self.seen[node] = moment;
            return;
        }
        let digest = digest(found);
        let first = *self.digests.entry(moment).or_insert(digest);
        assert_eq!(first, digest, "node {node} has another state at {moment:?}");
        self.seen[node] = moment;
    }
}

/// Commit index, epoch, cluster time, total downtime, and wall time.
type Moment = (CommitIndex, Epoch, ClusterTime, u64, WallTime);

/// A hash of a node's whole state.
pub(crate) fn digest(node: &Node) -> u64 {
    let mut bytes = BytesMut::new();
    node.shard().snapshot().encode(&mut bytes);
    // FNV-1a, eight bytes at a time. The hash is only used to test equality.
    let mut bytes = bytes.freeze();
    let mut hash = 0xCBF2_9CE4_8422_2325_u64 ^ bytes.len() as u64;
    while bytes.len() >= 8 {
        hash = (hash ^ bytes.get_u64()).wrapping_mul(0x0000_0100_0000_01B3).rotate_left(23);
    }
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3))
}

/// The latency between a client and a node, in each direction.
const CLIENT_US: u64 = 150;
/// States are compared at every Nth commit index.
const COMPARE_EVERY: u64 = 32;
/// A node checks its invariants only every N turns, because the check scans all of its state.
const CHECK_EVERY: u64 = 512;

/// The RNG for one part of a world. Tests rely on what their seeds produce, so this must not change.
pub(crate) fn rng_of(seed: u64, part: u64) -> Rng {
    Rng::new(Rng::at(seed).next_u64() ^ part.wrapping_mul(0xD605_BBB5_8C8A_BBB9))
}
