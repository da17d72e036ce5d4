//! The links that carry calls from a follower to the leader, and the replies back.
//!
//! A link belongs to one process and one epoch, and delivers each call at most once. When it ends, the calls without a reply
//! have an unknown outcome. The leader closes a link whose follower has gone silent, so that it leases nothing to a dead node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::channel::{Channel, Segment};
use super::frame::{CallFrame, FrameKind, LinkId};
use super::serve::Caller;
use crate::api::call::{Call, CallReply};
use crate::api::config::{Now, node_of};
use crate::api::output::Output;
use crate::node::Node;

/// An item that a follower sends. The leader sends pairs of a call's id and its reply.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum ToLeader {
    /// A call, and whether an earlier attempt may have taken effect.
    Call { id: u64, call: Call, is_retry: bool },
    /// The caller has gone. The call still gets a reply.
    Abandon { id: u64 },
}

/// A follower's link to the leader.
#[derive(Debug)]
pub(super) struct Uplink {
    /// The leader's Raft id.
    to: u64,
    id: LinkId,
    pub(super) channel: Channel,
}

/// The leader's links, by the follower's Raft id and process. A closed link stays, so that late frames cannot reopen it.
#[derive(Debug, Default)]
pub(crate) struct Downlinks(BTreeMap<(u64, u64), Downlink>);

#[derive(Debug)]
struct Downlink {
    id: LinkId,
    /// `None` once it is closed.
    channel: Option<Channel>,
    /// The number of its calls that await their reply.
    open_calls: usize,
    silent_ticks: u32,
}

impl Downlinks {
    /// Queues a reply, unless its link has ended.
    pub(super) fn reply(&mut self, (from, link): (u64, LinkId), id: u64, reply: &CallReply) {
        if let Some(found) = self.0.get_mut(&(from, link.incarnation)).filter(|found| found.id == link)
            && let Some(channel) = &mut found.channel
        {
            found.open_calls -= 1;
            channel.send(&(id, reply));
        }
    }
}

impl Node {
    /// Handles a frame of calls or replies. Drops it if it is for another node or epoch.
    pub fn handle_call_frame(&mut self, now: Now, frame: CallFrame) {
        self.turn(now);
        let is_known = self.replica.members().may_speak(frame.from);
        if frame.to != self.config.raft_id() || !is_known || frame.link.epoch != self.replica.epoch() {
            return;
        }
        match frame.kind {
            FrameKind::Calls => self.take_calls(now, &frame),
            _ if self.calls.uplink.as_ref().is_none_or(|uplink| uplink.id != frame.link) => {}
            FrameKind::Replies => self.take_replies(now, &frame.segment),
            FrameKind::Closed => self.close_uplink(now),
        }
    }

    fn take_calls(&mut self, now: Now, frame: &CallFrame) {
        let Some(leader) = &mut self.leading else { return };
        let (key, link) = ((frame.from, frame.link.incarnation), (frame.from, frame.link));
        let known = leader.downlinks.0.get(&key).map(|known| known.id);
        if known.is_none_or(|known| known.serial < frame.link.serial) {
            let channel = Some(Channel::default());
            leader.downlinks.0.insert(key, Downlink { id: frame.link, channel, open_calls: 0, silent_ticks: 0 });
            known.into_iter().for_each(|replaced| self.abandon_link(now, (frame.from, replaced)));
        }
        let downlink = self.leader_state_mut().downlinks.0.get_mut(&key).expect("inserted above");
        let Some(channel) = downlink.channel.as_mut().filter(|_| downlink.id == frame.link) else {
            let closed = self.frame_to(frame.from, FrameKind::Closed, frame.link, Segment::default());
            return self.outputs.push_back(closed);
        };
        channel.handle(&frame.segment);
        downlink.silent_ticks = 0;
        let items = std::iter::from_fn(|| channel.next_item::<ToLeader>()).collect::<Result<Vec<_>, _>>();
        let Ok(items) = items else {
            downlink.channel = None;
            return self.abandon_link(now, link);
        };
        downlink.open_calls += items.iter().filter(|item| matches!(item, ToLeader::Call { .. })).count();
        for item in items {
            match item {
                ToLeader::Call { id, call, is_retry } => {
                    self.serve_call(now, Caller { link: Some(link), id }, call, is_retry)
                }
                ToLeader::Abandon { id } => self.abandon_served(now, Caller { link: Some(link), id }),
            }
        }
    }

    fn take_replies(&mut self, now: Now, segment: &Segment) {
        let Some(Uplink { channel, .. }) = &mut self.calls.uplink else { return };
        channel.handle(segment);
        match std::iter::from_fn(|| channel.next_item::<(u64, CallReply)>()).collect::<Result<Vec<_>, _>>() {
            Ok(replies) => replies.into_iter().for_each(|(id, reply)| self.attempt_ended(now, id, reply)),
            Err(_) => self.close_uplink(now),
        }
    }

    /// The link to the leader, opened if necessary; `None` unless another node is known to lead.
    pub(super) fn uplink(&mut self) -> Option<&mut Uplink> {
        let to = self.replica.leader().filter(|to| *to != self.replica.id() && self.leader() == Some(node_of(*to)))?;
        if self.calls.uplink.is_none() {
            self.calls.links_opened += 1;
            let (incarnation, serial) = (self.config.node_incarnation, self.calls.links_opened);
            let id = LinkId { epoch: self.replica.epoch(), incarnation, serial };
            self.calls.uplink = Some(Uplink { to, id, channel: Channel::default() });
        }
        self.calls.uplink.as_mut()
    }

    /// Ends the link to the leader. Its calls are retried or reported as `unknown`.
    pub(crate) fn close_uplink(&mut self, now: Now) {
        if self.calls.uplink.take().is_some() {
            self.interrupt_remote_calls(now);
        }
    }

    /// The next frame to send.
    pub(crate) fn poll_links(&mut self) -> Option<Output> {
        if let Some(uplink) = &mut self.calls.uplink {
            let (to, id, segment) = (uplink.to, uplink.id, uplink.channel.poll()?);
            return Some(self.frame_to(to, FrameKind::Calls, id, segment));
        }
        let mut links = self.leading.as_mut()?.downlinks.0.iter_mut();
        let (to, id, segment) =
            links.find_map(|((to, _), link)| Some((*to, link.id, link.channel.as_mut()?.poll()?)))?;
        Some(self.frame_to(to, FrameKind::Replies, id, segment))
    }

    /// Runs the links' timers. Silence is counted in ticks, so that a stall of this node is not blamed on another.
    pub(super) fn tick_links(&mut self, now: Now) {
        if let Some(uplink) = &mut self.calls.uplink {
            uplink.channel.tick();
            if !self.calls.origin.is_idle() {
                uplink.channel.keep_alive();
            }
        }
        let mut closed = Vec::new();
        for ((from, _), link) in self.leading.iter_mut().flat_map(|leader| &mut leader.downlinks.0) {
            let Some(channel) = &mut link.channel else { continue };
            channel.tick();
            link.silent_ticks = if link.open_calls > 0 || channel.backlog() > 0 { link.silent_ticks + 1 } else { 0 };
            if link.silent_ticks >= SILENT_TICKS_MAX {
                link.channel = None;
                self.calls.counts.links_closed += 1;
                closed.push((*from, link.id));
            }
        }
        closed.into_iter().for_each(|link| self.abandon_link(now, link));
    }

    fn frame_to(&self, to: u64, kind: FrameKind, link: LinkId, segment: Segment) -> Output {
        Output::SendCalls { to: node_of(to), frame: CallFrame { from: self.config.raft_id(), to, kind, link, segment } }
    }
}

/// One second. A follower with open calls sends a frame on every tick.
const SILENT_TICKS_MAX: u32 = 20;
