//! Fuzzes an AMQP connection and its channels, on a leader that grants every request. The output is valid frames, and the
//! connection finishes once its socket is lost.
//!
//! Input: the read size, then the client's bytes, either from the start or after a handshake.
#![no_main]

mod parsers;

use std::task::Poll;

use amq_protocol::protocol::basic::AMQPMethod as Basic;
use amq_protocol::protocol::{AMQPClass, basic, channel, confirm, connection, queue, tx};
use amq_protocol::types::{AMQPValue, FieldTable};
use mortarmq_amqp::channel::{
    Channel, ChannelConfig, ExclusiveQueue, FoundExchange, FoundQueue, TopologyReply, TopologyRequest, Upstream,
};
use mortarmq_amqp::connection::{Account, Connection, Request};
use mortarmq_amqp::frame::{Kind, PROTOCOL_HEADER, Writer, parse_method, split};
use mortarmq_amqp::{Exception, Vhost};
use mortarmq_node::{Failure, GroupSettles, MemberAction, MemberRequest, NewQueue, Reply, Response, SingleSettle};
use mortarmq_pipeline::PipelineEvent;
use mortarmq_shard::{NewRoute, RouteResult, Routed};
use mortarmq_types::{MonotonicTime, Position};

parsers::fuzz_parsers!((from_start, handshakes), (after_handshake, conversations));

fn from_start(input: &[u8]) -> bool {
    run(&[], input)
}

fn after_handshake(input: &[u8]) -> bool {
    run(&handshake("PLAIN", b"\0guest\0guest"), input)
}

/// Returns whether the broker sent no `connection.close`.
fn run(first: &[u8], input: &[u8]) -> bool {
    let Some((read_bytes, input)) = input.split_first() else { return false };
    let read_bytes = if *read_bytes == 0 { usize::MAX } else { usize::from(*read_bytes) };

    let mut now = MonotonicTime::ZERO;
    let mut connection = Connection::new(now, ChannelConfig::default());
    let mut received = first.to_vec();
    let mut written = Vec::new();
    for chunk in input.chunks(read_bytes) {
        now = now.after_ms(10);
        received.extend_from_slice(chunk);
        while turn(&mut connection, now, &mut received, &mut written) {}
    }

    connection.handle_lost();
    for _ in 0..3 {
        while turn(&mut connection, now, &mut received, &mut written) {}
        now = now.after_ms(60_000);
    }
    assert!(connection.is_finished(), "a channel has outlived its socket");

    written != PROTOCOL_HEADER && check_output(&written)
}

/// Returns whether another turn is needed.
fn turn(
    connection: &mut Connection<Leader>,
    now: MonotonicTime,
    received: &mut Vec<u8>,
    written: &mut Vec<u8>,
) -> bool {
    received.drain(..connection.handle_input(now, received));
    connection.advance(now, fetch);
    written.extend_from_slice(connection.unwritten());
    connection.handle_written(now, connection.unwritten().len());

    match connection.poll_request() {
        Some(Request::Login(_)) => connection.handle_login(Ok(Leader::default())),
        Some(Request::Topology(number, request)) => connection.handle_topology(number, topology(request)),
        None => return false,
    }
    true
}

fn fetch(_number: u16, channel: &mut Channel<Leader>, _writer: &Writer) -> bool {
    let events = std::mem::take(&mut channel.upstream_mut().events);
    let has_events = !events.is_empty();

    for event in events {
        channel.handle_event(event);
    }
    has_events
}

fn check_output(mut written: &[u8]) -> bool {
    while !written.is_empty() {
        let frame = split(written, u32::MAX).expect("a valid frame").expect("a whole frame");
        written = &written[frame.size()..];

        if frame.kind == Kind::Method
            && let AMQPClass::Connection(last @ (connection::AMQPMethod::Close(_) | connection::AMQPMethod::CloseOk(_))) =
                parse_method(frame.payload).expect("a valid method")
        {
            assert!(written.is_empty(), "a frame follows {last:?}");
            return matches!(last, connection::AMQPMethod::CloseOk(_));
        }
    }
    true
}

fn topology(request: TopologyRequest) -> Result<TopologyReply, Exception> {
    let exclusive = |name| TopologyReply::CreateExclusive(ExclusiveQueue { name, queue: NewQueue::default() });

    match request {
        TopologyRequest::Queue(queue::AMQPMethod::Declare(declare)) => Ok(exclusive(declare.queue.into())),
        TopologyRequest::ReplyQueue => Ok(exclusive("amq.rabbitmq.reply-to.@1".to_owned())),
        TopologyRequest::FindQueue(name) => Ok(TopologyReply::Queue(FoundQueue { name, ..FoundQueue::default() })),
        TopologyRequest::FindExchange(_) => Ok(TopologyReply::Exchange(FoundExchange::default())),
        TopologyRequest::Queue(_) | TopologyRequest::Exchange(_) => {
            Err(Exception::not_found(format_args!("{request:?}")))
        }
    }
}

/// A leader with empty queues and no bindings.
#[derive(Default)]
struct Leader {
    events: Vec<PipelineEvent>,
    last_id: u64,
}

impl Leader {
    fn reply(&mut self, response: Response) {
        self.events.push(PipelineEvent::Replies(vec![Reply { position: Position::default(), result: Ok(response) }]));
    }
}

impl Account for Leader {
    type Upstream = Self;

    fn may_use(&self, _vhost: &Vhost) -> bool {
        true
    }

    fn open_upstream(&mut self, _number: u16) -> Self {
        Self::default()
    }
}

impl Upstream for Leader {
    fn random_id(&mut self) -> Result<u64, Failure> {
        self.last_id += 1;
        Ok(self.last_id)
    }

    fn has_room(&self) -> bool {
        true
    }

    fn route(&mut self, _route: &NewRoute<'_>) -> Poll<()> {
        self.reply(Response::Routed(UNROUTABLE));
        Poll::Ready(())
    }

    fn commit(&mut self, _settles: Vec<GroupSettles>, routes: &[NewRoute<'_>]) -> Poll<()> {
        self.reply(Response::Committed(vec![UNROUTABLE; routes.len()]));
        Poll::Ready(())
    }

    fn member(&mut self, request: MemberRequest) {
        self.reply(match request.action {
            MemberAction::Join { .. } | MemberAction::Lock(_) => Response::Joined { topic: 0.into(), session_ms: 3000 },
            MemberAction::CountReady => Response::Ready(0),
            MemberAction::Cancel | MemberAction::Leave(_) => Response::Heartbeat,
        });
    }

    fn set_credit(&mut self, _subscription: u16, _messages: u16) {
        self.reply(Response::Heartbeat);
    }

    fn pull(&mut self, subscription: u16) {
        self.events.push(PipelineEvent::PullEnded { subscription, position: Position::default(), result: Ok(0) });
    }

    fn settle(&mut self, _subscription: u16, settles: Vec<SingleSettle>) {
        panic!("nothing was delivered, but the channel settles {settles:?}");
    }

    fn heartbeat(&mut self, _subscription: u16) {
        self.reply(Response::Heartbeat);
    }

    fn flush(&mut self) {}
}

fn handshakes() -> Vec<Vec<u8>> {
    let logins =
        [handshake("PLAIN", b"\0a\0b"), handshake("AMQPLAIN", b"\x05LOGINS\0\0\0\x01a\x08PASSWORDS\0\0\0\x01b")];
    logins.iter().map(|bytes| [&[7], &bytes[..]].concat()).collect()
}

fn handshake(mechanism: &str, response: &[u8]) -> Vec<u8> {
    use connection::{AMQPMethod as Method, Open, StartOk, TuneOk};

    let start_ok = StartOk {
        client_properties: table(),
        mechanism: mechanism.into(),
        response: response.into(),
        locale: "".into(),
    };
    let tune_ok = TuneOk { channel_max: 4, frame_max: 4096, heartbeat: 1 };

    let mut writer = Writer::default();
    writer.protocol_header();
    for method in [Method::StartOk(start_ok), Method::TuneOk(tune_ok), Method::Open(Open { virtual_host: "/".into() })]
    {
        writer.method(0, &AMQPClass::Connection(method));
    }
    writer.unwritten().to_vec()
}

/// Each has a publish between two other methods.
fn conversations() -> Vec<Vec<u8>> {
    let declare = queue::Declare { queue: "q".into(), arguments: table(), ..Default::default() };
    let consume = basic::Consume { queue: "amq.rabbitmq.reply-to".into(), no_ack: true, ..Default::default() };
    let publish = basic::Publish { exchange: "x".into(), routing_key: "k".into(), mandatory: true, immediate: false };
    let pairs = [
        [AMQPClass::Tx(tx::AMQPMethod::Select(tx::Select {})), AMQPClass::Tx(tx::AMQPMethod::Commit(tx::Commit {}))],
        [
            AMQPClass::Confirm(confirm::AMQPMethod::Select(Default::default())),
            AMQPClass::Basic(Basic::Ack(Default::default())),
        ],
        [AMQPClass::Queue(queue::AMQPMethod::Declare(declare)), AMQPClass::Basic(Basic::Get(Default::default()))],
        [Basic::Consume(consume), Basic::Qos(Default::default())].map(AMQPClass::Basic),
    ];

    let mut inputs = Vec::new();
    for [before, after] in pairs {
        let mut writer = Writer::default();
        writer.method(1, &AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {})));
        writer.method(1, &before);
        writer.method(1, &AMQPClass::Basic(Basic::Publish(publish.clone())));
        writer.content(1, b"\x20\0\0\0\0\x03\x01aV", b"body");
        writer.method(1, &after);
        writer.heartbeat();
        writer.method(1, &AMQPClass::Channel(channel::AMQPMethod::Close(Default::default())));
        writer.method(0, &AMQPClass::Connection(connection::AMQPMethod::Close(Default::default())));

        inputs.extend([0, 5].map(|read_bytes| [&[read_bytes], writer.unwritten()].concat()));
    }
    inputs
}

fn table() -> FieldTable {
    let mut table = FieldTable::default();
    table.insert("product".into(), AMQPValue::LongString("py-amqp".into()));
    table.insert("capabilities".into(), AMQPValue::FieldTable(table.clone()));
    table
}

const UNROUTABLE: Routed = Routed::first(RouteResult::Unroutable);
