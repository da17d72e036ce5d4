//! The leader's side of the links that carry its followers' calls and streams. Each stream is an ordinary entry in `Connections`.
//!
//! The leader closes a link whose follower has gone silent, so that it leases nothing to a dead node.
//!
//! # Invariants
//! 1. The admitted requests of a stream are a prefix of those that it carried.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mortarmq_calls::{CallReply, Request, StreamInput, StreamOutput, ToFollower, ToLeader};
use mortarmq_types::{ConnectionId, MonotonicTime, mutant};

use super::channel::Channel;
use super::follower_clock::FollowerClock;
use super::serve::Caller;
use super::{Effect, overloaded};
use crate::api::address::Address;
use crate::api::call_frame::{CallFrame, ChannelId, FrameKind, Segment};
use crate::api::config::is_host;
use crate::connections::Connections;

/// The links of this leadership. After each input, its owner executes [`Self::effects`].
#[derive(Debug, Default)]
pub(crate) struct Followers {
    links: BTreeMap<Process, Link>,
    /// The serial of each process's latest link, so that late frames cannot reopen a closed one.
    serials: BTreeMap<Process, u64>,
    /// The streams of all links, by the number of their address.
    streams: BTreeMap<u64, Stream>,
    last_stream: u64,
    /// The streams that admit no more requests, and close once the others are answered.
    closing: BTreeSet<u64>,

    pub(crate) effects: VecDeque<Effect>,
    pub(crate) silent_links: u64,
}

/// A follower's Raft id, and the incarnation of its process.
type Process = (u64, u64);

#[derive(Debug)]
struct Link {
    id: ChannelId,
    channel: Channel,
    /// Items that wait for space in the channel. Until they are encoded, deliveries of one message share its memory.
    queue: VecDeque<ToFollower>,
    /// The end offset and size of each unacknowledged item from the queue.
    unacked: VecDeque<(u64, usize)>,
    /// Their total size. Replies to calls do not count: they never wait, so they could keep the link full.
    unacked_bytes: usize,
    streams: BTreeMap<ConnectionId, u64>,
    clock: FollowerClock,
    /// The number of its calls that await their reply.
    open_calls: usize,
    silent_ticks: u32,
    heard_at: MonotonicTime,
    /// Since when each requester has waited for a frame: see [`Followers::probe`].
    probes: BTreeMap<u64, MonotonicTime>,
    is_congested: bool,
    /// Whether the follower may not have read a [`ToFollower::Closed`] yet.
    has_unread_close: bool,
    /// Whether a host was told to hold its writes, and whether it has answered.
    is_held: bool,
    is_drained: bool,
}

#[derive(Debug, Default)]
struct Stream {
    process: Process,
    /// The client's connection on the follower.
    connection: ConnectionId,
    admitted: u64,
    /// Bytes of deliveries that the follower has not reported as taken.
    unreported_bytes: u64,
    is_client_congested: bool,
    /// The state of its entry in `Connections`.
    is_congested: bool,
}

impl Followers {
    /// Handles a follower's frame of this epoch.
    pub(crate) fn handle_frame(&mut self, now: MonotonicTime, frame: &CallFrame, is_transferring: bool) {
        let id = frame.channel_id;
        let process = (frame.from, id.incarnation);
        if self.serials.get(&process).is_none_or(|serial| *serial < id.serial) {
            self.close_link(process);
            self.serials.insert(process, id.serial);
            self.links.insert(process, Link::new(id));
        }

        let Some(link) = self.links.get_mut(&process).filter(|link| link.id == id) else {
            let segment = Segment::default();
            let closed = CallFrame { from: frame.to, to: frame.from, kind: FrameKind::Closed, channel_id: id, segment };
            return self.effects.push_back(Effect::Output(closed.into()));
        };
        link.channel.handle(&frame.segment);
        link.silent_ticks = 0;
        link.heard_at = now;

        while let Some(item) = self.link(process).channel.next_item() {
            match item {
                Ok(item) if is_well_formed(&item) => self.handle_item(now, process, item, is_transferring),
                Ok(_) | Err(_) => return self.close_link(process),
            }
        }
        self.fill_channel(process);
    }

    fn handle_item(&mut self, now: MonotonicTime, process: Process, item: ToLeader, is_transferring: bool) {
        let link = self.link(process);
        let channel = Some((process.0, link.id));

        match item {
            ToLeader::Call { id, call, is_retry } => {
                link.open_calls += 1;
                self.effects.push_back(Effect::Call { caller: Caller { channel, id }, call, is_retry });
            }
            ToLeader::Abandon { id } => self.effects.push_back(Effect::Abandon(Caller { channel, id })),
            ToLeader::Clock(reading) => {
                link.clock.record(now, reading);
                link.channel.keep_alive();
            }
            ToLeader::Drained => link.is_drained = true,
            ToLeader::Stream(connection, StreamInput::Open) => self.open_stream(process, connection),
            // The follower may not know yet that the leader has closed a stream.
            ToLeader::Stream(connection, input) => {
                if matches!(input, StreamInput::Close) {
                    // No connection's limit covers its output any more.
                    link.queue.retain(|item| !matches!(item, ToFollower::Stream(to, _) if *to == connection));
                }

                let Some(&number) = link.streams.get(&connection) else { return };
                match input {
                    StreamInput::Close => self.close_stream(number),
                    StreamInput::Requests(requests) => self.admit(number, requests.len(), requests, is_transferring),
                    input => self.effects.push_back(Effect::Stream(Address::Stream(number), input)),
                }
            }
            ToLeader::Shed { connection, slots } => {
                let Some(&number) = link.streams.get(&connection) else { return };
                self.admit(number, 1, vec![Request::Refused(overloaded()); slots as usize], is_transferring);
            }
            ToLeader::Taken { connection, bytes, is_congested } => {
                let Some(&number) = link.streams.get(&connection) else { return };
                let stream = self.stream(number);
                stream.unreported_bytes = stream.unreported_bytes.saturating_sub(bytes);
                stream.is_client_congested = is_congested;
                self.update_congestion(number);
            }
        }
    }

    fn open_stream(&mut self, process: Process, connection: ConnectionId) {
        if let Some(&replaced) = self.link(process).streams.get(&connection) {
            self.close_stream(replaced);
        }

        self.last_stream += 1;
        let number = self.last_stream;
        self.link(process).streams.insert(connection, number);
        self.streams.insert(number, Stream { process, connection, ..Stream::default() });

        self.effects.push_back(Effect::Stream(Address::Stream(number), StreamInput::Open));
        self.update_congestion(number);
    }

    /// Admits requests that stand for `count` of the client's.
    fn admit(&mut self, number: u64, count: usize, requests: Vec<Request>, is_transferring: bool) {
        // Invariant 1 must also hold if the transfer fails.
        if is_transferring || self.closing.contains(&number) {
            self.closing.insert(number);
            return;
        }

        self.stream(number).admitted += count as u64;
        self.effects.push_back(Effect::Stream(Address::Stream(number), StreamInput::Requests(requests)));
    }

    /// Queues the reply to a call, unless its link has ended.
    pub(crate) fn reply(&mut self, (from, channel_id): (u64, ChannelId), id: u64, reply: CallReply) {
        if let Some(link) = self.links.get_mut(&(from, channel_id.incarnation)).filter(|link| link.id == channel_id) {
            link.open_calls -= 1;
            link.channel.send(&ToFollower::Reply(id, reply));
        }
    }

    /// Queues an output of a stream, unless that has ended.
    pub(crate) fn send(&mut self, now: MonotonicTime, number: u64, mut output: StreamOutput) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        stream.unreported_bytes += output.delivery_bytes();
        let Stream { process, connection, .. } = *stream;

        let link = self.link(process);
        let mut offset_ms = link.clock.offset_ms();
        mutant!(LeaseCountsFromArrival, offset_ms = -now.get().cast_signed());
        output.shift_lease_times(offset_ms);
        link.queue.push_back(ToFollower::Stream(connection, output));

        self.fill_channel(process);
        self.update_congestion(number);
    }

    /// Encodes a link's queue as far as there is space. A full link congests its streams until half of it is free.
    fn fill_channel(&mut self, process: Process) {
        let link = self.link(process);
        while let Some(&(end, bytes)) = link.unacked.front()
            && end <= link.channel.acked_bytes
        {
            link.unacked.pop_front();
            link.unacked_bytes -= bytes;
        }

        while link.unacked_bytes < LINK_BYTES_MAX
            && let Some(item) = link.queue.pop_front()
        {
            let start = link.channel.backlog();
            link.channel.send(&item);
            let end = link.channel.backlog();
            link.unacked.push_back((link.channel.acked_bytes + end as u64, end - start));
            link.unacked_bytes += end - start;
        }
        link.has_unread_close &= link.channel.backlog() > 0;

        let limit = if link.is_congested { LINK_BYTES_MAX / 2 } else { LINK_BYTES_MAX };
        let is_congested = link.unacked_bytes >= limit;
        if std::mem::replace(&mut link.is_congested, is_congested) != is_congested {
            for number in link.streams.clone().into_values() {
                self.update_congestion(number);
            }
        }
    }

    fn update_congestion(&mut self, number: u64) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let is_congested = stream.is_client_congested
            || stream.unreported_bytes >= STREAM_BYTES_MAX
            || self.links[&stream.process].is_congested;

        if std::mem::replace(&mut stream.is_congested, is_congested) != is_congested {
            self.effects.push_back(Effect::Congestion(Address::Stream(number), is_congested));
        }
    }

    /// Before a transfer, closes each stream whose replies have all been [sent](Self::send). Returns whether it closed any.
    pub(crate) fn close_answered(&mut self, connections: &Connections, is_transferring: bool) -> bool {
        if is_transferring {
            self.closing.extend(self.streams.keys());
        }
        if self.closing.is_empty() {
            return false;
        }

        let is_answered = |number: &u64| connections.is_answered(Address::Stream(*number));
        let answered: Vec<u64> = self.closing.iter().copied().filter(is_answered).collect();
        for number in &answered {
            let Stream { connection, admitted, .. } = self.streams[number];
            self.close_with(*number, ToFollower::Closed { connection, admitted });
        }
        !answered.is_empty()
    }

    /// Closes a stream that needs another shard.
    pub(crate) fn cut(&mut self, number: u64) {
        if let Some(stream) = self.streams.get(&number) {
            self.close_with(number, ToFollower::Cut(stream.connection));
        }
    }

    fn close_with(&mut self, number: u64, notice: ToFollower) {
        let process = self.streams[&number].process;
        self.close_stream(number);

        let link = self.link(process);
        link.queue.push_back(notice);
        link.has_unread_close = true;
        self.fill_channel(process);
    }

    /// Has the hosts hold their writes during a planned transfer, and send them again after one has failed.
    pub(crate) fn hold_hosts(&mut self, is_held: bool) {
        for (_, link) in self.links.iter_mut().filter(|((from, _), link)| is_host(*from) && link.is_held != is_held) {
            (link.is_held, link.is_drained) = (is_held, false);
            link.channel.send(&ToFollower::Hold(is_held));
        }
    }

    /// Whether a host that is to hold its writes may still have one in flight. One that has gone silent does not count.
    pub(crate) fn has_busy_hosts(&self) -> bool {
        self.links.values().any(|link| link.is_held && !link.is_drained && link.silent_ticks < HELD_SILENT_TICKS_MAX)
    }

    /// Whether every stream is closed, and its follower knows that.
    pub(crate) fn are_streams_closed(&self) -> bool {
        self.streams.is_empty() && !self.links.values().any(|link| link.has_unread_close)
    }

    /// Whether a stream's node has sent a frame since `requester` first asked. The link of a crashed node stays open for longer
    /// than its clients need to reconnect elsewhere.
    pub(crate) fn probe(&mut self, now: MonotonicTime, stream: u64, requester: u64) -> bool {
        let Some(link) = self.streams.get(&stream).and_then(|it| self.links.get_mut(&it.process)) else { return false };

        let is_alive = link.heard_at > *link.probes.entry(requester).or_insert(now);
        if is_alive {
            link.probes.remove(&requester);
        }
        is_alive
    }

    /// The next frame for a follower.
    pub(crate) fn poll_frame(&mut self, from: u64) -> Option<CallFrame> {
        self.links.iter_mut().find_map(|((to, _), link)| {
            let segment = link.channel.poll()?;
            Some(CallFrame { from, to: *to, kind: FrameKind::Replies, channel_id: link.id, segment })
        })
    }

    /// Runs the links' timers. Silence is counted in ticks, so that a stall of this node is not blamed on another.
    pub(crate) fn tick(&mut self) {
        let mut silent = Vec::new();
        for (process, link) in &mut self.links {
            link.channel.tick();
            link.probes.retain(|_, since| link.heard_at.since_ms(*since) < PROBE_KEPT_MS);

            let is_used = link.open_calls > 0 || !link.streams.is_empty() || link.channel.backlog() > 0;
            link.silent_ticks = if is_used { link.silent_ticks + 1 } else { 0 };
            if link.silent_ticks >= SILENT_TICKS_MAX {
                silent.push(*process);
            }
        }

        for process in silent {
            self.silent_links += 1;
            self.close_link(process);
        }
    }

    /// Drops all links when the leadership ends. Their calls end with it.
    pub(crate) fn end_leadership(&mut self) {
        while let Some(&number) = self.streams.keys().next() {
            self.close_stream(number);
        }
        self.links.clear();
        self.serials.clear();
    }

    fn close_link(&mut self, process: Process) {
        let Some(link) = self.links.remove(&process) else { return };
        for number in link.streams.into_values() {
            self.close_stream(number);
        }
        self.effects.push_back(Effect::LinkClosed(process.0, link.id));
    }

    fn close_stream(&mut self, number: u64) {
        if let Some(stream) = self.streams.remove(&number)
            && let Some(link) = self.links.get_mut(&stream.process)
        {
            link.streams.remove(&stream.connection);
        }
        self.closing.remove(&number);
        self.effects.push_back(Effect::Stream(Address::Stream(number), StreamInput::Close));
    }

    fn link(&mut self, process: Process) -> &mut Link {
        self.links.get_mut(&process).expect("a link outlives its streams")
    }

    fn stream(&mut self, number: u64) -> &mut Stream {
        self.streams.get_mut(&number).expect("a link lists only open streams")
    }
}

impl Link {
    fn new(id: ChannelId) -> Self {
        Self {
            id,
            channel: Channel::default(),
            queue: VecDeque::new(),
            unacked: VecDeque::new(),
            unacked_bytes: 0,
            streams: BTreeMap::new(),
            clock: FollowerClock::default(),
            heard_at: MonotonicTime::ZERO,
            probes: BTreeMap::new(),
            open_calls: 0,
            silent_ticks: 0,
            is_congested: false,
            has_unread_close: false,
            is_held: false,
            is_drained: false,
        }
    }
}

/// Checks the publishes of a stream, because their bytes enter the log unchanged (P11).
fn is_well_formed(item: &ToLeader) -> bool {
    let input = match item {
        ToLeader::Stream(_, input) => input,
        ToLeader::Shed { slots, .. } => return *slots <= SHED_SLOTS_MAX,
        _ => return true,
    };

    input.requests().iter().all(|request| match request {
        Request::Publish(run) => run.count > 0 && run.check().is_ok(),
        Request::Transaction { run, .. } => run.is_one_batch() && run.check().is_ok(),
        Request::Commit { run: Some(run), .. } => run.is_routes() && run.check().is_ok(),
        _ => true,
    })
}

/// More publishes than a connection can have in flight.
const SHED_SLOTS_MAX: u32 = 4096;
/// One second. A follower with open calls or streams sends a frame on every tick.
const SILENT_TICKS_MAX: u32 = 20;
/// Half a second, so that a transfer does not wait long for a node that has just stopped.
const HELD_SILENT_TICKS_MAX: u32 = 10;
/// The deliveries that may be on their way to one client.
const STREAM_BYTES_MAX: u64 = 4 << 20;
/// The unacknowledged output of streams at which a link is full.
const LINK_BYTES_MAX: usize = 16 << 20;
/// A requester that has not asked again by then has gone.
const PROBE_KEPT_MS: u64 = 5000;

#[cfg(test)]
mod tests {
    use mortarmq_calls::{Failure, Reply};
    use mortarmq_types::{Epoch, Position};

    use super::*;

    #[test]
    fn rule_9_only_open_streams_fill_link() {
        let now = MonotonicTime::ZERO;
        let position = Position::default();
        let id = ChannelId { epoch: Epoch::new(1), incarnation: 1, serial: 1 };
        let large = || Failure::new(overloaded().code, "x".repeat(LINK_BYTES_MAX));
        let mut followers = Followers::default();
        followers.links.insert((1, 1), Link { open_calls: 1, ..Link::new(id) });
        followers.open_stream((1, 1), ConnectionId::new(1));

        followers.reply((1, id), 1, CallReply { position, is_stale: false, result: Err(large()) });
        for queued in [0, 1] {
            followers.send(now, 1, StreamOutput::Replies(vec![Reply { position, result: Err(large()) }]));
            assert_eq!(followers.link((1, 1)).queue.len(), queued);
        }

        followers.handle_item(now, (1, 1), ToLeader::Stream(ConnectionId::new(1), StreamInput::Close), false);
        assert!(followers.link((1, 1)).queue.is_empty());
    }

    #[test]
    fn p11_shed_count_is_bounded() {
        let is_accepted = |slots| is_well_formed(&ToLeader::Shed { connection: ConnectionId::new(1), slots });
        assert_eq!([1024, u32::MAX].map(is_accepted), [true, false]);
    }
}
