//! Per-connection state: response ordering and subscriptions.
//!
//! # Invariants
//! 1. Responses are sent in request order, regardless of the order in which they complete.
//! 2. Positions reported to a connection never decrease (P10), with two exceptions. A command's result carries its
//!    exact position even after a slower response, or it would appear later than a delivery that it caused. A relay
//!    connection, which carries many clients of another node, gets every position unchanged.

use mortarmq_types::{ConnectionId, MemberId, PathId, Position};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::api::output::Output;
use crate::api::reply::{Reply, Response};
use crate::api::request::Unsent;
use crate::calls::serve::CALLS;
use crate::write::returning_producers::ReturningProducers;

/// All connections of the node.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    open: BTreeMap<ConnectionId, Connection>,
    /// Connections with responses to send.
    with_replies: BTreeSet<ConnectionId>,
    /// Responses on the connection [`CALLS`], by slot. They leave in the order in which they complete.
    call_replies: VecDeque<(u64, Reply)>,
    returning: ReturningProducers,
}

/// One connection.
#[derive(Debug, Default)]
struct Connection {
    /// The slot of the next request.
    next_slot: u64,
    /// The slot whose response is sent next.
    head: u64,
    /// Reorder buffer: responses that completed out of order, indexed from `head`.
    reorder_buffer: VecDeque<Option<CompletedReply>>,
    /// Responses that are ready to send.
    replies: Vec<Reply>,
    /// The round in which its last publish was acknowledged; cleared if it publishes again in that round.
    acked_round: u64,
    /// The highest position reported so far.
    reported: Position,
    /// Whether it carries requests forwarded by another node.
    is_relay: bool,
    /// Whether it reads too slowly. Meanwhile it gets no new leases, and no records are read for it.
    is_congested: bool,
    /// Whether it is being evicted for reading too slowly.
    is_evicted: bool,
    /// Deliveries that it did not accept while closing. On eviction they are released; otherwise its members keep them.
    refused: Vec<(PathId, Vec<Unsent>)>,
    /// Its subscriptions.
    subscriptions: BTreeMap<u16, (PathId, MemberId)>,
}

/// A completed response that waits for earlier ones.
#[derive(Debug)]
struct CompletedReply {
    reply: Reply,
    /// Whether its position is that of its command, and so must not be raised.
    is_exact: bool,
}

impl Connections {
    pub(crate) fn open(&mut self, connection: ConnectionId) {
        self.open.insert(connection, Connection::default());
    }

    /// Opens a connection for the requests that another node forwards.
    pub(crate) fn open_relay(&mut self, connection: ConnectionId) {
        self.open.insert(connection, Connection { is_relay: true, ..Connection::default() });
    }

    /// Closes a connection and returns the members that were subscribed on it; `None` if it was not open.
    pub(crate) fn close(&mut self, connection: ConnectionId) -> Option<Vec<(PathId, MemberId)>> {
        self.with_replies.remove(&connection);
        let closed = self.open.remove(&connection)?;
        self.returning.note_closed(closed.acked_round);
        Some(closed.subscriptions.into_values().collect())
    }

    pub(crate) fn is_open(&self, connection: ConnectionId) -> bool {
        self.open.contains_key(&connection)
    }

    /// The member behind a subscription.
    pub(crate) fn member(&self, connection: ConnectionId, subscription: u16) -> Option<(PathId, MemberId)> {
        self.open.get(&connection)?.subscriptions.get(&subscription).copied()
    }

    /// All subscriptions of a connection, with their members.
    pub(crate) fn subscriptions(&self, connection: ConnectionId) -> Vec<(u16, (PathId, MemberId))> {
        let all = self.open.get(&connection).into_iter().flat_map(|open| &open.subscriptions);
        all.map(|(subscription, member)| (*subscription, *member)).collect()
    }

    /// Adds a subscription. Returns whether the connection is open.
    pub(crate) fn subscribe(
        &mut self,
        connection: ConnectionId,
        subscription: u16,
        member: (PathId, MemberId),
    ) -> bool {
        self.open.get_mut(&connection).map(|open| open.subscriptions.insert(subscription, member)).is_some()
    }

    pub(crate) fn unsubscribe(&mut self, connection: ConnectionId, subscription: u16) {
        if let Some(open) = self.open.get_mut(&connection) {
            open.subscriptions.remove(&subscription);
        }
    }

    /// Records whether a connection reads too slowly. Returns whether it is open.
    pub(crate) fn set_congested(&mut self, connection: ConnectionId, is_congested: bool) -> bool {
        self.open.get_mut(&connection).map(|open| open.is_congested = is_congested).is_some()
    }

    /// Remembers deliveries that a closing connection did not accept.
    pub(crate) fn keep_refused(&mut self, connection: ConnectionId, path: PathId, unsent: Vec<Unsent>) {
        if let Some(open) = self.open.get_mut(&connection) {
            open.refused.push((path, unsent));
        }
    }

    /// Marks a connection as evicted for reading too slowly, and returns the deliveries that it did not accept.
    pub(crate) fn evict(&mut self, connection: ConnectionId) -> Option<Vec<(PathId, Vec<Unsent>)>> {
        let open = self.open.get_mut(&connection)?;
        open.is_evicted = true;
        Some(std::mem::take(&mut open.refused))
    }

    pub(crate) fn is_congested(&self, connection: ConnectionId) -> bool {
        self.open.get(&connection).is_some_and(|open| open.is_congested || open.is_evicted)
    }

    pub(crate) fn is_evicted(&self, connection: ConnectionId) -> bool {
        self.open.get(&connection).is_some_and(|open| open.is_evicted)
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Ends the subscriptions of all connections, and returns them.
    pub(crate) fn take_subscriptions(&mut self) -> Vec<(ConnectionId, u16)> {
        let of = |(id, open): (&ConnectionId, &mut Connection)| {
            let taken = std::mem::take(&mut open.subscriptions);
            let id = *id;
            taken.into_keys().map(move |subscription| (id, subscription))
        };
        self.open.iter_mut().flat_map(of).collect()
    }

    /// Reserves a connection's next `count` response slots and returns the first; `None` if the connection is closed.
    pub(crate) fn take_slots(&mut self, connection: ConnectionId, count: u64, publishes: bool) -> Option<u64> {
        let open = self.open.get_mut(&connection)?;
        if publishes {
            self.returning.note_published(&mut open.acked_round);
        }
        let slot = open.next_slot;
        open.next_slot += count;
        Some(slot)
    }

    /// Queues a response that is based on the current state. Responses to closed connections are dropped.
    pub(crate) fn respond(&mut self, connection: ConnectionId, slot: u64, reply: Reply) {
        self.enqueue(connection, slot, CompletedReply { reply, is_exact: false });
    }

    /// Queues the result of a command, with the command's exact position.
    pub(crate) fn respond_applied(&mut self, connection: ConnectionId, slot: u64, reply: Reply) {
        self.enqueue(connection, slot, CompletedReply { reply, is_exact: true });
    }

    fn enqueue(&mut self, connection: ConnectionId, slot: u64, completed: CompletedReply) {
        let is_publish = matches!(completed.reply.result, Ok(Response::Published(_) | Response::PublishedBatch(_)));
        if connection == CALLS {
            if is_publish || matches!(completed.reply.result, Ok(Response::Settled(_))) {
                self.returning.note_call_acked();
            }
            return self.call_replies.push_back((slot, completed.reply));
        }
        let Some(open) = self.open.get_mut(&connection) else { return };
        if is_publish {
            self.returning.note_acked(&mut open.acked_round);
        }
        if open.enqueue(slot, completed) {
            self.with_replies.insert(connection);
        }
    }

    /// Records that a call arrived which needs a batch.
    pub(crate) const fn note_call_arrived(&mut self) {
        self.returning.note_call_arrived();
    }

    /// Records that a batch leased messages to a receive, whose caller is expected back with their acks.
    pub(crate) const fn note_call_acked(&mut self) {
        self.returning.note_call_acked();
    }

    /// Takes the next response to a call.
    pub(crate) fn poll_call_reply(&mut self) -> Option<(u64, Reply)> {
        self.call_replies.pop_front()
    }

    /// Starts a new round: a batch was applied, and its responses follow.
    pub(crate) const fn begin_round(&mut self) {
        self.returning.begin_round();
    }

    /// The number of connections acknowledged in this round that are expected to publish again soon and have not yet.
    pub(crate) const fn awaited_producers(&self) -> u64 {
        self.returning.awaited()
    }

    /// Whether the response in this slot has left the reorder buffer.
    pub(crate) fn has_responded(&self, connection: ConnectionId, slot: u64) -> bool {
        self.open.get(&connection).is_none_or(|open| open.head > slot)
    }

    /// Takes the responses that are ready for one connection.
    pub(crate) fn poll(&mut self) -> Option<Output> {
        let connection = self.with_replies.pop_first()?;
        let replies = std::mem::take(&mut self.open.get_mut(&connection)?.replies);
        Some(Output::Replies { connection, replies })
    }
}

impl Connection {
    /// Queues a response. Returns whether any response is ready to send.
    fn enqueue(&mut self, slot: u64, completed: CompletedReply) -> bool {
        assert!(slot >= self.head && slot < self.next_slot, "invariant 1: slot {slot} gets one response, in order");
        if slot == self.head && self.reorder_buffer.is_empty() {
            self.release(completed);
            return true;
        }
        let index = usize::try_from(slot - self.head).expect("a connection has a bounded number of open requests");
        if self.reorder_buffer.len() <= index {
            self.reorder_buffer.resize_with(index + 1, || None);
        }
        assert!(self.reorder_buffer[index].is_none(), "invariant 1: slot {slot} already has a response");
        self.reorder_buffer[index] = Some(completed);
        while let Some(Some(_)) = self.reorder_buffer.front() {
            if let Some(Some(completed)) = self.reorder_buffer.pop_front() {
                self.release(completed);
            }
        }
        if self.reorder_buffer.is_empty() {
            // An idle connection must not keep the capacity of its largest burst.
            self.reorder_buffer = VecDeque::new();
        }
        !self.replies.is_empty()
    }

    /// Releases the next response. Unless it is exact, its position is raised to the highest reported, where it is still valid.
    fn release(&mut self, CompletedReply { mut reply, is_exact }: CompletedReply) {
        self.head += 1;
        let before = self.reported;
        self.reported = before.max(reply.position);
        if !self.is_relay && !is_exact {
            reply.position = self.reported;
        }
        assert!(
            self.is_relay || is_exact || reply.position >= before,
            "invariant 2, P10: a position went back from {before:?}"
        );
        self.replies.push(reply);
    }
}

#[cfg(test)]
mod tests {
    use super::Connections;
    use crate::api::output::Output;
    use crate::api::reply::{Reply, Response};
    use mortarmq_types::{CommitIndex, ConnectionId, Epoch, Position};

    fn reply(number: u64) -> Reply {
        let position = Position { epoch: Epoch::ZERO, commit_index: CommitIndex::new(number) };
        Reply { position, result: Ok(Response::Pong) }
    }

    fn sent(connections: &mut Connections) -> Vec<u64> {
        let mut numbers = Vec::new();
        while let Some(Output::Replies { replies, .. }) = connections.poll() {
            numbers.extend(replies.iter().map(|reply| reply.position.commit_index.get()));
        }
        numbers
    }

    #[test]
    fn relay_gets_exact_positions() {
        let mut connections = Connections::default();
        let id = ConnectionId::new(1);
        connections.open_relay(id);
        connections.take_slots(id, 2, false);
        connections.respond(id, 1, reply(1));
        connections.respond(id, 0, reply(2));
        assert_eq!(sent(&mut connections), [2, 1]);
    }

    #[test]
    fn command_keeps_position_after_slow_response() {
        let mut connections = Connections::default();
        let id = ConnectionId::new(1);
        connections.open(id);
        connections.take_slots(id, 3, false);
        connections.respond_applied(id, 1, reply(1));
        connections.respond(id, 2, reply(1));
        connections.respond(id, 0, reply(3));
        assert_eq!(
            sent(&mut connections),
            [3, 1, 3],
            "its delivery may have come at 2; a ping tells no earlier position"
        );
    }

    #[test]
    fn responses_keep_request_order() {
        let mut connections = Connections::default();
        let id = ConnectionId::new(1);
        connections.open(id);
        assert_eq!(connections.take_slots(id, 4, false), Some(0));
        connections.respond(id, 2, reply(2));
        assert_eq!(sent(&mut connections), [0; 0]);
        connections.respond(id, 0, reply(0));
        assert_eq!(sent(&mut connections), [0]);
        connections.respond(id, 1, reply(1));
        connections.respond(id, 3, reply(0));
        assert_eq!(sent(&mut connections), [1, 2, 2], "a ping behind a write tells no earlier position (P10)");
    }
}
