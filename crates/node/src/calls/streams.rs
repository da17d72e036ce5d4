//! The origin's side of streams: holds a connection's inputs until a leader can take them, and reports when the stream breaks.
//!
//! # Invariants
//! 1. A stream reaches at most one leadership, over at most one link, and passes its inputs on in order.
//! 2. A stream with queued inputs is in `waiting`.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::refusal::not_leader;
use mortarmq_calls::{Failure, Reply, Request, Response, StreamEnd, StreamInput, StreamOutput, ToLeader};
use mortarmq_types::{ConnectionId, MonotonicTime, Mutant};

use super::router::{Leader, Router, View};
use super::{Effect, overloaded};
use crate::api::address::Address;
use crate::api::output::Output;

/// The streams of this node's clients.
#[derive(Debug, Default)]
pub(super) struct Streams {
    all: BTreeMap<ConnectionId, Stream>,
    /// The streams on the link.
    remote: BTreeSet<ConnectionId>,
    /// The streams with queued inputs, and since when.
    waiting: BTreeMap<ConnectionId, MonotonicTime>,
    /// Since when streams have waited in vain for a leader.
    leaderless_since: Option<MonotonicTime>,
}

#[derive(Debug, Default)]
struct Stream {
    route: Route,
    queue: Vec<StreamInput>,
    /// The requests that this node answered before the stream had a route.
    answered: u64,
    /// The requests that were passed to the leader.
    sent: u64,
    /// The replies that are expected on the link.
    awaited: u64,
    /// Bytes of deliveries that have left the link since the last [`ToLeader::Taken`].
    unreported_bytes: u64,
    /// Whether the client reads too slowly. This outlives a break.
    is_congested: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Route {
    /// Nothing was passed to a leader yet.
    #[default]
    Unbound,
    Local,
    Remote,
    /// Inputs are dropped until the next [`StreamInput::Open`], because they were sent without knowledge of the break.
    Broken,
}

impl Streams {
    fn stream(&mut self, connection: ConnectionId) -> &mut Stream {
        self.all.get_mut(&connection).expect("a connection is listed only while it is open")
    }

    fn on_route(&self, route: Route) -> Vec<ConnectionId> {
        self.all.iter().filter(|(_, stream)| stream.route == route).map(|(connection, _)| *connection).collect()
    }

    fn queued_bytes(&self) -> usize {
        let inputs = self.waiting.keys().flat_map(|connection| &self.all[connection].queue);
        inputs.flat_map(StreamInput::requests).map(Request::held_bytes).sum()
    }

    pub(super) fn check(&self) {
        for (connection, stream) in &self.all {
            assert_eq!(stream.route == Route::Remote, self.remote.contains(connection), "invariant 1: {stream:?}");
            assert_ne!(stream.queue.is_empty(), self.waiting.contains_key(connection), "invariant 2: {stream:?}");
        }
    }
}

impl Router {
    /// Handles an event of a client's connection.
    pub(crate) fn handle_stream(&mut self, view: &View, connection: ConnectionId, input: StreamInput) {
        if matches!(input, StreamInput::Open) {
            let stream = self.streams.all.entry(connection).or_default();
            assert!(matches!(stream.route, Route::Unbound | Route::Broken), "invariant 1: {stream:?} is opened again");
            stream.route = Route::Unbound;
            return;
        }

        let holds_writes = self.holds_writes(view);
        let Some(stream) = self.streams.all.get_mut(&connection) else { return };
        match stream.route {
            _ if matches!(input, StreamInput::Close) => self.close_stream(view, connection),
            Route::Broken => {}
            Route::Local | Route::Remote if stream.queue.is_empty() && !holds_writes => {
                self.pass_on(view, connection, input);
            }
            Route::Unbound
                if stream.queue.is_empty()
                    && let Some(replies) = local_replies(view, &input) =>
            {
                stream.answered += replies.len() as u64;
                self.effects.push_back(Effect::Output(Output::Replies { connection, replies }));
            }
            Route::Unbound | Route::Local | Route::Remote => {
                stream.queue.push(input);
                self.streams.waiting.entry(connection).or_insert(view.now);
                self.flush(view, connection);
            }
        }
    }

    /// A client has begun or ceased to read too slowly.
    pub(crate) fn handle_congestion(&mut self, view: &View, connection: ConnectionId, is_congested: bool) {
        self.streams.stream(connection).is_congested = is_congested;
        self.report_flow(view, connection);
    }

    pub(crate) fn has_stream(&self, connection: ConnectionId) -> bool {
        self.streams.all.contains_key(&connection)
    }

    /// Whether a stream expects a reply from another node.
    pub(crate) fn awaits_replies(&self) -> bool {
        self.streams.remote.iter().any(|connection| self.streams.all[connection].awaited > 0)
    }

    /// The number of connections that this node does not serve itself.
    pub(crate) fn unserved_clients(&self) -> usize {
        self.streams.all.values().filter(|stream| stream.route != Route::Local).count()
    }

    /// Forgets a connection. Its queued requests are dropped: nobody awaits them, and no connection's limit covers them any more.
    fn close_stream(&mut self, view: &View, connection: ConnectionId) {
        let mut queue = std::mem::take(&mut self.streams.stream(connection).queue);
        queue.retain(|input| input.requests().is_empty());
        for input in queue.into_iter().chain([StreamInput::Close]) {
            self.pass_on(view, connection, input);
        }

        self.streams.all.remove(&connection);
        self.streams.remote.remove(&connection);
        self.streams.waiting.remove(&connection);
    }

    pub(super) fn flush_waiting(&mut self, view: &View) {
        for connection in self.streams.waiting.clone().into_keys() {
            self.flush(view, connection);
        }
    }

    /// Passes on a stream's queue, if a leader can take it.
    fn flush(&mut self, view: &View, connection: ConnectionId) {
        let is_bound = self.streams.stream(connection).route != Route::Unbound;
        if self.holds_writes(view) || !(is_bound || self.bind(view, connection)) {
            return;
        }

        self.streams.waiting.remove(&connection);
        for input in std::mem::take(&mut self.streams.stream(connection).queue) {
            self.pass_on(view, connection, input);
        }
    }

    /// Opens a stream on the leader. Returns whether that was possible.
    fn bind(&mut self, view: &View, connection: ConnectionId) -> bool {
        let route = match view.leader {
            Leader::Local { .. } => Route::Local,
            Leader::Remote { .. } if view.fence.is_none() => {
                let is_usable =
                    self.link.as_ref().is_some_and(|link| link.is_confirmed && link.paused_until <= view.now);
                // The leader answers this at once, and needs it for the first delivery.
                if self.link.is_none() || (is_usable && self.streams.remote.is_empty()) {
                    self.send(view, &ToLeader::Clock(view.now));
                }
                if !is_usable {
                    return false;
                }

                self.streams.remote.insert(connection);
                Route::Remote
            }
            Leader::Remote { .. } | Leader::Unknown => return false,
        };

        self.streams.stream(connection).route = route;
        self.pass_on(view, connection, StreamInput::Open);
        if self.streams.stream(connection).is_congested {
            self.report_flow(view, connection);
        }
        true
    }

    fn pass_on(&mut self, view: &View, connection: ConnectionId, input: StreamInput) {
        let stream = self.streams.stream(connection);
        stream.sent += input.requests().len() as u64;

        match stream.route {
            Route::Local => self.effects.push_back(Effect::Stream(Address::Client(connection), input)),
            Route::Remote => {
                let ordered = input.requests().iter().filter(|request| !matches!(request, Request::Pull { .. }));
                stream.awaited += ordered.map(Request::reply_slots).sum::<u64>();
                self.send_input(view, connection, input);
            }
            Route::Unbound | Route::Broken => {}
        }
    }

    /// Sends an input. If the link is too far behind, publishes only keep their place in the order of replies (failure rule 9).
    fn send_input(&mut self, view: &View, connection: ConnectionId, input: StreamInput) {
        match input {
            StreamInput::Requests(requests) if self.backlog() as u64 > self.max_pending_bytes => {
                for request in requests {
                    let item = match &request {
                        Request::Publish(run) | Request::Transaction { run, .. } => {
                            ToLeader::Shed { connection, slots: run.count }
                        }
                        Request::Commit { run: Some(_), .. } => ToLeader::Shed { connection, slots: 1 },
                        _ => ToLeader::Stream(connection, StreamInput::Requests(vec![request])),
                    };
                    self.send(view, &item);
                }
            }
            input => self.send(view, &ToLeader::Stream(connection, input)),
        }
    }

    /// Tells the leader how the client keeps up with its deliveries.
    fn report_flow(&mut self, view: &View, connection: ConnectionId) {
        let stream = self.streams.stream(connection);
        let is_congested = stream.is_congested;
        let bytes = std::mem::take(&mut stream.unreported_bytes);

        match stream.route {
            Route::Local => self.effects.push_back(Effect::Congestion(Address::Client(connection), is_congested)),
            Route::Remote => self.send(view, &ToLeader::Taken { connection, bytes, is_congested }),
            Route::Unbound | Route::Broken => {}
        }
    }

    /// Passes an output from the link to its client.
    pub(super) fn handle_output(&mut self, view: &View, connection: ConnectionId, mut output: StreamOutput) {
        let Some(stream) = self.streams.all.get_mut(&connection) else { return };
        if let StreamOutput::Replies(replies) = &output {
            // P11: a pipeline relies on one reply per slot.
            let Some(awaited) = stream.awaited.checked_sub(replies.len() as u64) else { return self.close_link(view) };
            stream.awaited = awaited;
        }

        stream.unreported_bytes += output.delivery_bytes();
        if stream.unreported_bytes >= REPORT_BYTES {
            self.report_flow(view, connection);
        }

        if Mutant::LeaseCountsFromArrival.is_on() {
            output.shift_lease_times(view.now.get().cast_signed());
        }
        self.effects.push_back(Effect::Output(Output::for_client(connection, output)));
    }

    /// The leader has closed a stream before a transfer, and waits for the acknowledgment.
    pub(super) fn handle_closed(&mut self, view: &View, connection: ConnectionId, admitted: u64) {
        if let Some(link) = &mut self.link {
            link.paused_until = view.now.after_ms(TRANSFER_MS);
            link.channel.keep_alive();
        }

        if self.streams.remote.contains(&connection) {
            self.streams.stream(connection).sent = admitted;
            self.break_stream(connection, StreamEnd::default());
        }
    }

    /// The leader has closed a stream that needs another shard.
    pub(super) fn handle_cut(&mut self, connection: ConnectionId) {
        if self.has_stream(connection) {
            self.break_stream(connection, StreamEnd { is_cut: true, ..StreamEnd::default() });
        }
    }

    /// The same, if this node is the leader.
    pub(crate) fn cut_local(&mut self, connection: ConnectionId) {
        self.effects.push_back(Effect::Stream(Address::Client(connection), StreamInput::Close));
        self.handle_cut(connection);
    }

    pub(super) fn break_local_streams(&mut self) {
        for connection in self.streams.on_route(Route::Local) {
            self.effects.push_back(Effect::Stream(Address::Client(connection), StreamInput::Close));
            self.break_stream(connection, StreamEnd::default());
        }
    }

    pub(super) fn break_remote_streams(&mut self) {
        for connection in self.streams.on_route(Route::Remote) {
            self.break_stream(connection, StreamEnd::default());
        }
    }

    fn break_stream(&mut self, connection: ConnectionId, end: StreamEnd) {
        let stream = self.streams.stream(connection);
        let end = StreamEnd { admitted: stream.answered + stream.sent, ..end };
        *stream = Stream { route: Route::Broken, is_congested: stream.is_congested, ..Stream::default() };

        self.streams.remote.remove(&connection);
        self.streams.waiting.remove(&connection);
        self.effects.push_back(Effect::Output(Output::StreamBroken { connection, end }));
    }

    /// Ends the streams that have waited for a leader for at least `waited_ms`.
    fn refuse_waiting(&mut self, view: &View, waited_ms: u64, failure: &Failure) {
        let leaderless_ms = self.streams.leaderless_since.map_or(0, |since| view.now.since_ms(since));
        let is_isolated = leaderless_ms >= ISOLATED_MS || view.fence.is_some();

        for (connection, since) in self.streams.waiting.clone() {
            if self.streams.stream(connection).route == Route::Unbound && view.now.since_ms(since) >= waited_ms {
                self.break_stream(
                    connection,
                    StreamEnd { refusal: Some(failure.clone()), is_isolated, ..StreamEnd::default() },
                );
            }
        }
    }

    pub(super) fn tick_streams(&mut self, view: &View) {
        self.flush_waiting(view);
        self.probe_link(view);

        let oldest = self.streams.waiting.values().min().copied();
        let is_reached = match view.leader {
            Leader::Local { .. } => true,
            Leader::Remote { .. } => self.link.as_ref().map_or(oldest.is_none(), |link| link.is_confirmed),
            Leader::Unknown => false,
        };
        self.streams.leaderless_since = if is_reached { None } else { self.streams.leaderless_since.or(oldest) };

        if oldest.is_none() {
            return;
        }
        if let Some(fence) = &view.fence {
            self.refuse_waiting(view, 0, fence);
        } else if self.streams.queued_bytes() as u64 > self.max_pending_bytes {
            self.refuse_waiting(view, 0, &overloaded());
        } else if self.holds_writes(view) || view.awaits_transferee {
            self.refuse_waiting(view, self.timeout_ms, &not_leader(None));
        } else {
            self.refuse_waiting(view, self.timeout_ms.min(LEADERLESS_MS), &not_leader(None));
        }
    }

    /// Sends this node's clock while streams need the link, and closes a link on which nothing comes back.
    fn probe_link(&mut self, view: &View) {
        let is_wanted = !self.streams.waiting.is_empty() && matches!(view.leader, Leader::Remote { .. });
        let is_used = !self.streams.remote.is_empty();
        let Some(link) = &mut self.link else { return };
        if !is_used && !is_wanted {
            return;
        }

        link.channel.send(&ToLeader::Clock(view.now));
        // The window may be full.
        link.channel.keep_alive();

        link.silent_ticks += 1;
        if link.silent_ticks > SILENT_TICKS_MAX || (is_used && view.fence.is_some()) {
            self.close_link(view);
        }
    }
}

/// The replies to an input whose requests need no leader.
fn local_replies(view: &View, input: &StreamInput) -> Option<Vec<Reply>> {
    let StreamInput::Requests(requests) = input else { return None };

    let reply = |request: &Request| match request {
        Request::Ping => Some(Reply { position: view.position, result: Ok(Response::Pong) }),
        Request::Refused(failure) => Some(Reply { position: view.position, result: Err(failure.clone()) }),
        _ => None,
    };
    requests.iter().map(reply).collect()
}

/// An election is shorter, so the node is probably cut off, and its clients should try another one.
pub(crate) const LEADERLESS_MS: u64 = 1000;
/// Longer than a failover (P12).
const ISOLATED_MS: u64 = 3000;
/// A transfer has succeeded or failed after this time.
const TRANSFER_MS: u64 = 700;
/// Two seconds. The leader answers every tick, but its frames may queue behind log entries.
const SILENT_TICKS_MAX: u32 = 40;
/// A small part of a stream's window, so that a client that keeps up never fills it.
const REPORT_BYTES: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use mortarmq_types::{Epoch, NodeId, Position};
    use std::assert_matches;

    use super::*;
    use crate::api::config::NodeConfig;

    #[test]
    fn p11_surplus_reply_breaks_stream() {
        let view = View {
            now: MonotonicTime::ZERO,
            position: Position::default(),
            leader: Leader::Remote { raft_id: 9, epoch: Epoch::new(1) },
            has_replica: true,
            holds_writes: false,
            awaits_transferee: false,
            fence: None,
        };
        let connection = ConnectionId::new(1);
        let mut router = Router::new(&NodeConfig::new(NodeId::ZERO, [0; 16], 1));
        router.send(&view, &ToLeader::Clock(view.now));
        router.streams.all.insert(connection, Stream { route: Route::Remote, ..Stream::default() });

        let pong = Reply { position: view.position, result: Ok(Response::Pong) };
        router.handle_output(&view, connection, StreamOutput::Replies(vec![pong]));
        assert_matches!(router.effects.make_contiguous(), [Effect::Output(Output::StreamBroken { .. })]);
    }
}
