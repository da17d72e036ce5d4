//! The shard's event loop, which owns the node. It feeds events and clock readings to the node and dispatches the node's outputs.
//! It blocks only on its own inbox. The threads that run it are in [`crate::runtime::shard_threads`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Sender, SyncSender};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use mortarmq_node::drive::{SlowReader, Turns};
use mortarmq_node::{
    CallReply, Conflict, Node, Now, Output, PeerFrame, QueryReply, StreamInput, ToConnection, UnfinishedCall,
    blame_shard,
};
use mortarmq_service::Responder;
use mortarmq_service::pipeline::channel::ConnectionSender;
use mortarmq_shard::Catalog;
use mortarmq_shard::state::State;
use mortarmq_storage::JournalBatch;
use mortarmq_types::{ConnectionId, Epoch, NodeId};
use tokio::sync::oneshot;

use crate::cluster::peers::PeerSender;
use crate::disk::journal_writer::JournalJob;
use crate::disk::read_pool::{ReadQueues, ReadTask};
use crate::disk::recovery::messages;
use crate::disk::segment_writer::{SegmentJob, SegmentSender};
use crate::runtime::clock::NodeClock;
use crate::runtime::event::Event;
use crate::runtime::host_loop::HostEvent;
use crate::runtime::inbox::{Inbox, Sleep, SleepPlan, StandbyHandle};
use crate::runtime::journal_load::JournalLoad;
use crate::runtime::shared::{LeadershipStatus, Status};
use crate::runtime::wake_batcher::WakeBatcher;

/// The loop's own end of every channel.
pub(crate) struct Channels {
    pub(crate) events: Inbox,
    pub(crate) journal: Sender<JournalJob>,
    pub(crate) segments: SegmentSender,
    pub(crate) reads: ReadQueues,
    pub(crate) wake_batcher: WakeBatcher,
    pub(crate) peers: PeerSender,
    /// Receives the message count once, when the node starts serving. Only then is the whole log applied.
    pub(crate) ready: SyncSender<u64>,
}

/// The node and everything it talks to.
pub(crate) struct ShardLoop {
    node: Node,
    channels: Channels,
    status: Arc<Status>,
    clock: NodeClock,
    senders: HashMap<ConnectionId, ConnectionSender>,
    turns: Turns,
    /// The origin of the times passed to `turns`.
    begun: Instant,
    queries: HashMap<u64, oneshot::Sender<QueryReply>>,
    last_query_id: u64,
    calls: HashMap<u64, Responder>,
    /// The catalog that was last published to the other threads.
    catalog: Arc<Catalog>,
    /// The version of the node table that was last passed to the peer links.
    table_version: u64,
    load: JournalLoad,
    /// Whether the last turn left outputs in the node, so that a journal write could start sooner.
    has_outputs: bool,
    /// Whether the last turn woke a socket task.
    has_woken_tasks: bool,
    /// Whether the segment writer was woken and has not written yet. A second wake-up would cancel the pause after that write.
    is_flush_requested: bool,
    is_ready_reported: bool,
    /// Whether the host was told that there are several shards.
    is_host_told: bool,
    /// The conflict that was last logged.
    conflict: Option<Conflict>,
}

impl ShardLoop {
    pub(crate) fn new(mut node: Node, channels: Channels, status: Arc<Status>) -> Self {
        node.handle_peer_findings(channels.peers.findings());
        Self {
            node,
            channels,
            status,
            clock: NodeClock,
            senders: HashMap::new(),
            turns: Turns::new(SLOW_READER),
            begun: Instant::now(),
            queries: HashMap::new(),
            last_query_id: 0,
            calls: HashMap::new(),
            catalog: Arc::default(),
            table_version: 0,
            load: JournalLoad::new(Instant::now()),
            has_outputs: false,
            has_woken_tasks: false,
            is_flush_requested: false,
            is_ready_reported: false,
            is_host_told: false,
            conflict: None,
        }
    }

    /// Returns the handle that coordinates the loop's two threads.
    pub(crate) fn standby_handle(&self) -> StandbyHandle {
        self.channels.events.standby_handle()
    }

    /// Waits for work and runs one turn. Returns whether the loop should continue.
    pub(crate) fn wait_and_turn(&mut self) -> bool {
        let plan = self.sleep_plan();
        self.channels.events.wait(plan) && self.turn()
    }

    /// See [`Inbox::poll_wait`].
    pub(crate) fn poll_wait(&self, context: &Context<'_>, sleep: Sleep, timeout: Poll<()>) -> Poll<()> {
        self.channels.events.poll_wait(context, sleep, timeout)
    }

    /// Whether the shard thread should serve the sockets too.
    pub(crate) fn wants_sockets(&self) -> bool {
        !self.is_host_told && self.load.is_light(Instant::now())
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.node.has_peers()
    }

    pub(crate) const fn has_woken_tasks(&self) -> bool {
        self.has_woken_tasks
    }

    /// Runs one turn. Returns `false` once a stop was requested and all pending writes are complete.
    pub(crate) fn turn(&mut self) -> bool {
        // The node gets no input before its outputs are drained.
        let now = if self.has_outputs { self.clock.now() } else { self.handle_events() };
        self.channels.events.end_turn();
        self.dispatch_outputs(now);

        if !self.has_outputs && self.turns.is_tick_due(&self.node, now) {
            self.note_abandoned_queries(now);
            self.node.handle_peer_findings(self.channels.peers.findings());
            self.turns.tick(&mut self.node, now);
            self.dispatch_outputs(now);
            self.publish_leadership();
        }

        self.has_woken_tasks = !self.channels.wake_batcher.is_empty();
        self.channels.wake_batcher.flush();
        self.start_background_writes();
        self.log_conflict();
        self.publish_status();
        !self.turns.is_stopped(&self.node, now)
    }

    /// Passes the queued events to the node, and returns the time that it last saw.
    fn handle_events(&mut self) -> Now {
        let mut now = self.clock.now();
        for _ in 0..EVENTS_PER_TURN {
            let Some(event) = self.channels.events.pop() else { break };
            // Failure rule 7: a frame carries its sender's clock. Compared with an earlier reading, it would make leases look longer.
            if matches!(&event, Event::Peer { frame, .. } if matches!(**frame, PeerFrame::Calls(_))) {
                now = self.clock.now();
            }
            self.handle(now, event);
        }

        let senders = &self.senders;
        self.turns
            .relieve(&mut self.node, now, |connection| senders.get(&connection).map(ConnectionSender::queued_bytes));
        self.turns.before_outputs(&mut self.node, self.begun.elapsed());
        now
    }

    fn start_background_writes(&mut self) {
        let threshold_bytes = self.channels.segments.threshold_bytes(self.load.is_heavy());
        if !self.is_flush_requested && self.node.waits_for_segments(threshold_bytes) {
            self.is_flush_requested = true;
            self.channels.segments.wake();
        }

        if self.load.until_preparation(Instant::now()) == Some(Duration::ZERO) {
            self.load.set_may_prepare(false);
            self.send_to_journal(JournalJob::Prepare);
        }
    }

    fn send_to_journal(&self, job: JournalJob) {
        self.channels.journal.send(job).expect("the journal queue outlives the shard loop");
    }

    fn log_role(&self, is_leader: bool, leader: Option<NodeId>, epoch: Epoch) {
        let shard = Some(self.node.shard_id().get()).filter(|shard| *shard > 0);
        match leader {
            _ if !self.node.has_peers() => tracing::debug!(is_leader, "role changed"),
            _ if is_leader => tracing::info!(shard, %epoch, "this node is the leader"),
            Some(leader) => tracing::info!(shard, %leader, %epoch, "following a leader"),
            None => tracing::warn!(shard, %epoch, "no leader is known; writes are rejected until one is elected"),
        }
    }

    /// Warns about configured initial values that differ from the cluster's current defaults.
    fn warn_of_initial_values(&self) {
        for (key, configured, used) in self.node.initial_differences() {
            tracing::warn!(
                configured = %key.show(configured), used = %key.show(used),
                "{} in the configuration is ignored: the cluster has a different value; change it with mortarmq \
                 defaults set", key.key()
            );
        }
    }

    /// Returns how long the loop may sleep, and which events should wake it.
    pub(crate) fn sleep_plan(&self) -> SleepPlan {
        let timeout = || Duration::from_millis(self.turns.sleep_timeout_ms(&self.node, self.clock.monotonic()));
        // Requests that arrive during a write join the next batch. A slow write, as on a full disk, may take hours, and polling
        // for events is then no cheaper than being woken.
        if self.turns.is_journal_busy() && self.load.write_age(Instant::now()) < WRITE_POLL_MAX {
            return SleepPlan { timeout: timeout().min(SleepPlan::WRITING.timeout), ..SleepPlan::WRITING };
        }
        match self.turns.awaited_producers(&self.node) {
            0 => {
                let preparation = self.load.until_preparation(Instant::now()).unwrap_or(Duration::MAX);
                SleepPlan { timeout: timeout().min(preparation), sleep: Sleep::AnyEvent }
            }
            publishers => {
                SleepPlan { timeout: self.turns.linger(self.begun.elapsed()), sleep: Sleep::Lingering { publishers } }
            }
        }
    }

    fn handle(&mut self, now: Now, event: Event) {
        match event {
            Event::Peer { frame, permit } => {
                self.node.handle_peer_frame(now, *frame);
                drop(permit);
            }
            Event::AdmissionRequest { peer, apply_version_max } => {
                self.node.handle_admission_request(now, peer, apply_version_max);
            }
            Event::JournalPrepared => self.load.set_may_prepare(true),
            Event::JournalWritten { ready_number, took, may_prepare } => {
                self.load.end_write(Instant::now(), took);
                self.load.set_may_prepare(may_prepare);
                self.turns.journal_written(&mut self.node, now, self.begun.elapsed(), took, ready_number);
            }
            Event::SegmentsWritten { ticket } => {
                self.is_flush_requested = false;
                self.node.handle_segments_written(now, ticket);
            }
            Event::CheckpointWritten { log_index, written } => {
                self.node.handle_checkpoint_written(now, log_index, written);
            }
            Event::CheckpointDeferred { log_index } => self.node.handle_checkpoint_deferred(now, log_index),
            Event::CatchUpDone { done } => self.node.handle_catch_up_done(now, done),
            Event::Damaged { range, copy } => self.node.handle_damage(now, range, copy),
            Event::Disk { state } => self.node.handle_disk(now, state),
            Event::ReadDone { ticket, result } => self.node.handle_read(now, ticket, result),
            Event::Connected { connection, sender } => {
                self.senders.insert(connection, sender);
                self.node.handle_stream(now, connection, StreamInput::Open);
            }
            Event::Stream { connection, input } => {
                if matches!(input, StreamInput::Close) {
                    self.senders.remove(&connection);
                }
                self.node.handle_stream(now, connection, input);
            }
            Event::Query { query, responder: reply_to } => {
                self.last_query_id += 1;
                self.queries.insert(self.last_query_id, reply_to);
                self.node.handle_query(now, self.last_query_id, query);
            }
            Event::Call { id, call, responder } => {
                self.calls.insert(id, responder);
                self.node.handle_call(now, id, *call);
            }
            Event::CallAbandoned { id } => {
                if self.calls.remove(&id).is_none() {
                    self.channels.peers.inboxes.send_to_host(HostEvent::CallAbandoned { id });
                }
                self.node.handle_call_abandoned(now, id);
            }
            Event::DetachedCall { call } => self.node.handle_detached_call(now, *call),
            Event::Gauges { responder: reply_to } => {
                // The requester may be gone.
                let _ = reply_to.send(self.node.gauges());
            }
            Event::BeginShutdown if self.node.has_peers() => self.node.handle_begin_shutdown(now),
            Event::BeginShutdown => {}
            Event::Stop => self.turns.stop(&mut self.node, now),
        }
    }

    fn dispatch_outputs(&mut self, now: Now) {
        let shard = self.node.shard_id();
        self.has_outputs = false;

        while !self.has_outputs
            && let Some(output) = self.node.poll_output(now)
        {
            match output {
                Output::Journal { ready_number, batch } => self.begin_write(ready_number, batch),
                Output::Segments { ticket, work } => self.channels.segments.send(SegmentJob::Work { ticket, work }),
                Output::CatchUp { work } => self.channels.segments.send(SegmentJob::CatchUp { work }),
                Output::Checkpoint { meta, snapshot, holds } => {
                    let job = SegmentJob::Checkpoint { meta, snapshot, holds };
                    self.channels.segments.send(job);
                }
                Output::Membership { membership, nodes } => {
                    self.channels.peers.set_incarnations(shard, &nodes);
                    self.send_to_journal(JournalJob::Membership { membership });
                }
                Output::ReleaseJournal { log_index, keep_bytes, spares } => {
                    self.send_to_journal(JournalJob::Release { log_index, keep_bytes, spares });
                }
                Output::Read { ticket, job } => {
                    self.channels.reads.send(ReadTask { ticket, job });
                }
                Output::Replies { .. }
                | Output::PullEnded { .. }
                | Output::Notice { .. }
                | Output::Deliveries { .. }
                | Output::StreamBroken { .. } => self.send_to_connection(now, output),
                Output::Query { query, reply } => {
                    if let Some(reply_to) = self.queries.remove(&query) {
                        // The requester may be gone.
                        let _ = reply_to.send(*reply);
                    }
                }
                Output::GroupExpired { topic, group, dropped } => {
                    tracing::info!(topic, group, dropped, "group deleted: idle for longer than its expire_idle_ms");
                }
                Output::DelaysAdvanced { ms } => {
                    tracing::info!(ms, "delays count the time without a leader that only the wall clock measured");
                }
                Output::SendPeer { to, message } => self.channels.peers.send(to, shard, PeerFrame::Log(message)),
                Output::SendCatchUp { to, message } => self.channels.peers.send(to, shard, PeerFrame::CatchUp(message)),
                Output::SendCalls { to, frame } => self.channels.peers.send(to, shard, PeerFrame::Calls(frame)),
                Output::Announce(announcement) => self.channels.peers.announce(shard, announcement),
                Output::Misrouted { id, call } => self.pass_to_host(id, call),
                Output::Call { id, reply } => self.reply_to_call(now, id, reply),
                Output::Role { is_leader, leader, epoch } => {
                    self.publish_leadership();
                    self.log_role(is_leader, leader, epoch);
                }
            }
        }
    }

    /// Queues a journal write. A large one ends the turn, so that the standby thread applies the previous batch meanwhile.
    fn begin_write(&mut self, ready_number: u64, batch: JournalBatch) {
        self.turns.journal_begun();
        let bytes = batch.entries.iter().map(|entry| entry.data.len()).sum();
        self.load.begin_write(Instant::now(), bytes, self.node.has_peers());
        self.send_to_journal(JournalJob::Append { ready_number, batch });

        if self.load.is_heavy() && !self.node.has_peers() && self.node.has_unapplied_entries() {
            self.has_outputs = true;
            self.channels.events.request_turn();
        }
    }

    /// Sends a reply, or releases its messages if the caller has gone.
    fn reply_to_call(&mut self, now: Now, id: u64, reply: CallReply) {
        // The caller may look at the catalog next, and must not find it older than the reply.
        self.publish_catalog();
        if let Some(responder) = self.calls.remove(&id) {
            self.channels.wake_batcher.add_reply(responder, reply);
        } else if let Some(release) = reply.release() {
            self.node.handle_detached_call(now, release);
        }
    }

    fn pass_to_host(&mut self, id: u64, call: Box<UnfinishedCall>) {
        if let Some(responder) = self.calls.remove(&id) {
            self.channels.peers.inboxes.send_to_host(HostEvent::Call { id, call, responder });
        }
    }

    /// Passes on the catalog and the node table, if they have changed.
    fn publish_catalog(&mut self) {
        let State { catalog, nodes, placement, .. } = self.node.shard().state();
        if placement.is_in_use() && !std::mem::replace(&mut self.is_host_told, true) {
            self.channels.peers.inboxes.send_to_host(HostEvent::Sharded(self.node.overview()));
        }
        if std::mem::replace(&mut self.table_version, nodes.version) != nodes.version {
            self.channels.peers.set_table(Arc::clone(nodes));
        }
        if !Arc::ptr_eq(catalog, &self.catalog) {
            self.catalog = Arc::clone(catalog);
            self.status.set_catalog(Arc::clone(catalog));
        }
    }

    /// Notifies the node of queries whose caller has gone.
    fn note_abandoned_queries(&mut self, now: Now) {
        let gone: Vec<u64> =
            self.queries.iter().filter(|(_, reply_to)| reply_to.is_closed()).map(|(query_id, _)| *query_id).collect();
        for query_id in gone {
            self.queries.remove(&query_id);
            self.node.handle_query_abandoned(now, query_id);
        }
    }

    /// Sends an output to its connection, unless that is gone, and notifies the node if it reads deliveries too slowly.
    fn send_to_connection(&mut self, now: Now, output: Output) {
        let Ok((connection, mut message)) = output.for_connection() else { return };
        let Some(sender) = self.senders.get(&connection) else { return };
        let is_delivery = matches!(message, ToConnection::Deliveries { .. });

        if let ToConnection::Broken(end) = &mut message
            && self.status.reaches_other_shard()
        {
            end.refusal = end.refusal.take().map(|failure| blame_shard(self.node.shard_id(), failure));
        }

        match sender.send(self.node.shard_id(), message) {
            Ok(waker) => self.channels.wake_batcher.add(waker),
            Err(ToConnection::Deliveries { subscription, messages, .. }) => {
                self.node.handle_refused(now, connection, subscription, &messages);
            }
            Err(_) => {}
        }

        let queued_bytes = sender.queued_bytes();
        if is_delivery && self.turns.congest(&mut self.node, now, connection, queued_bytes) {
            for sibling in sender.siblings().into_iter().filter(|sibling| self.senders.contains_key(sibling)) {
                self.turns.congest(&mut self.node, now, sibling, queued_bytes);
            }
        }
    }

    fn publish_leadership(&self) {
        self.channels.events.set_following(!self.node.is_leader());

        let (leader, is_catching_up, peers) = (self.node.leader(), self.node.is_catching_up(), self.node.peers());
        let divergence = self.node.divergence().map(|failure| format!("{}: {}", failure.code.name(), failure.message));

        let fence = self.node.fence().map(|failure| failure.message);
        if fence != self.status.leadership().fence {
            match &fence {
                Some(reason) => tracing::error!("{reason}"),
                None => tracing::info!("no longer split from its peers; this node serves again"),
            }
        }

        self.status.set_leadership(LeadershipStatus { leader, is_catching_up, divergence, fence, peers });
    }

    /// Logs a new conflict with the leader's log.
    fn log_conflict(&mut self) {
        let conflict = self.node.conflict();
        if std::mem::replace(&mut self.conflict, conflict) == conflict {
            return;
        }
        if let Some(failure) = self.node.divergence() {
            tracing::error!("{}: {}", failure.code.name(), failure.message);
        } else if let Some(Conflict::Lost { log_index }) = conflict {
            tracing::error!(
                "this node acknowledged log entry {log_index} and no longer has it, so its data directory is an older \
                 copy; rebuilding from peers, not voting or acknowledging until done"
            );
        }
    }

    fn publish_status(&mut self) {
        self.publish_catalog();
        self.status.apply_version.store(self.node.shard().state().defaults().apply_version, Ordering::Relaxed);
        self.status.is_outdated.store(self.node.shard().state().is_outdated(), Ordering::Relaxed);
        self.status.is_draining.store(self.node.is_draining(), Ordering::Relaxed);
        let is_ready = self.node.is_ready();
        self.status.is_ready.store(is_ready, Ordering::Relaxed);
        if self.status.is_rejoining.swap(self.node.is_rejoining(), Ordering::Relaxed) && !self.node.is_rejoining() {
            tracing::info!("rebuild from peers complete; voting and acknowledging again");
        }
        self.status.quorum_state.store(self.node.quorum_state(), Ordering::Relaxed);
        if is_ready && !self.is_ready_reported {
            self.is_ready_reported = true;
            self.warn_of_initial_values();
            // The receiver may have timed out.
            let _ = self.channels.ready.try_send(messages(&self.node));
        }
    }
}

/// The most events handled before the clock is read and the outputs are polled again.
const EVENTS_PER_TURN: usize = 512;
/// Deliveries to a connection pause above 4 MiB of backlog (two default windows), until it has read most of it.
pub(super) const SLOW_READER: SlowReader = SlowReader { congested_bytes: 4 << 20, relieved_bytes: 1 << 20 };
/// Once a journal write has taken this long, the loop stops polling and sleeps as usual.
const WRITE_POLL_MAX: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests;
