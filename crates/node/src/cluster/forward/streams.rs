//! The leader's side of forwarding: one stream per peer process, for the duration of this leadership.
//!
//! # Invariants
//! 1. Each request number is accepted once, and in order.
//! 2. Responses are kept until the forwarder acknowledges them; at most [`REQUESTS_MAX`] requests are unacknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::api::address::Address;
use crate::api::reply::{Reply, Response};
use crate::api::request::Request;
use crate::cluster::forward::message::ForwardBody;
use crate::cluster::forward::requests::REQUESTS_MAX;

/// Identifies a forwarder: its Raft id and its process incarnation.
pub(crate) type StreamKey = (u64, u64);

/// All streams of the current leadership.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    all: BTreeMap<StreamKey, Stream>,
    of: BTreeMap<Address, StreamKey>,
    /// Streams with a message to send.
    unsaid: BTreeSet<StreamKey>,
    /// The number of connection ids that were handed out.
    connections: u64,
}

#[derive(Debug)]
struct Stream {
    connection: Address,
    taken: u64,
    /// The highest number whose response the forwarder has acknowledged.
    answered: u64,
    /// Accepted but unanswered requests: the number, and how many replies are missing.
    waiting: VecDeque<(u64, u64)>,
    /// The replies collected so far for the first of those.
    part: Vec<Reply>,
    /// Responses that the forwarder has not acknowledged.
    answers: VecDeque<(u64, Vec<Reply>)>,
    /// The highest number whose response has been sent.
    said: u64,
}

/// The new requests in a message.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) connection: Address,
    /// Whether the connection has to be opened first.
    pub(crate) is_new: bool,
    pub(crate) requests: Vec<Request>,
}

impl Streams {
    /// Accepts the next in-order requests of a stream. Returns `None` if that node has too many streams.
    pub(crate) fn take(&mut self, key: StreamKey, first: u64, answered: u64, requests: Vec<Request>) -> Option<Taken> {
        let is_new = !self.all.contains_key(&key);
        if is_new {
            if self.all.range((key.0, 0)..=(key.0, u64::MAX)).count() >= STREAMS_MAX {
                return None;
            }
            let connection = Address::Forwarder(self.connections);
            self.connections += 1;
            self.of.insert(connection, key);
            self.all.insert(key, Stream::new(connection));
        }
        let stream = self.all.get_mut(&key).expect("inserted above");
        self.unsaid.insert(key);
        let requests = stream.take(first, answered, requests);
        Some(Taken { connection: stream.connection, is_new, requests })
    }

    /// Buffers the replies for a stream's connection. They arrive in request order.
    pub(crate) fn collect(&mut self, connection: Address, replies: Vec<Reply>) {
        let Some(key) = self.of.get(&connection) else { return };
        let Some(stream) = self.all.get_mut(key) else { return };
        replies.into_iter().for_each(|reply| stream.collect(reply));
        self.unsaid.insert(*key);
    }

    /// The next message to a forwarder.
    pub(crate) fn poll(&mut self) -> Option<(StreamKey, ForwardBody)> {
        let key = self.unsaid.pop_first()?;
        let stream = self.all.get_mut(&key).expect("only existing streams have messages to send");
        let (said, mut bytes) = (stream.said, 0);
        let mut answers = Vec::new();
        for (number, replies) in stream.answers.iter().filter(|(number, _)| *number > said) {
            if bytes > MESSAGE_BYTES {
                self.unsaid.insert(key);
                break;
            }
            bytes += replies.iter().map(reply_bytes).sum::<usize>();
            stream.said = *number;
            answers.push((*number, replies.clone()));
        }
        Some((key, ForwardBody::Answers { taken: stream.taken, answers }))
    }

    /// The virtual connections of the streams, to be closed when leadership ends.
    pub(crate) fn into_connections(self) -> impl Iterator<Item = Address> {
        self.of.into_keys()
    }

    /// Asserts the invariants that can be checked from the current state.
    pub(crate) fn check(&self) {
        for stream in self.all.values() {
            let kept = stream.waiting.len() + stream.answers.len();
            assert!(kept <= REQUESTS_MAX && stream.answered <= stream.taken, "invariant 2: {kept} requests are kept");
            assert_eq!(
                stream.taken - stream.answered,
                kept as u64,
                "invariants 1 and 2: every accepted request is pending or has a response"
            );
        }
    }
}

impl Stream {
    fn new(connection: Address) -> Self {
        let (waiting, answers) = (VecDeque::new(), VecDeque::new());
        Self { connection, taken: 0, answered: 0, waiting, part: Vec::new(), answers, said: 0 }
    }

    fn take(&mut self, first: u64, answered: u64, requests: Vec<Request>) -> Vec<Request> {
        // Clamp the ack to the responses that exist.
        let answered = answered.min(self.taken - self.waiting.len() as u64);
        while self.answers.pop_front_if(|(number, _)| *number <= answered).is_some() {}
        self.answered = self.answered.max(answered);
        if requests.is_empty() || first <= self.taken {
            // A retransmission means that some responses were lost, so resend them.
            self.said = self.answered;
        }
        self.said = self.said.max(self.answered);
        let mut new = Vec::new();
        for (number, request) in (first..).zip(requests) {
            let is_next = number == self.taken + 1;
            if is_next && self.taken - self.answered < REQUESTS_MAX as u64 {
                self.taken = number;
                self.waiting.push_back((number, request.reply_slots()));
                new.push(request);
            }
        }
        let kept = self.waiting.len() + self.answers.len();
        assert!(kept <= REQUESTS_MAX, "invariant 2: {kept} requests are kept");
        assert_eq!(self.taken - self.answered, kept as u64, "invariant 1: each request number is accepted once");
        new
    }

    fn collect(&mut self, reply: Reply) {
        let (number, missing) = self.waiting.front_mut().expect("a response belongs to an accepted request");
        self.part.push(reply);
        *missing -= 1;
        if *missing == 0 {
            self.answers.push_back((*number, std::mem::take(&mut self.part)));
            self.waiting.pop_front();
        }
    }
}

/// The approximate encoded size of a reply.
fn reply_bytes(reply: &Reply) -> usize {
    match &reply.result {
        Err(failure) => REPLY_BYTES + failure.message.len(),
        Ok(Response::Metadata(view)) => view.topics.iter().map(|topic| REPLY_BYTES + topic.name.len()).sum(),
        Ok(Response::PublishedBatch(published)) => published.len() * REPLY_BYTES,
        Ok(_) => REPLY_BYTES,
    }
}

/// Approximate size of a reply without its strings.
const REPLY_BYTES: usize = 32;
/// Approximate maximum size of a message. It always holds at least one waiting response.
const MESSAGE_BYTES: usize = 1 << 20;
/// Maximum streams per node and epoch. Each new one takes a restart of that node's process.
const STREAMS_MAX: usize = 64;

#[cfg(test)]
mod tests;
