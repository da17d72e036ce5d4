//! A client that routes messages to queues of its own while it binds and unbinds them. One queue rejects its overflow, and one
//! evicts it to a dead-letter exchange.
//!
//! A history cannot express copies, so these queues are left out of it and `router/checks.rs` checks them.

mod checks;
mod topology;

use std::collections::BTreeSet;

use mortarmq_node::{Call, CallResponse, Receive, Received, Settlement};
use mortarmq_shard::record::{NewRecord, Record};
use mortarmq_shard::{NewRoute, PublishRun, PublishRunBuilder, RecordSizes, RouteResult, Routed, SettleKind, Times};
use mortarmq_types::TopicIncarnation;
use mortarmq_util::Rng;

use super::is_transient;
use super::value::{body_of, hash_of, read_value, value_of};
use crate::world::{Caller, Event, Replied, World};
use topology::{BindingHistory, EVICTING, EXCHANGE, QUEUES};

/// The client's state.
pub(crate) struct Router {
    rng: Rng,
    /// The incarnations of the queues, once the whole topology exists.
    topics: Vec<TopicIncarnation>,
    bindings: Vec<BindingHistory>,
    messages: Vec<Message>,
    /// The latest message of each producer stream.
    latest: [Option<usize>; STREAMS],
    in_flight: BTreeSet<RouterCall>,
    /// The messages whose ack in the evicting queue was confirmed.
    acked: BTreeSet<usize>,
}

/// A call of this client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RouterCall {
    Route { stream: usize },
    Change { binding: usize },
    Receive { queue: usize },
    Ack { message: usize },
}

#[derive(Debug)]
struct Message {
    sequence_number: u64,
    /// It has the routing key of each of these bindings.
    bindings: Vec<usize>,
    ttl_ms: u64,
    /// Whether its stream is a session's, as every second one is.
    is_of_session: bool,
    sent_us: u64,
    /// The first response, and when it arrived.
    confirmed: Option<(RouteResult, u64)>,
}

impl Router {
    pub(crate) const fn new(rng: Rng) -> Self {
        Self {
            rng,
            topics: Vec::new(),
            bindings: Vec::new(),
            messages: Vec::new(),
            latest: [None; STREAMS],
            in_flight: BTreeSet::new(),
            acked: BTreeSet::new(),
        }
    }

    /// Describes the client's unfinished work.
    pub(crate) fn open_routes(&self) -> Option<String> {
        let count = self.messages.iter().filter(|message| message.confirmed.is_none()).count();
        (count > 0).then(|| format!("{count} routes are unconfirmed"))
    }

    /// Starts a stream's next message. Its keys are those of recent bindings, or of the next one.
    fn add_message(&mut self, stream: usize, sent_us: u64) -> usize {
        let next = self.bindings.len();
        let rng = &mut self.rng;
        let message = Message {
            sequence_number: self.latest[stream].map_or(1, |latest| self.messages[latest].sequence_number + 1),
            bindings: (0..rng.between(1, 4)).map(|_| next.saturating_sub(rng.below(8) as usize)).collect(),
            ttl_ms: *rng.pick(&[0, 0, 0, 50]),
            is_of_session: stream.is_multiple_of(2),
            sent_us,
            confirmed: None,
        };

        self.messages.push(message);
        *self.latest[stream].insert(self.messages.len() - 1)
    }

    fn encode(&self, stream: usize, number: usize) -> PublishRun {
        let message = &self.messages[number];
        let keys: Vec<_> = message.bindings.iter().map(|binding| format!("{binding}.created")).collect();
        let keys: Vec<_> = keys.iter().map(String::as_bytes).collect();

        let value = value_of(number as u64);
        let body = body_of(&[], &value);
        let producer_id = (stream as u64 + 1).into();
        let producer_seq = message.sequence_number.into();
        let record = NewRecord { producer_id, producer_seq, key: &[], has_headers: false, body: &body };
        let route = NewRoute {
            unresolved: message.is_of_session.then_some(0),
            times: Times { delay_ms: 0, ttl_ms: message.ttl_ms },
            ..NewRoute::new(EXCHANGE, &keys, record, RecordSizes::of_value(value.len() as u32))
        };

        let mut run = PublishRunBuilder::default();
        run.add_route(&route).expect("the keys are few and short");
        run.take().expect("one message")
    }
}

impl World {
    /// Makes the client's next calls. A later step repeats those that fail.
    pub(crate) fn router_acts(&mut self) {
        let pause_us = if self.is_healing { 20_000 } else { self.settings.work_ms * 1000 / STEPS };
        let at_us = self.now_us + self.router.rng.between(pause_us / 2, pause_us * 3 / 2);
        self.at(at_us, Event::Router);
        if self.calls.are_paused {
            return;
        }
        if self.router.topics.is_empty() {
            return self.declare_topology();
        }

        if !self.is_healing {
            self.change_bindings();
        }
        for stream in 0..STREAMS {
            self.route_next(stream);
        }
        for queue in 0..QUEUES.len() {
            if self.router.rng.one_in(if self.is_healing { 2 } else { 12 }) {
                self.receive_routed(queue);
            }
        }
    }

    fn router_calls(&mut self, purpose: RouterCall, call: Call) {
        if self.router.in_flight.insert(purpose) {
            self.call(Caller::Router(purpose), call);
        }
    }

    /// Sends a stream's unconfirmed message. Otherwise, it may repeat the confirmed one or send a new one.
    fn route_next(&mut self, stream: usize) {
        let router = &mut self.router;
        let number = match router.latest[stream] {
            _ if router.in_flight.contains(&RouterCall::Route { stream }) => return,
            Some(latest) if router.messages[latest].confirmed.is_none() => latest,
            _ if self.is_healing || !router.rng.one_in(6) => return,
            Some(latest) if router.rng.one_in(5) => latest,
            Some(_) | None => router.add_message(stream, self.now_us),
        };

        let run = router.encode(stream, number);
        self.router_calls(RouterCall::Route { stream }, Call::Publish(run));
    }

    fn receive_routed(&mut self, queue: usize) {
        let receive = Receive {
            max_messages: if self.is_healing { 50 } else { 4 },
            lease_ms: Some(if self.is_healing { 5000 } else { 500 }),
            ..self.plain_receive(self.router.topics[queue])
        };
        self.router_calls(RouterCall::Receive { queue }, Call::Receive(receive));
    }

    /// Handles the reply to a call of this client.
    pub(crate) fn router_replied(&mut self, call: RouterCall, replied: Replied) {
        self.router.in_flight.remove(&call);

        match (call, &replied.reply.result) {
            (_, Err(failure)) if !is_transient(failure) => self.fail(format!("{call:?} was refused: {failure:?}")),
            (RouterCall::Change { binding }, _) => self.router.bindings[binding].note_reply(&replied, self.now_us),
            (_, Err(_)) => {}
            (RouterCall::Route { stream }, Ok(CallResponse::Routed(routed))) => self.route_confirmed(stream, routed),
            (RouterCall::Receive { queue }, Ok(CallResponse::Received(received))) => {
                self.settle_routed(queue, received);
            }
            (RouterCall::Ack { message }, Ok(CallResponse::Settled(results))) => {
                if matches!(results[0], Settlement::Done) {
                    self.router.acked.insert(message);
                }
            }
            (_, Ok(other)) => self.fail(format!("unexpected response to {call:?}: {other:?}")),
        }
    }

    fn route_confirmed(&mut self, stream: usize, routed: &Routed) {
        self.tally.reach(match routed.result {
            _ if routed.deduplicated => "route deduplicated",
            RouteResult::Stored { copies: 1 } => "route with one copy",
            RouteResult::Stored { .. } => "route with several copies",
            RouteResult::Unroutable => "route without a target",
            RouteResult::QueueFull { .. } => "route to a full queue",
            RouteResult::Partial { .. } => "route past a full queue",
        });

        let number = self.router.latest[stream].expect("the stream has sent a message");
        let (first, _) = *self.router.messages[number].confirmed.get_or_insert((routed.result, self.now_us));
        if routed.result != first {
            self.fail(format!("P3: a repeat of route {number} got {routed:?}, but the first result was {first:?}"));
        }
    }

    /// Acks each message, lets its lease expire, or rejects it into the dead-letter exchange.
    fn settle_routed(&mut self, queue: usize, received: &Received) {
        for delivery in &received.messages {
            let Some(message) = number_of(&delivery.record) else {
                return self.fail(format!("P11: a routed message has the wrong value: {delivery:?}"));
            };

            let (caller, kind) = match (queue, self.router.rng.below(4)) {
                (_, 0) if !self.is_healing => continue,
                (EVICTING, 1) => (Caller::Nobody, SettleKind::DeadLetter { error: String::new() }),
                (EVICTING, _) => (Caller::Router(RouterCall::Ack { message }), SettleKind::Ack),
                _ => (Caller::Nobody, SettleKind::Ack),
            };
            let items = vec![(received.group.receipt(delivery), kind)];
            self.call(caller, Call::Settle { group: received.group.clone(), items, renewer: None });
        }
    }
}

/// The number of the message in a record, if its value is intact.
fn number_of(record: &Record) -> Option<usize> {
    let found = read_value(record)?;
    let number = found.message.parse().ok()?;
    (found.hash == hash_of(&value_of(number as u64))).then_some(number)
}

/// Each has one route in flight. There are enough that some continue while others wait for a stalled node.
const STREAMS: usize = 12;
/// The approximate number of steps in the workload.
const STEPS: u64 = 400;
