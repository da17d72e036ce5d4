//! The leader's side of forwarding. A forwarder is one process of a follower, which numbers the requests of all its clients.
//!
//! # Invariants
//! 1. Each request number is accepted once, and in order.
//! 2. Responses are kept until the forwarder acknowledges them; at most [`REQUESTS_MAX`] requests are unacknowledged.

use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes, BytesMut};
use mortarmq_calls::{Reply, Request, StreamOutput};

use super::codec::{self, Header, Requests};
use crate::api::address::Address;
use crate::api::config::node_of;
use crate::api::output::Output;
use crate::connections::Connections;
use crate::engine::Engine;

/// The forwarders of this leadership. The index of each is the number of its address.
#[derive(Debug, Default)]
pub(crate) struct Forwarders(Vec<Forwarder>);

#[derive(Debug, Default)]
struct Forwarder {
    header: Header,
    accepted: u64,
    /// The number and the reply slots of each unanswered request.
    waiting: VecDeque<(u64, usize)>,
    /// The replies so far to the first of those.
    replies: VecDeque<Reply>,
    /// The encoded responses that the forwarder has not acknowledged, by number.
    responses: VecDeque<(u64, Bytes)>,
    /// The highest number whose response has been sent.
    sent: u64,
    must_send: bool,
}

impl Forwarders {
    /// Returns the new requests in a message. Drops one that is malformed, or is not for this leadership.
    pub(crate) fn receive(&mut self, engine: &mut Engine, message: Bytes) -> Option<(Address, Vec<Request>)> {
        let (header, requests) = codec::decode(message)?;
        let base = &engine.base;
        let is_current = header.leader == base.config.raft_id() && header.epoch == base.leadership.epoch.get();
        if !base.is_leader() || !is_current || !base.replica.members().may_speak(header.follower) {
            return None;
        }

        let index = self.0.iter().position(|known| known.header == header).unwrap_or(self.0.len());
        let address = Address::Forwarder(index as u64);
        if index == self.0.len() {
            if self.0.iter().filter(|known| known.header.follower == header.follower).count() >= PROCESSES_MAX {
                return None;
            }
            self.0.push(Forwarder { header, ..Forwarder::default() });
            engine.connections.open(address);
        }
        Some((address, self.0[index].accept(requests)))
    }

    /// Takes the replies for a forwarder. They arrive in request order.
    pub(crate) fn collect(&mut self, index: u64, output: StreamOutput) {
        let StreamOutput::Replies(replies) = output else { unreachable!("a forwarder has no subscription") };
        let Some(forwarder) = self.0.get_mut(index as usize) else { return };
        forwarder.replies.extend(replies);

        while let Some((number, slots)) = forwarder.waiting.pop_front_if(|(_, slots)| *slots <= forwarder.replies.len())
        {
            forwarder.responses.push_back((number, codec::encode_response(number, forwarder.replies.drain(..slots))));
            forwarder.must_send = true;
        }
    }

    /// The next message to a forwarder.
    pub(crate) fn poll(&mut self) -> Option<Output> {
        let forwarder = self.0.iter_mut().find(|forwarder| forwarder.must_send)?;
        forwarder.must_send = false;

        let first = forwarder.responses.partition_point(|(number, _)| *number <= forwarder.sent);
        let mut body = BytesMut::new();
        let mut count = 0;
        for (number, response) in forwarder.responses.range(first..) {
            if body.len() > MESSAGE_BYTES {
                forwarder.must_send = true;
                break;
            }
            body.put_slice(response);
            count += 1;
            forwarder.sent = *number;
        }

        let message = codec::encode(forwarder.header, forwarder.accepted, count, &body);
        Some(Output::SendForward { to: node_of(forwarder.header.follower), message })
    }

    pub(crate) fn end_leadership(&mut self, connections: &mut Connections) {
        for index in 0..std::mem::take(&mut self.0).len() {
            connections.close(Address::Forwarder(index as u64));
        }
    }
}

impl Forwarder {
    fn accept(&mut self, Requests { first, acked, requests }: Requests) -> Vec<Request> {
        while self.responses.pop_front_if(|(number, _)| *number <= acked).is_some() {}
        // A retransmission means that responses may have been lost.
        if requests.is_empty() || first <= self.accepted {
            self.sent = 0;
        }
        self.must_send = true;

        let mut accepted = Vec::new();
        for (number, request) in (first..=u64::MAX).zip(requests) {
            if number == self.accepted + 1 && self.waiting.len() + self.responses.len() < REQUESTS_MAX {
                self.accepted = number;
                self.waiting.push_back((number, request.reply_slots() as usize));
                accepted.push(request);
            }
        }
        accepted
    }
}

/// A forwarder has no more requests in flight.
const REQUESTS_MAX: usize = 4096;
/// Approximate maximum size of a message. It always holds at least one waiting response.
const MESSAGE_BYTES: usize = 1 << 20;
/// Maximum forwarders per node and epoch. Each new one takes a restart of that node.
const PROCESSES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::{Forwarder, REQUESTS_MAX, Request, Requests};

    #[test]
    fn p3_each_number_is_accepted_once() {
        let mut forwarder = Forwarder::default();
        let mut accept = |first, count| {
            forwarder.accept(Requests { first, acked: u64::MAX, requests: vec![Request::Ping; count] }).len()
        };

        assert_eq!(accept(1, 2), 2);
        assert_eq!(accept(1, 3), 1, "two are repeated");
        assert_eq!(accept(5, 1), 0, "4 is missing");
        assert_eq!(accept(4, 5000), REQUESTS_MAX - 3, "an ack frees no unanswered request");
    }
}
