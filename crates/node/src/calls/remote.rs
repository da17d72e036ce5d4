//! The links that carry calls from a follower to the leader, and the replies back.
//!
//! A link belongs to one process and one epoch, and delivers each call at most once. When it ends, the calls without a reply
//! have an unknown outcome. The leader closes a link whose follower has gone silent, so that it leases nothing to a dead node.

use std::collections::BTreeMap;

use mortarmq_calls::{CallReply, ToFollower, ToLeader};

use super::channel::{Channel, Segment};
use super::frame::{CallFrame, ChannelId, FrameKind};
use super::serve::Caller;
use crate::api::config::{Now, node_of};
use crate::api::output::Output;
use crate::node::Node;

/// A follower's link to the leader.
#[derive(Debug)]
pub(super) struct LeaderChannel {
    /// The leader's Raft id.
    to: u64,
    id: ChannelId,
    pub(super) channel: Channel,
}

/// The leader's links, by the follower's Raft id and process. A closed link stays, so that late frames cannot reopen it.
#[derive(Debug, Default)]
pub(crate) struct FollowerChannels(BTreeMap<(u64, u64), FollowerChannel>);

#[derive(Debug)]
struct FollowerChannel {
    id: ChannelId,
    /// `None` once it is closed.
    channel: Option<Channel>,
    /// The number of its calls that await their reply.
    open_calls: usize,
    silent_ticks: u32,
}

impl FollowerChannels {
    /// Queues a reply, unless its link has ended.
    pub(super) fn reply(&mut self, (from, channel_id): (u64, ChannelId), id: u64, reply: CallReply) {
        if let Some(found) = self.0.get_mut(&(from, channel_id.incarnation)).filter(|found| found.id == channel_id)
            && let Some(channel) = &mut found.channel
        {
            found.open_calls -= 1;
            channel.send(&ToFollower(id, reply));
        }
    }
}

impl Node {
    /// Handles a frame of calls or replies. Drops it if it is for another node or epoch.
    pub fn handle_call_frame(&mut self, now: Now, frame: CallFrame) {
        self.turn(now);
        let is_known = self.engine.base.replica.members().may_speak(frame.from);
        if frame.to != self.engine.base.config.raft_id()
            || !is_known
            || frame.channel_id.epoch != self.engine.base.replica.epoch()
        {
            return;
        }
        match frame.kind {
            FrameKind::Calls => self.receive_calls(now, &frame),
            _ if self.calls.leader_channel.as_ref().is_none_or(|upstream| upstream.id != frame.channel_id) => {}
            FrameKind::Replies => self.receive_replies(now, &frame.segment),
            FrameKind::Closed => self.close_leader_channel(now),
        }
    }

    fn receive_calls(&mut self, now: Now, frame: &CallFrame) {
        let Some(leader) = &mut self.leading else { return };
        let (key, channel_id) = ((frame.from, frame.channel_id.incarnation), (frame.from, frame.channel_id));
        let known = leader.follower_channels.0.get(&key).map(|known| known.id);
        if known.is_none_or(|known| known.serial < frame.channel_id.serial) {
            let channel = Some(Channel::default());
            leader
                .follower_channels
                .0
                .insert(key, FollowerChannel { id: frame.channel_id, channel, open_calls: 0, silent_ticks: 0 });
            known.into_iter().for_each(|replaced| self.abandon_channel(now, (frame.from, replaced)));
        }
        let follower = self.leader_state_mut().follower_channels.0.get_mut(&key).expect("inserted above");
        let Some(channel) = follower.channel.as_mut().filter(|_| follower.id == frame.channel_id) else {
            let closed = self.frame_to(frame.from, FrameKind::Closed, frame.channel_id, Segment::default());
            return self.engine.base.outputs.push(closed);
        };
        channel.handle(&frame.segment);
        follower.silent_ticks = 0;
        let items = std::iter::from_fn(|| channel.next_item::<ToLeader>()).collect::<Result<Vec<_>, _>>();
        let Ok(items) = items else {
            follower.channel = None;
            return self.abandon_channel(now, channel_id);
        };
        follower.open_calls += items.iter().filter(|item| matches!(item, ToLeader::Call { .. })).count();
        for item in items {
            match item {
                ToLeader::Call { id, call, is_retry } => {
                    self.serve_call(now, Caller { channel: Some(channel_id), id }, call, is_retry)
                }
                ToLeader::Abandon { id } => self.abandon_served(now, Caller { channel: Some(channel_id), id }),
            }
        }
    }

    fn receive_replies(&mut self, now: Now, segment: &Segment) {
        let Some(LeaderChannel { channel, .. }) = &mut self.calls.leader_channel else { return };
        channel.handle(segment);
        match std::iter::from_fn(|| channel.next_item::<ToFollower>()).collect::<Result<Vec<_>, _>>() {
            Ok(replies) => replies.into_iter().for_each(|ToFollower(id, reply)| self.attempt_ended(now, id, reply)),
            Err(_) => self.close_leader_channel(now),
        }
    }

    /// The link to the leader, opened if necessary; `None` unless another node is known to lead.
    pub(super) fn leader_channel(&mut self) -> Option<&mut LeaderChannel> {
        let to = self
            .engine
            .base
            .replica
            .leader()
            .filter(|to| *to != self.engine.base.replica.id() && self.leader() == Some(node_of(*to)))?;
        if self.calls.leader_channel.is_none() {
            self.calls.channels_opened += 1;
            let (incarnation, serial) = (self.engine.base.config.node_incarnation, self.calls.channels_opened);
            let id = ChannelId { epoch: self.engine.base.replica.epoch(), incarnation, serial };
            self.calls.leader_channel = Some(LeaderChannel { to, id, channel: Channel::default() });
        }
        self.calls.leader_channel.as_mut()
    }

    /// Ends the link to the leader. Its calls are retried or reported as `unknown`.
    pub(crate) fn close_leader_channel(&mut self, now: Now) {
        if self.calls.leader_channel.take().is_some() {
            self.interrupt_remote_calls(now);
        }
    }

    /// The next frame to send.
    pub(crate) fn poll_channels(&mut self) -> Option<Output> {
        if let Some(upstream) = &mut self.calls.leader_channel {
            let (to, id, segment) = (upstream.to, upstream.id, upstream.channel.poll()?);
            return Some(self.frame_to(to, FrameKind::Calls, id, segment));
        }
        let mut links = self.leading.as_mut()?.follower_channels.0.iter_mut();
        let (to, id, segment) =
            links.find_map(|((to, _), channel_id)| Some((*to, channel_id.id, channel_id.channel.as_mut()?.poll()?)))?;
        Some(self.frame_to(to, FrameKind::Replies, id, segment))
    }

    /// Runs the links' timers. Silence is counted in ticks, so that a stall of this node is not blamed on another.
    pub(super) fn tick_channels(&mut self, now: Now) {
        if let Some(upstream) = &mut self.calls.leader_channel {
            upstream.channel.tick();
            if !self.calls.origin.is_idle() {
                upstream.channel.keep_alive();
            }
        }
        let mut closed = Vec::new();
        for ((from, _), channel_id) in self.leading.iter_mut().flat_map(|leader| &mut leader.follower_channels.0) {
            let Some(channel) = &mut channel_id.channel else { continue };
            channel.tick();
            channel_id.silent_ticks =
                if channel_id.open_calls > 0 || channel.backlog() > 0 { channel_id.silent_ticks + 1 } else { 0 };
            if channel_id.silent_ticks >= SILENT_TICKS_MAX {
                channel_id.channel = None;
                self.calls.counts.channels_closed += 1;
                closed.push((*from, channel_id.id));
            }
        }
        closed.into_iter().for_each(|channel_id| self.abandon_channel(now, channel_id));
    }

    fn frame_to(&self, to: u64, kind: FrameKind, channel_id: ChannelId, segment: Segment) -> Output {
        Output::SendCalls {
            to: node_of(to),
            frame: CallFrame { from: self.engine.base.config.raft_id(), to, kind, channel_id, segment },
        }
    }
}

/// One second. A follower with open calls sends a frame on every tick.
const SILENT_TICKS_MAX: u32 = 20;
