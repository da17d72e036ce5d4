//! Request forwarding: a follower passes its clients' requests to the leader and relays the responses.
//!
//! The requests that one node forwards in one epoch form a stream: they are numbered, accepted by the leader in order and exactly
//! once, and answered by number. `message.rs` and `codec.rs` define the messages, `requests.rs` is the forwarder's
//! side and `streams.rs` the leader's. This file connects both to the node. See docs/internals/replication.md.

pub(crate) mod codec;
pub(crate) mod message;
pub(crate) mod requests;
pub(crate) mod streams;

use mortarmq_types::Position;
use mortarmq_wire::ErrorCode;

use crate::api::address::{Address, ReplySlot, StreamOutput};
use crate::api::config::Now;
use crate::api::output::Output;
use crate::api::refusal::{back_pressure, unknown};
use crate::api::reply::Reply;
use crate::api::request::Request;
use crate::cluster::forward::message::{ForwardBody, ForwardMessage, StreamId, forwardable};
use crate::cluster::forward::requests::Resolution;
use crate::node::Node;
use crate::write::proposer::Parked;

impl Node {
    /// Handles a forwarding message from a peer. Drops it if it is for another node or epoch.
    pub fn handle_forward(&mut self, now: Now, message: ForwardMessage) {
        self.turn(now);
        let is_known = self.engine.base.replica.members().may_speak(message.from);
        if message.to != self.engine.base.config.raft_id()
            || !is_known
            || message.stream.epoch != self.engine.base.leadership.epoch
        {
            return;
        }
        match message.body {
            ForwardBody::Ask { first, answered, requests } if self.is_leader() => {
                let key = (message.from, message.stream.incarnation);
                let Some(taken) = self.leader_state_mut().streams.take(key, first, answered, requests) else { return };
                if taken.is_new {
                    self.engine.connections.open(taken.connection);
                }
                // Admit the requests like any client's. The connection id routes the responses back to the stream.
                taken.requests.into_iter().for_each(|request| self.admit(now, taken.connection, request));
            }
            ForwardBody::Answers { taken, answers }
                if message.stream.incarnation == self.engine.base.config.node_incarnation =>
            {
                for told in self.cluster.forwarded.answered(now.monotonic, taken, answers) {
                    self.tell_forwarded(told);
                }
            }
            ForwardBody::Ask { .. } | ForwardBody::Answers { .. } => {}
        }
    }

    /// Forwards a request if this node is not the leader and one is known or expected. Otherwise returns the request.
    pub(crate) fn forward(&mut self, now: Now, to: ReplySlot, request: Request) -> Option<Request> {
        let has_leader =
            self.engine.base.leadership.leader.is_some() || self.cluster.transfers.awaits_transferee(now.monotonic);
        if self.is_leader() || !has_leader || is_streams(to.address) {
            return Some(request);
        }
        let Some(is_repeatable) = forwardable(&request) else { return Some(request) };
        if self.cluster.forwarded.has_room(&request, self.engine.base.config.max_pending_bytes) {
            self.cluster.forwarded.push(now.monotonic, (to.address, to.slot), request, is_repeatable);
        } else {
            let failure =
                back_pressure("too many requests are being forwarded to the leader; nothing was stored: retry");
            self.engine.respond_all(to, request.reply_slots(), &failure);
        }
        None
    }

    /// After a leadership change, sends the pending requests to the new leader or responds to them.
    pub(crate) fn restart_forwarding(&mut self, now: Now) {
        let (lost, kept) = self.cluster.forwarded.begin_anew(self.leading.is_some());
        lost.into_iter().for_each(|told| self.tell_forwarded(told));
        for kept in kept {
            // This node is now the leader, so it serves the request itself.
            self.admit_at(now, ReplySlot { address: kept.connection, slot: kept.slot }, kept.request);
        }
    }

    /// Runs the timeout and retransmission timers of forwarded requests.
    pub(crate) fn tick_forwarded(&mut self, now: Now) {
        let mut timeout_ms = self.engine.base.config.publish_timeout_ms;
        if self.engine.base.leadership.leader.is_none() && !self.cluster.transfers.awaits_transferee(now.monotonic) {
            timeout_ms = timeout_ms.min(LEADERLESS_TIMEOUT_MS);
        }
        for told in self.cluster.forwarded.tick(now.monotonic, timeout_ms) {
            self.tell_forwarded(told);
        }
    }

    /// The next forwarding message to send.
    pub(crate) fn poll_forward(&mut self, now: Now) -> Option<Output> {
        let (to, stream, body) = if let Some(leader) = &mut self.leading {
            let ((to, incarnation), body) = leader.streams.poll()?;
            (to, StreamId { incarnation, epoch: self.engine.base.leadership.epoch }, body)
        } else {
            let leader = self.engine.base.leadership.leader?;
            let to = self.engine.base.replica.leader().filter(|id| crate::api::config::node_of(*id) == leader)?;
            let body = if self.cluster.drain.holds_writes(now) {
                self.cluster.forwarded.poll_resend()
            } else {
                self.cluster.forwarded.poll()
            }?;
            (
                to,
                StreamId {
                    incarnation: self.engine.base.config.node_incarnation,
                    epoch: self.engine.base.leadership.epoch,
                },
                body,
            )
        };
        let message = ForwardMessage { from: self.engine.base.config.raft_id(), to, stream, body };
        Some(Output::SendForward { to: crate::api::config::node_of(to), message })
    }

    /// Buffers the responses to forwarded requests until they are sent.
    pub(crate) fn keep_for_forwarder(&mut self, connection: Address, output: StreamOutput) {
        if let StreamOutput::Replies(replies) = output {
            self.leader_state_mut().streams.collect(connection, replies);
        }
    }

    fn tell_forwarded(&mut self, told: Resolution) {
        let Resolution { connection, slot, places, replies } = told;
        let Some(replies) = replies else {
            let text = "the leader did not report the result; retry with the same sequence number: the message is \
                 stored at most once";
            let failure = unknown(ErrorCode::QuorumLost, text);
            for place in 0..places {
                // No state was read. This node's position would also raise those of later, already completed responses.
                let (position, result) = (Position::default(), Err(failure.clone()));
                self.engine
                    .connections
                    .respond(ReplySlot { address: connection, slot: slot + place }, Reply { position, result });
            }
            return;
        };
        for (place, reply) in (0..).zip(replies) {
            self.engine.connections.respond(ReplySlot { address: connection, slot: slot + place }, reply);
        }
    }

    /// Forwards a parked request to the next leader when leadership ends. Returns the request if it cannot be forwarded.
    pub(crate) fn forward_to_transferee(&mut self, now: Now, parked: Parked) -> Option<Parked> {
        let Parked { to: ReplySlot { address: connection, slot }, ref request, .. } = parked;
        if !self.cluster.transfers.awaits_transferee(now.monotonic) || is_streams(connection) {
            return Some(parked);
        }
        let Some(is_repeatable) = forwardable(request) else { return Some(parked) };
        if !self.cluster.forwarded.has_room(request, self.engine.base.config.max_pending_bytes) {
            return Some(parked);
        }
        self.cluster.forwarded.push(now.monotonic, (connection, slot), parked.request, is_repeatable);
        None
    }

    /// Asserts the invariants of forwarding.
    pub(crate) fn check_cluster(&self) {
        self.cluster.forwarded.check();
        if let Some(leader) = &self.leading {
            leader.streams.check();
        }
    }
}

/// Whether a connection represents a forwarding node rather than a client.
pub(crate) const fn is_streams(connection: Address) -> bool {
    matches!(connection, Address::Forwarder(_))
}

/// How long a forwarded request waits on a node that knows no leader. An election is shorter, so the node is probably cut off or
/// was removed, and its clients should try another one.
const LEADERLESS_TIMEOUT_MS: u64 = 1000;
