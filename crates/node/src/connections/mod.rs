//! Per-connection state: response ordering and subscriptions.
//!
//! # Invariants
//! 1. Responses are sent in request order, regardless of the order in which they complete.
//! 2. Positions reported to a connection never decrease (P10), with one exception. A command's result carries its
//!    exact position even after a slower response, or it would appear later than a delivery that it caused.

mod cuts;
mod returning_producers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mortarmq_calls::refusal::back_pressure;
use mortarmq_calls::{CallReply, Failure, Unsent};
use mortarmq_shard::family::Key;
use mortarmq_shard::{Outcome, Refusal, SettleCode, State};
use mortarmq_types::{GroupId, MemberId, Position};
use mortarmq_wire::ErrorCode;

use crate::api::address::{Address, Destination, ReplySlot};
use crate::api::reply::{Reply, Response, common_response};
use crate::connections::returning_producers::ReturningProducers;

/// All connections of the node.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    open: BTreeMap<Address, Connection>,
    /// Connections with responses to send.
    with_replies: BTreeSet<Address>,
    /// Responses to the requests of calls, by call. They leave in the order in which they complete.
    call_replies: VecDeque<(u64, Reply)>,
    finished_calls: VecDeque<(u64, CallReply)>,
    returning: ReturningProducers,
    /// The first slot of each stream that is to stay unanswered.
    cuts: BTreeMap<Address, u64>,
    absent: BTreeMap<Address, Vec<Key>>,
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
    /// Whether it reads too slowly. Meanwhile it gets no new leases, and no records are read for it.
    is_congested: bool,
    /// Whether it is being evicted for reading too slowly.
    is_evicted: bool,
    /// Deliveries that it did not accept while closing, by subscription. On eviction they are released; otherwise its members keep them.
    refused: BTreeMap<u16, Vec<Unsent>>,
    subscriptions: BTreeMap<u16, (GroupId, MemberId)>,
}

/// A completed response that waits for earlier ones.
#[derive(Debug)]
struct CompletedReply {
    reply: Reply,
    /// Whether its position is that of its command, and so must not be raised.
    is_exact: bool,
}

impl Connections {
    pub(crate) fn open(&mut self, address: Address) {
        self.open.insert(address, Connection::default());
    }

    /// Closes a connection and returns the members that were subscribed on it; `None` if it was not open.
    pub(crate) fn close(&mut self, address: Address) -> Option<Vec<(GroupId, MemberId)>> {
        self.with_replies.remove(&address);
        self.cuts.remove(&address);
        self.absent.remove(&address);
        let closed = self.open.remove(&address)?;
        self.returning.note_closed(closed.acked_round);
        Some(closed.subscriptions.into_values().collect())
    }

    pub(crate) fn is_open(&self, address: Address) -> bool {
        self.open.contains_key(&address)
    }

    /// The member behind a subscription.
    pub(crate) fn member(&self, address: Address, subscription: u16) -> Option<(GroupId, MemberId)> {
        self.open.get(&address)?.subscriptions.get(&subscription).copied()
    }

    /// As [`Self::member`], with the error for a request that names an unknown subscription.
    pub(crate) fn find_member(&self, address: Address, subscription: u16) -> Result<(GroupId, MemberId), Failure> {
        self.member(address, subscription).ok_or_else(|| unknown_member(subscription))
    }

    /// All subscriptions of a connection, with their members.
    pub(crate) fn subscriptions(&self, address: Address) -> Vec<(u16, (GroupId, MemberId))> {
        let all = self.open.get(&address).into_iter().flat_map(|open| &open.subscriptions);
        all.map(|(subscription, member)| (*subscription, *member)).collect()
    }

    /// Adds a subscription. Returns whether the connection is open.
    pub(crate) fn subscribe(&mut self, address: Address, subscription: u16, member: (GroupId, MemberId)) -> bool {
        self.open.get_mut(&address).map(|open| open.subscriptions.insert(subscription, member)).is_some()
    }

    pub(crate) fn unsubscribe(&mut self, address: Address, subscription: u16) {
        if let Some(open) = self.open.get_mut(&address) {
            open.subscriptions.remove(&subscription);
            open.refused.remove(&subscription);
        }
    }

    /// Records whether a connection reads too slowly. Returns whether it is open.
    pub(crate) fn set_congested(&mut self, address: Address, is_congested: bool) -> bool {
        self.open.get_mut(&address).map(|open| open.is_congested = is_congested).is_some()
    }

    /// Remembers deliveries that a closing connection did not accept.
    pub(crate) fn keep_refused(&mut self, address: Address, subscription: u16, unsent: Vec<Unsent>) {
        if let Some(open) = self.open.get_mut(&address).filter(|open| open.subscriptions.contains_key(&subscription)) {
            open.refused.entry(subscription).or_default().extend(unsent);
        }
    }

    /// Marks a connection as evicted for reading too slowly, and returns the deliveries that it did not accept.
    pub(crate) fn evict(&mut self, address: Address) -> Option<BTreeMap<u16, Vec<Unsent>>> {
        let open = self.open.get_mut(&address)?;
        open.is_evicted = true;
        Some(std::mem::take(&mut open.refused))
    }

    pub(crate) fn is_congested(&self, address: Address) -> bool {
        self.open.get(&address).is_some_and(|open| open.is_congested || open.is_evicted)
    }

    pub(crate) fn is_evicted(&self, address: Address) -> bool {
        self.open.get(&address).is_some_and(|open| open.is_evicted)
    }

    /// The number of clients that are connected to this node.
    pub(crate) fn clients(&self) -> usize {
        self.open.len() - self.open.range(Address::Call(0)..).count()
    }

    /// Ends the subscriptions of all connections, and returns them.
    pub(crate) fn take_subscriptions(&mut self) -> Vec<Destination> {
        let of = |(id, open): (&Address, &mut Connection)| {
            let taken = std::mem::take(&mut open.subscriptions);
            let id = *id;
            taken.into_keys().map(move |subscription| (id, subscription))
        };
        self.open.iter_mut().flat_map(of).collect()
    }

    /// Reserves a connection's next `count` response slots and returns the first; `None` if the connection is closed.
    pub(crate) fn take_slots(&mut self, address: Address, count: u64, publishes: bool) -> Option<ReplySlot> {
        let open = self.open.get_mut(&address)?;
        if publishes {
            self.returning.note_published(&mut open.acked_round);
        }
        let slot = open.next_slot;
        open.next_slot += count;
        Some(ReplySlot { address, slot })
    }

    /// Queues a response that is based on the current state. Responses to closed connections are dropped.
    pub(crate) fn respond(&mut self, to: ReplySlot, reply: Reply) {
        self.enqueue(to, CompletedReply { reply, is_exact: false });
    }

    /// Queues the result of a command, with the command's exact position.
    pub(crate) fn respond_applied(&mut self, to: ReplySlot, reply: Reply) {
        self.enqueue(to, CompletedReply { reply, is_exact: true });
    }

    fn enqueue(&mut self, ReplySlot { address, slot }: ReplySlot, completed: CompletedReply) {
        let is_publish = matches!(completed.reply.result, Ok(Response::Published(_) | Response::PublishedBatch(_)));
        if let Address::Call(call) = address {
            if is_publish || matches!(completed.reply.result, Ok(Response::Settled(_))) {
                self.returning.note_call_acked();
            }
            return self.call_replies.push_back((call, completed.reply));
        }
        let Some(open) = self.open.get_mut(&address) else { return };
        if is_publish {
            self.returning.note_acked(&mut open.acked_round);
        }
        if open.enqueue(slot, completed) {
            self.with_replies.insert(address);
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

    /// Queues the complete reply to a call.
    pub(crate) fn finish_call(&mut self, slot: u64, reply: CallReply) {
        self.finished_calls.push_back((slot, reply));
    }

    pub(crate) fn poll_finished_call(&mut self) -> Option<(u64, CallReply)> {
        self.finished_calls.pop_front()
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
    pub(crate) fn has_responded(&self, address: Address, slot: u64) -> bool {
        self.open.get(&address).is_none_or(|open| open.head > slot)
    }

    /// Whether every request of a connection has its response.
    pub(crate) fn is_answered(&self, address: Address) -> bool {
        self.open.get(&address).is_none_or(|open| open.head == open.next_slot)
    }

    pub(crate) fn are_clients_answered(&self) -> bool {
        self.open.values().all(|open| open.head == open.next_slot)
    }

    /// Takes the responses that are ready for one connection.
    pub(crate) fn poll(&mut self) -> Option<(Address, Vec<Reply>)> {
        let address = self.with_replies.pop_first()?;
        let replies = std::mem::take(&mut self.open.get_mut(&address)?.replies);
        Some((address, replies))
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
        if !is_exact {
            reply.position = self.reported;
        }
        assert!(is_exact || reply.position >= before, "invariant 2, P10: a position went back from {before:?}");
        self.replies.push(reply);
    }
}

/// The result of a command that a connection sent.
pub(crate) fn to_response(outcome: Outcome, state: &State) -> Result<Response, Failure> {
    match outcome {
        // A repeated settle gets the same response as the first (wire rule 3).
        Outcome::Settled(codes) => {
            let as_first = |code| if code == SettleCode::Again { SettleCode::Done } else { code };
            Ok(Response::Settled(codes.into_iter().map(as_first).collect()))
        }
        // The client cannot know the schema's version. A retry is validated against the new one.
        Outcome::Refused(Refusal::SchemaVersion { .. }) => {
            Err(back_pressure("the topic's schema has just changed; nothing was stored: retry"))
        }
        other => common_response(other, state),
    }
}

fn unknown_member(subscription: u16) -> Failure {
    let text = format!("subscription {subscription} does not exist on this connection, or has ended: subscribe again");
    Failure::new(ErrorCode::UnknownMember, text)
}

#[cfg(test)]
mod tests {
    use super::{Address, Connections, ReplySlot};
    use crate::api::reply::{Reply, Response};
    use mortarmq_types::{CommitIndex, Epoch, Position};

    fn reply(number: u64) -> Reply {
        let position = Position { epoch: Epoch::ZERO, commit_index: CommitIndex::new(number) };
        Reply { position, result: Ok(Response::Pong) }
    }

    fn sent(connections: &mut Connections) -> Vec<u64> {
        let mut numbers = Vec::new();
        while let Some((_, replies)) = connections.poll() {
            numbers.extend(replies.iter().map(|reply| reply.position.commit_index.get()));
        }
        numbers
    }

    #[test]
    fn command_keeps_position_after_slow_response() {
        let mut connections = Connections::default();
        let id = Address::Stream(1);
        connections.open(id);
        connections.take_slots(id, 3, false);
        connections.respond_applied(ReplySlot { address: id, slot: 1 }, reply(1));
        connections.respond(ReplySlot { address: id, slot: 2 }, reply(1));
        connections.respond(ReplySlot { address: id, slot: 0 }, reply(3));
        assert_eq!(
            sent(&mut connections),
            [3, 1, 3],
            "its delivery may have come at 2; a ping tells no earlier position"
        );
    }

    #[test]
    fn responses_keep_request_order() {
        let mut connections = Connections::default();
        let id = Address::Stream(1);
        connections.open(id);
        assert_eq!(connections.take_slots(id, 4, false), Some(ReplySlot { address: id, slot: 0 }));
        connections.respond(ReplySlot { address: id, slot: 2 }, reply(2));
        assert_eq!(sent(&mut connections), [0; 0]);
        connections.respond(ReplySlot { address: id, slot: 0 }, reply(0));
        assert_eq!(sent(&mut connections), [0]);
        connections.respond(ReplySlot { address: id, slot: 1 }, reply(1));
        connections.respond(ReplySlot { address: id, slot: 3 }, reply(0));
        assert_eq!(sent(&mut connections), [1, 2, 2], "a ping behind a write tells no earlier position (P10)");
    }
}
