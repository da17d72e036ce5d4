//! The client's end of an AMQP connection. It sees only frames, and records what they let it conclude.

use std::collections::BTreeMap;

use amq_protocol::protocol::{AMQPClass, basic, channel, confirm, connection, queue, tx};
use mortarmq_amqp::frame::{self, Kind, Writer};
use mortarmq_history::Outcome;
use mortarmq_util::Rng;

use super::QUEUE;
use super::records::{Records, Sent};
use crate::clients::value::value_of;

/// A client with one channel, on which it publishes to the shared queue and consumes from it.
pub(super) struct Client {
    /// Its name in the history, and that of its exclusive queue.
    pub(super) name: String,
    pub(super) stage: Stage,
    pub(super) writer: Writer,
    /// The messages whose acks a reply has confirmed since the last check.
    pub(super) confirmed_acks: Vec<u64>,
    /// The number of `basic.nack`s that it has received.
    pub(super) nacks: u64,
    style: Style,
    awaits_reply: bool,
    /// The unconfirmed publishes, by their number on the channel.
    publishes: BTreeMap<u64, Sent>,
    last_publish: u64,
    /// The unsettled messages, by delivery tag.
    held: BTreeMap<u64, u64>,
    last_tag: u64,
    /// The acks since the last synchronous method.
    acks: Vec<Sent>,
    began_ns: u64,
    rng: Rng,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Opening,
    /// The exclusive queue exists.
    Open,
    Closing,
    /// The broker has sent `connection.close-ok`.
    Closed,
    /// The client has given up the socket.
    Gone,
}

#[derive(Clone, Copy)]
struct Style {
    has_transactions: bool,
    /// Whether it polls with `basic.get`.
    polls: bool,
}

impl Client {
    pub(super) fn new(name: String, began_ns: u64, mut rng: Rng) -> Self {
        Self {
            name,
            stage: Stage::Opening,
            writer: Writer::default(),
            confirmed_acks: Vec::new(),
            nacks: 0,
            style: Style { has_transactions: rng.one_in(4), polls: rng.one_in(6) },
            awaits_reply: true,
            publishes: BTreeMap::new(),
            last_publish: 0,
            held: BTreeMap::new(),
            last_tag: 0,
            acks: Vec::new(),
            began_ns,
            rng,
        }
    }

    /// Whether it may send a method. It sends none while it awaits a reply, which therefore confirms all its acks.
    pub(super) fn is_ready(&self) -> bool {
        self.stage == Stage::Open && !self.awaits_reply
    }

    pub(super) fn publish(&mut self, records: &mut Records) {
        for _ in 0..self.rng.between(1, 4) {
            if self.publishes.len() == UNCONFIRMED_MAX {
                return;
            }
            let sent = records.new_message(&self.name);
            self.last_publish += 1;
            self.publishes.insert(self.last_publish, sent);

            let publish = basic::Publish { routing_key: QUEUE.into(), mandatory: true, ..Default::default() };
            self.send(AMQPClass::Basic(basic::AMQPMethod::Publish(publish)));
            self.writer.content(CHANNEL, &[0, 0], &value_of(sent.message));
        }
    }

    /// Settles most of its messages. Returns whether it acked any.
    pub(super) fn settle(&mut self, records: &mut Records) -> bool {
        let earlier_acks = self.acks.len();
        while !self.rng.one_in(8)
            && let Some((delivery_tag, message)) = self.held.pop_first()
        {
            let sent = records.sent(message);
            let method = if self.rng.one_in(10) {
                records.nack(&self.name, sent);
                basic::AMQPMethod::Reject(basic::Reject { delivery_tag, requeue: true })
            } else {
                self.acks.push(sent);
                basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple: self.rng.one_in(2) })
            };
            self.send(AMQPClass::Basic(method));
        }
        self.acks.len() > earlier_acks
    }

    /// Commits its transaction, or sometimes sends another synchronous method.
    pub(super) fn synchronize(&mut self) {
        if self.has_uncommitted_work() {
            self.call(AMQPClass::Tx(tx::AMQPMethod::Commit(tx::Commit {})));
        } else if self.style.polls && self.rng.one_in(3) {
            self.call(AMQPClass::Basic(basic::AMQPMethod::Get(basic::Get { queue: QUEUE.into(), no_ack: false })));
        } else if self.rng.one_in(50) {
            self.set_prefetch();
        }
    }

    /// Closes the channel first, or only the connection, or just the socket.
    pub(super) fn close(&mut self) {
        if self.has_uncommitted_work() {
            return self.synchronize();
        }

        self.stage = Stage::Closing;
        match self.rng.below(5) {
            0 => self.stage = Stage::Gone,
            1 | 2 => self.call(AMQPClass::Channel(channel::AMQPMethod::Close(channel::Close::default()))),
            _ => self.close_connection(),
        }
    }

    /// Records everything that has no confirmation as `unknown`.
    pub(super) fn finish(&mut self, records: &mut Records) {
        self.resolve_publishes(0..=u64::MAX, Outcome::Unknown, records);
        for sent in self.acks.drain(..) {
            records.ack(&self.name, sent, Outcome::Unknown);
        }
        records.leave(&self.name, self.began_ns);
    }

    /// Handles whole frames. Returns an error for any that no fault explains.
    pub(super) fn receive(&mut self, mut bytes: &[u8], records: &mut Records) -> Result<(), String> {
        while self.stage != Stage::Gone
            && let Some(frame) = frame::split(bytes, FRAME_MAX).map_err(|error| error.to_string())?
        {
            bytes = &bytes[frame.size()..];
            match frame.kind {
                Kind::Method => {
                    let method = frame::parse_method(frame.payload).map_err(|error| error.to_string())?;
                    self.handle_method(method, records)?;
                }
                Kind::Body => {
                    let message = records.deliver(&self.name, self.began_ns, frame.payload)?;
                    self.held.insert(self.last_tag, message);
                }
                Kind::Header | Kind::Heartbeat => {}
            }
        }
        Ok(())
    }

    fn handle_method(&mut self, method: AMQPClass, records: &mut Records) -> Result<(), String> {
        use AMQPClass::{Basic, Channel, Connection};
        let numbers = |last, multiple| if multiple { 0..=last } else { last..=last };

        match method {
            Basic(basic::AMQPMethod::Deliver(deliver)) => self.last_tag = deliver.delivery_tag,
            Basic(basic::AMQPMethod::Ack(ack)) if self.publishes.contains_key(&ack.delivery_tag) => {
                self.resolve_publishes(numbers(ack.delivery_tag, ack.multiple), Outcome::Ok, records);
            }
            Basic(basic::AMQPMethod::Nack(nack)) if self.publishes.contains_key(&nack.delivery_tag) => {
                self.nacks += 1;
                self.resolve_publishes(numbers(nack.delivery_tag, nack.multiple), Outcome::Refused, records);
            }
            Connection(connection::AMQPMethod::Close(close)) if close.reply_code == 320 => self.stage = Stage::Gone,
            Channel(channel::AMQPMethod::Close(close)) if close.reply_code == 406 && self.style.has_transactions => {
                self.resolve_publishes(0..=u64::MAX, Outcome::Refused, records);
                self.stage = Stage::Gone;
            }
            reply => {
                self.awaits_reply = false;
                self.handle_reply(reply, records)?;
                for sent in self.acks.drain(..) {
                    records.ack(&self.name, sent, Outcome::Ok);
                    self.confirmed_acks.push(sent.message);
                }
            }
        }
        Ok(())
    }

    /// Takes the step that follows a reply.
    fn handle_reply(&mut self, reply: AMQPClass, records: &mut Records) -> Result<(), String> {
        use AMQPClass::{Basic, Channel, Confirm, Connection, Queue, Tx};

        match reply {
            Connection(connection::AMQPMethod::Start(_)) => {
                let login = connection::StartOk {
                    mechanism: "PLAIN".into(),
                    response: "\0guest\0guest".into(),
                    ..Default::default()
                };
                self.call(Connection(connection::AMQPMethod::StartOk(login)));
            }
            Connection(connection::AMQPMethod::Tune(_)) => {
                let terms = connection::TuneOk { channel_max: CHANNEL, frame_max: FRAME_MAX, heartbeat: 0 };
                self.writer.set_frame_max(FRAME_MAX);
                self.send(Connection(connection::AMQPMethod::TuneOk(terms)));
                self.call(Connection(connection::AMQPMethod::Open(connection::Open { virtual_host: "/".into() })));
            }
            Connection(connection::AMQPMethod::OpenOk(_)) => {
                self.call(Channel(channel::AMQPMethod::Open(channel::Open {})))
            }
            Channel(channel::AMQPMethod::OpenOk(_)) if self.style.has_transactions => {
                self.call(Tx(tx::AMQPMethod::Select(tx::Select {})))
            }
            Channel(channel::AMQPMethod::OpenOk(_)) => {
                self.call(Confirm(confirm::AMQPMethod::Select(confirm::Select::default())))
            }
            Confirm(_) | Tx(tx::AMQPMethod::SelectOk(_)) => self.set_prefetch(),
            Basic(basic::AMQPMethod::QosOk(_)) if self.stage == Stage::Opening => {
                let declare =
                    queue::Declare { queue: self.name.as_str().into(), exclusive: true, ..Default::default() };
                self.call(Queue(queue::AMQPMethod::Declare(declare)));
            }
            Queue(queue::AMQPMethod::DeclareOk(_)) => {
                self.stage = Stage::Open;
                if !self.style.polls {
                    let consume = basic::Consume { queue: QUEUE.into(), ..Default::default() };
                    self.call(Basic(basic::AMQPMethod::Consume(consume)));
                }
            }
            Basic(basic::AMQPMethod::QosOk(_) | basic::AMQPMethod::ConsumeOk(_) | basic::AMQPMethod::GetEmpty(_)) => {}
            Basic(basic::AMQPMethod::GetOk(found)) => self.last_tag = found.delivery_tag,
            Tx(tx::AMQPMethod::CommitOk(_)) => self.resolve_publishes(0..=u64::MAX, Outcome::Ok, records),
            Channel(channel::AMQPMethod::CloseOk(_)) => self.close_connection(),
            Connection(connection::AMQPMethod::CloseOk(_)) => self.stage = Stage::Closed,
            other => return Err(format!("unexpected method {other:?}")),
        }
        Ok(())
    }

    fn has_uncommitted_work(&self) -> bool {
        self.style.has_transactions && !(self.acks.is_empty() && self.publishes.is_empty())
    }

    fn resolve_publishes(&mut self, numbers: std::ops::RangeInclusive<u64>, outcome: Outcome, records: &mut Records) {
        for (_, sent) in self.publishes.extract_if(numbers, |_, _| true) {
            records.publish(&self.name, sent, outcome);
        }
    }

    fn set_prefetch(&mut self) {
        let qos = basic::Qos { prefetch_count: *self.rng.pick(&[0, 1, 10]), global: self.rng.one_in(2) };
        self.call(AMQPClass::Basic(basic::AMQPMethod::Qos(qos)));
    }

    fn close_connection(&mut self) {
        self.call(AMQPClass::Connection(connection::AMQPMethod::Close(connection::Close::default())));
    }

    fn call(&mut self, method: AMQPClass) {
        self.awaits_reply = true;
        self.send(method);
    }

    fn send(&mut self, method: AMQPClass) {
        let number = if matches!(method, AMQPClass::Connection(_)) { 0 } else { CHANNEL };
        self.writer.method(number, &method);
    }
}

const CHANNEL: u16 = 1;
/// Every body fits into one frame.
const FRAME_MAX: u32 = 8192;
const UNCONFIRMED_MAX: usize = 32;
