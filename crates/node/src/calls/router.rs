//! Carries this node's calls and streams to the leader. It needs no replica: a [`View`] tells it where the leader is.
//!
//! Another node is reached over a link, which belongs to one process and one epoch, and delivers each item at most once.

use std::collections::VecDeque;

use mortarmq_calls::{CallReply, Failure, ToFollower, ToLeader};
use mortarmq_types::{Epoch, MonotonicTime, Position};

use super::channel::Channel;
use super::origin::Origin;
use super::streams::Streams;
use super::{CallCounts, Effect};
use crate::api::call_frame::{CallFrame, ChannelId, FrameKind};
use crate::api::config::NodeConfig;

/// The origin's side of calls and streams. After each input, its owner executes [`Self::effects`].
#[derive(Debug)]
pub(crate) struct Router {
    raft_id: u64,
    incarnation: u64,
    pub(super) timeout_ms: u64,
    pub(super) max_pending_bytes: u64,

    pub(super) origin: Origin,
    pub(super) streams: Streams,
    pub(super) link: Option<LeaderLink>,
    links_opened: u64,
    /// Whether the calls and streams that wait should try again.
    is_retry_due: bool,

    pub(crate) effects: VecDeque<Effect>,
    pub(crate) counts: CallCounts,
}

/// The shard, as this node knows it at one moment.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) now: MonotonicTime,
    pub(crate) position: Position,
    pub(crate) leader: Leader,
    /// Whether this node has a replica, which can answer a query without a leader.
    pub(crate) has_replica: bool,
    /// Whether a planned transfer holds new writes for the next leader.
    pub(crate) holds_writes: bool,
    /// Whether a transferee is about to lead.
    pub(crate) awaits_transferee: bool,
    /// The error for everything but a query, while this node must not serve.
    pub(crate) fence: Option<Failure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leader {
    Unknown,
    Local { is_ready: bool },
    Remote { raft_id: u64, epoch: Epoch },
}

#[derive(Debug)]
pub(super) struct LeaderLink {
    to: u64,
    id: ChannelId,
    pub(super) channel: Channel,
    /// Whether the leader has answered. Streams wait for that, so that a dead link makes no write `unknown`.
    pub(super) is_confirmed: bool,
    /// The ticks at which streams have needed the link since its last frame.
    pub(super) silent_ticks: u32,
    /// No stream opens before this time, because the leader has closed one for a transfer.
    pub(super) paused_until: MonotonicTime,
    hold: Hold,
}

/// A host's part in a planned transfer. A replica learns of one through Raft's links instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    None,
    /// New writes wait, and the leader waits for [`ToLeader::Drained`].
    Draining,
    Drained,
}

impl View {
    pub(super) const fn failed(&self, failure: Failure) -> CallReply {
        CallReply { position: self.position, is_stale: false, result: Err(failure) }
    }
}

impl Router {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            raft_id: config.raft_id(),
            incarnation: config.node_incarnation,
            timeout_ms: config.publish_timeout_ms,
            max_pending_bytes: config.max_pending_bytes,
            origin: Origin::default(),
            streams: Streams::default(),
            link: None,
            links_opened: 0,
            is_retry_due: false,
            effects: VecDeque::new(),
            counts: CallCounts::default(),
        }
    }

    /// Handles a frame from the leader.
    pub(crate) fn handle_frame(&mut self, view: &View, frame: &CallFrame) {
        let Some(link) = self.link.as_mut().filter(|link| link.id == frame.channel_id) else { return };
        if frame.kind == FrameKind::Closed {
            return self.close_link(view);
        }

        self.is_retry_due |= !link.is_confirmed;
        link.is_confirmed = true;
        link.silent_ticks = 0;
        link.channel.handle(&frame.segment);

        while let Some(item) = self.link.as_mut().and_then(|link| link.channel.next_item()) {
            match item {
                Ok(ToFollower::Reply(id, reply)) => self.attempt_ended(view, id, reply),
                Ok(ToFollower::Stream(connection, output)) => self.handle_output(view, connection, output),
                Ok(ToFollower::Closed { connection, admitted }) => self.handle_closed(view, connection, admitted),
                Ok(ToFollower::Cut(connection)) => self.handle_cut(connection),
                Ok(ToFollower::Hold(is_held)) => self.handle_hold(is_held),
                Err(_) => self.close_link(view),
            }
        }
    }

    fn handle_hold(&mut self, is_held: bool) {
        if let Some(link) = &mut self.link {
            link.hold = if is_held { Hold::Draining } else { Hold::None };
        }
        self.retry();
    }

    /// Whether a planned transfer holds new writes for the next leader.
    pub(super) fn holds_writes(&self, view: &View) -> bool {
        view.holds_writes || self.link.as_ref().is_some_and(|link| link.hold != Hold::None)
    }

    /// The leader or the epoch has changed.
    pub(crate) fn handle_role(&mut self, view: &View) {
        self.close_link(view);
        self.break_local_streams();
        self.retry();
    }

    /// Has the calls and streams that wait try again at the next poll.
    pub(crate) const fn retry(&mut self) {
        self.is_retry_due = true;
    }

    /// Runs the timers. Silence is counted in ticks, so that a stall of this node is not blamed on another.
    pub(crate) fn tick(&mut self, view: &View) {
        let has_calls = self.has_calls();
        if let Some(link) = &mut self.link {
            link.channel.tick();
            if has_calls {
                link.channel.keep_alive();
            }
        }

        self.time_out_calls(view);
        self.tick_streams(view);
        self.retry();
    }

    /// Whether [`Self::poll`] has anything to do.
    pub(crate) fn has_work(&self, applied: Position) -> bool {
        self.is_retry_due || self.origin.next_synced(applied).is_some()
    }

    pub(crate) fn poll(&mut self, view: &View) {
        if !self.finish_sync(view) && std::mem::take(&mut self.is_retry_due) {
            self.attempt_unsent(view);
            self.flush_waiting(view);
        }
    }

    /// The next frame for the leader.
    pub(crate) fn poll_frame(&mut self) -> Option<CallFrame> {
        let is_drained =
            self.link.as_ref()?.hold == Hold::Draining && !self.has_writing_calls() && !self.awaits_replies();
        let link = self.link.as_mut()?;
        if is_drained {
            link.hold = Hold::Drained;
            link.channel.send(&ToLeader::Drained);
        }

        let segment = link.channel.poll()?;
        Some(CallFrame { from: self.raft_id, to: link.to, kind: FrameKind::Calls, channel_id: link.id, segment })
    }

    /// Sends an item if another node leads, and opens the link if necessary.
    pub(crate) fn send(&mut self, view: &View, item: &ToLeader) {
        if self.link.is_none()
            && let Leader::Remote { raft_id, epoch, .. } = view.leader
        {
            self.links_opened += 1;
            self.link = Some(LeaderLink {
                to: raft_id,
                id: ChannelId { epoch, incarnation: self.incarnation, serial: self.links_opened },
                channel: Channel::default(),
                is_confirmed: false,
                silent_ticks: 0,
                paused_until: MonotonicTime::ZERO,
                hold: Hold::None,
            });
        }

        if let Some(link) = &mut self.link {
            link.channel.send(item);
        }
    }

    /// The bytes that the leader has not acknowledged.
    pub(super) fn backlog(&self) -> usize {
        self.link.as_ref().map_or(0, |link| link.channel.backlog())
    }

    /// Ends the link. Its streams break, and its calls are retried or reported as `unknown`.
    pub(super) fn close_link(&mut self, view: &View) {
        if self.link.take().is_some() {
            self.break_remote_streams();
            self.interrupt_remote_calls(view);
        }
    }

    /// Asserts the invariants of calls and streams.
    pub(crate) fn check(&self) {
        self.origin.check();
        self.streams.check();
    }
}
