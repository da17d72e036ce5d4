//! Connects calls and streams to the subsystems that serve them.

use mortarmq_calls::{Call, Request, StreamOutput};
use mortarmq_types::ShardId;

use crate::api::announcement::Announcement;
use crate::api::call_frame::{CallFrame, FrameKind};
use crate::api::config::is_host;
use crate::api::config::{Now, node_of};
use crate::api::output::Output;
use crate::api::output::UnfinishedCall;
use crate::calls::router::{Leader, Router, View};
use crate::calls::serve::{Caller, Work};
use crate::calls::{CallCounts, Effect};
use crate::node::Node;

impl Node {
    /// Accepts a call. Its reply arrives as [`Output::Call`]. The id must be below 2^63 and new in this process.
    ///
    /// A call waits up to `publish_timeout_ms` for a leader and for its commit, and a receive also for its `wait_ms`.
    pub fn handle_call(&mut self, now: Now, id: u64, call: Call) {
        self.turn(now);
        self.with_router(now, |router, view| router.handle_call(view, id, UnfinishedCall::new(view.now, call)));
    }

    /// Makes a call whose reply nobody waits for, such as the release of messages that could not be sent.
    pub fn handle_detached_call(&mut self, now: Now, call: Call) {
        self.turn(now);
        self.with_router(now, |router, view| router.handle_detached_call(view, call));
    }

    /// The caller has gone, and the call gets no reply. A receive stops waiting and releases what it leased, and a redrive stops.
    /// A publish or settle may still take effect.
    pub fn handle_call_abandoned(&mut self, now: Now, id: u64) {
        self.turn(now);
        self.with_router(now, |router, view| router.handle_call_abandoned(view, id));
    }

    /// Returns the counters of calls.
    #[must_use]
    pub const fn call_counts(&self) -> CallCounts {
        CallCounts {
            leases_recovered: self.consumers.leases_recovered,
            channels_closed: self.calls.followers.silent_links,
            ..self.calls.router.counts
        }
    }

    /// Whether this node has accepted a call, or is serving one, that is not finished. Those of mirrors, which always wait for the next change, do not count.
    #[must_use]
    pub fn has_calls(&self) -> bool {
        self.calls.router.has_calls() || self.calls.served.count() > self.overviews.watchers()
    }

    /// Whether a write is in flight, whose caller would not learn its outcome if this node or the leader stopped now.
    #[must_use]
    pub fn has_writing_calls(&self) -> bool {
        self.calls.router.has_writing_calls()
    }

    /// Handles a frame of calls and streams. Drops it if it is for another node or epoch.
    pub(super) fn handle_call_frame(&mut self, now: Now, frame: &CallFrame) {
        self.turn(now);
        let replica = &self.engine.base.replica;
        if frame.to != replica.id() || !(is_host(frame.from) || replica.members().may_speak(frame.from)) {
            return;
        }
        if is_host(frame.from) {
            self.cluster.hosts.insert(node_of(frame.from), now.monotonic);
        }

        if frame.kind != FrameKind::Calls {
            self.with_router(now, |router, view| router.handle_frame(view, frame));
        } else if self.is_leader() && frame.channel_id.epoch == replica.epoch() {
            self.calls.followers.handle_frame(now.monotonic, frame, self.cluster.transfers.is_transferring());
            self.execute_routed(now);
        }
    }

    pub(super) fn tick_calls(&mut self, now: Now) {
        if !self.calls.begin_tick(now.monotonic) {
            return;
        }

        if now.monotonic >= self.calls.next_announcement {
            self.announce(now);
        }

        let view = self.view(now);
        self.calls.followers.tick();
        self.calls.router.tick(&view);
        self.execute_routed(now);
    }

    /// Tells the hosts of all nodes that this one leads, if any node has a host.
    pub(super) fn announce(&mut self, now: Now) {
        let base = &mut self.engine.base;
        let state = base.state();
        let has_hosts =
            base.config.shard != ShardId::ZERO || state.is_sharded() || state.nodes.has_nodes_without_replica();

        if base.is_ready() && has_hosts {
            self.calls.next_announcement = now.monotonic.after_ms(ANNOUNCEMENT_INTERVAL_MS);
            base.outputs
                .push(Output::Announce(Announcement { raft_id: base.replica.id(), epoch: base.replica.epoch() }));
        }
    }

    /// Moves calls and streams along that can make progress. Returns whether any did.
    pub(super) fn poll_calls(&mut self, now: Now) -> bool {
        match self.calls.served.poll(&mut self.engine.connections) {
            Some((Caller { channel: Some(channel), id }, reply)) => self.calls.followers.reply(channel, id, reply),
            Some((Caller { channel: None, id }, reply)) => {
                self.with_router(now, |router, view| router.attempt_ended(view, id, reply));
            }
            None if self.calls.router.has_work(self.position()) => self.with_router(now, Router::poll),
            None => return self.consumers.poll_overdue_takes(&mut self.engine, now),
        }
        true
    }

    /// The next frame for another node. Call it once all replies are routed.
    pub(super) fn poll_links(&mut self, now: Now) -> Option<Output> {
        if self.calls.followers.close_answered(&self.engine.connections, self.cluster.transfers.is_transferring()) {
            self.execute_routed(now);
        }

        let raft_id = self.engine.base.replica.id();
        let frame = self.calls.router.poll_frame().or_else(|| self.calls.followers.poll_frame(raft_id));
        frame.map(Output::from)
    }

    /// Advances a planned transfer, which waits for the hosts and streams whose requests would otherwise have an unknown outcome.
    pub(super) fn poll_transfer(&mut self, now: Now) -> bool {
        let followers = &mut self.calls.followers;
        let transfers = &self.cluster.transfers;
        followers.hold_hosts(transfers.is_planned());

        let are_origins_busy = if transfers.is_transferring() {
            !(followers.are_streams_closed() && self.engine.connections.are_clients_answered())
        } else {
            transfers.is_planned() && followers.has_busy_hosts()
        };
        self.cluster.poll_transfer(&mut self.engine, now, are_origins_busy)
    }

    /// Breaks all streams at a change of leader, before their requests fail. Their pipelines then repeat what is safe to repeat.
    pub(super) fn break_streams(&mut self, now: Now) {
        while let Some((address, replies)) = self.engine.connections.poll() {
            self.engine.base.outputs.send(address, StreamOutput::Replies(replies));
            self.consumers.open_gates(&mut self.engine, address);
        }

        self.calls.followers.end_leadership();
        self.with_router(now, Router::handle_role);
    }

    pub(super) fn with_router(&mut self, now: Now, input: impl FnOnce(&mut Router, &View)) {
        let view = self.view(now);
        input(&mut self.calls.router, &view);
        self.execute_routed(now);
    }

    fn view(&self, now: Now) -> View {
        let base = &self.engine.base;
        let leader = match base.replica.leader() {
            _ if base.is_leader() => Leader::Local { is_ready: base.serves_calls() },
            Some(raft_id) if base.leader() == Some(node_of(raft_id)) && raft_id != base.replica.id() => {
                Leader::Remote { raft_id, epoch: base.replica.epoch() }
            }
            Some(_) | None => Leader::Unknown,
        };

        View {
            now: now.monotonic,
            position: base.position(),
            leader,
            has_replica: true,
            holds_writes: self.cluster.drain.holds_writes(now) || self.cluster.transfers.is_transferring(),
            awaits_transferee: self.cluster.transfers.awaits_transferee(now.monotonic),
            fence: base.divergence().or_else(|| base.fence()),
        }
    }

    pub(super) fn execute_routed(&mut self, now: Now) {
        while let Some(effect) = self.calls.poll_effect() {
            match effect {
                Effect::Output(output) => self.engine.base.outputs.push(output),
                Effect::Call { caller, call, is_retry } => self.serve_call(now, caller, call, is_retry),
                Effect::Abandon(caller) => self.abandon_call(now, caller),
                // Their leases stay, because the replies may have arrived.
                Effect::LinkClosed(from, channel_id) => {
                    for caller in self.calls.served.callers_on(from, channel_id) {
                        self.abandon_call(now, caller);
                    }
                }
                Effect::Stream(address, input) => self.serve_stream(now, address, input),
                Effect::Congestion(address, is_congested) => {
                    self.consumers.set_congested(&mut self.engine, address, is_congested);
                }
            }
        }
    }

    fn serve_call(&mut self, now: Now, caller: Caller, mut call: Call, is_retry: bool) {
        let renewer = if let Call::Settle { renewer, .. } = &mut call { renewer.take() } else { None };
        match self.calls.served.begin(&mut self.engine, now, caller, call, self.cluster.transfers.is_transferring()) {
            Some(Work::Request(to, request)) => {
                if let (Some(worker), Request::SettleGroup { group, items }) = (renewer, &request) {
                    self.consumers.note_renewal(&self.engine.base, *group, &worker, items);
                }
                self.admit_at(now, to, request);
            }
            Some(Work::Receive(slot, receive)) => {
                self.consumers.admit_take(&mut self.engine, now, slot, receive, is_retry)
            }
            Some(Work::Query(id, query)) => self.handle_query(now, id, query),
            Some(Work::Admin(id, operation)) => self.handle_admin(now, id, operation),
            None => {}
        }
    }

    fn abandon_call(&mut self, now: Now, caller: Caller) {
        if let Some(query) = self.calls.served.abandon(&mut self.engine, &mut self.consumers, caller) {
            self.handle_query_abandoned(now, query);
        }
    }
}

/// A host gives a leader up after a second without an announcement.
const ANNOUNCEMENT_INTERVAL_MS: u64 = 200;
