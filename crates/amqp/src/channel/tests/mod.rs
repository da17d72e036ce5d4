//! Drives a channel with scripted replies. Its requests and frames are compared as short texts.

mod consuming;
mod publishing;

use std::mem::take;
use std::task::Poll;

use amq_protocol::protocol::basic::AMQPMethod as Basic;
use bytes::BytesMut;
use mortarmq_calls::{Delivery, Failure, GroupSettles, MemberAction, MemberRequest, Response, SingleSettle};
use mortarmq_shard::record::{NewRecord, open_record, write_record};
use mortarmq_shard::{NewRoute, RouteResult, Routed, SettleCode};
use mortarmq_types::{Attempt, Cause, Position};
use mortarmq_wire::ErrorCode;

use super::*;
use crate::frame;

struct Rig {
    channel: Channel<Recorder>,
    writer: Writer,
    now: MonotonicTime,
}

#[derive(Default)]
struct Recorder {
    requests: Vec<String>,
    last_id: u64,
    last_subscription: u16,
}

type Answer = Result<Response, ErrorCode>;

impl Rig {
    fn new() -> Self {
        Self::with(ChannelConfig::default())
    }

    fn with(config: ChannelConfig) -> Self {
        let config = Arc::new(ChannelConfig { publish_timeout_ms: TIMEOUT_MS, accepts_cancel: true, ..config });
        Self { channel: Channel::new(1, Recorder::default(), config), writer: Writer::default(), now: 1.into() }
    }

    fn wait(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.channel.advance(self.now, &mut self.writer);
    }

    fn wait_for_deadline(&mut self) {
        self.wait(self.channel.deadline().expect("a deadline").since_ms(self.now));
    }

    fn send(&mut self, method: AMQPClass) {
        self.channel.handle_method(method);
        self.wait(0);
    }

    fn basic(&mut self, method: Basic) {
        self.send(AMQPClass::Basic(method));
    }

    fn ack(&mut self, delivery_tag: u64) {
        self.basic(Basic::Ack(basic::Ack { delivery_tag, multiple: false }));
    }

    fn close(&mut self) {
        self.send(AMQPClass::Channel(channel::AMQPMethod::Close(channel::Close::default())));
    }

    fn lose_socket(&mut self) {
        self.channel.close(Ending::Lost);
        self.wait(0);
    }

    /// Publishes a mandatory message to each of these queues.
    fn publish(&mut self, queues: &[&str]) {
        for routing_key in queues {
            let publish =
                frame::Publish { exchange: "", routing_key, is_mandatory: true, properties: &[0, 0], body: b"" };
            self.channel.handle_publish(&publish);
        }
        self.wait(0);
    }

    fn event(&mut self, event: PipelineEvent) {
        self.channel.handle_event(event);
        self.wait(0);
    }

    fn reply(&mut self, answers: impl IntoIterator<Item = Answer>) {
        let results = answers.into_iter().map(|answer| answer.map_err(|code| Failure::new(code, "")));
        self.event(PipelineEvent::Replies(
            results.map(|result| Reply { position: Position::default(), result }).collect(),
        ));
    }

    fn find_queue(&mut self) {
        assert_eq!(self.outputs(), "Topology");
        self.channel.handle_topology(Ok(TopologyReply::Queue(FoundQueue::default())));
        self.wait(0);
    }

    fn begin_consume(&mut self, no_ack: bool) {
        let consume = basic::Consume { queue: "q".into(), consumer_tag: "c".into(), no_ack, ..Default::default() };
        self.basic(Basic::Consume(consume));
        self.find_queue();
    }

    /// Starts a consumer, and lets it read these deliveries.
    fn consume(&mut self, ids: &[u64]) {
        self.begin_consume(false);
        self.reply([joined()]);
        self.deliver(ids);
        self.requests();
        self.frames();
    }

    fn deliver(&mut self, ids: &[u64]) {
        let subscription = self.channel.upstream.last_subscription;
        let messages = ids.iter().map(|id| delivery(*id, self.now.after_ms(SEND_WITHIN_MS))).collect();
        self.event(PipelineEvent::Deliveries { subscription, ownership_epoch: 0, messages });
    }

    fn requests(&mut self) -> String {
        take(&mut self.channel.upstream.requests).join(", ")
    }

    /// Lets the socket accept all output, and describes its methods.
    fn frames(&mut self) -> String {
        let mut methods = Vec::new();
        while let Some(next) = frame::split(self.writer.unwritten(), frame::FRAME_MAX).expect("a valid frame") {
            if next.kind == frame::Kind::Method {
                methods.push(describe(frame::parse_method(next.payload).expect("a valid method")));
            }
            self.writer.advance(next.size());
        }
        methods.join(", ")
    }

    fn outputs(&mut self) -> String {
        let outputs = std::iter::from_fn(|| self.channel.poll_output()).map(|output| match output {
            Output::CloseConnection { exception, .. } => exception.code.to_string(),
            other => variant(other),
        });
        Vec::from_iter(outputs).join(", ")
    }
}

impl Upstream for Recorder {
    fn random_id(&mut self) -> Result<u64, Failure> {
        self.last_id += 1;
        Ok(self.last_id)
    }

    fn has_room(&self) -> bool {
        true
    }

    fn route(&mut self, route: &NewRoute<'_>) -> Poll<()> {
        let NewRecord { producer_id, producer_seq, .. } = route.record;
        self.requests.push(format!("{} {producer_id}.{producer_seq}", route.keys[0].escape_ascii()));
        Poll::Ready(())
    }

    fn commit(&mut self, settles: Vec<GroupSettles>, routes: &[NewRoute<'_>]) -> Poll<()> {
        self.requests.push(format!("Commit {}", settles.len()));
        for route in routes {
            _ = self.route(route);
        }
        Poll::Ready(())
    }

    fn member(&mut self, request: MemberRequest) {
        self.last_subscription = request.subscription;
        self.requests.push(match request.action {
            MemberAction::Join { .. } => format!("Join {}", request.member),
            other => format!("{other:?}"),
        });
    }

    fn set_credit(&mut self, _: u16, messages: u16) {
        self.requests.push(format!("Credit {messages}"));
    }

    fn pull(&mut self, _: u16) {
        self.requests.push("Pull".to_owned());
    }

    fn settle(&mut self, _: u16, settles: Vec<SingleSettle>) {
        self.requests.extend(settles.iter().map(|settle| format!("{} {}", variant(&settle.kind), settle.delivery_id)));
    }

    fn heartbeat(&mut self, _: u16) {
        self.requests.push("Heartbeat".to_owned());
    }

    fn flush(&mut self) {}
}

fn describe(method: AMQPClass) -> String {
    match method {
        AMQPClass::Basic(Basic::Ack(ack)) if ack.multiple => format!("Ack ..{}", ack.delivery_tag),
        AMQPClass::Basic(Basic::Ack(ack)) => format!("Ack {}", ack.delivery_tag),
        AMQPClass::Basic(Basic::Nack(nack)) => format!("Nack {}", nack.delivery_tag),
        AMQPClass::Basic(other) => variant(other),
        AMQPClass::Channel(channel::AMQPMethod::Close(close)) => format!("Close {}", close.reply_code),
        AMQPClass::Channel(other) => variant(other),
        AMQPClass::Tx(other) => variant(other),
        other => variant(other),
    }
}

fn variant(value: impl std::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

fn delivery(id: u64, send_before: MonotonicTime) -> Delivery {
    let record =
        NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: &[0; 6] };
    let mut bytes = BytesMut::new();
    write_record(&mut bytes, &record);

    Delivery {
        topic: 1.into(),
        partition: 0.into(),
        seq: id.into(),
        delivery_id: id.into(),
        attempt: Attempt::FIRST,
        cause: Cause::First,
        previous: 0.into(),
        lease_until: MonotonicTime::MAX,
        send_before,
        published_at: 0.into(),
        position: Position::default(),
        first_received: 0,
        record: open_record(&bytes.freeze()).expect("a whole record"),
        salt: None,
    }
}

fn joined() -> Answer {
    Ok(Response::Joined { topic: 1.into(), session_ms: 30_000 })
}

fn settled(code: SettleCode) -> Answer {
    Ok(Response::Settled(vec![code]))
}

const fn routed(result: RouteResult) -> Answer {
    Ok(Response::Routed(Routed::first(result)))
}

const STORED: Answer = routed(RouteResult::Stored { copies: 1 });
const DONE: Answer = Ok(Response::Heartbeat);
const UNKNOWN: Answer = Err(ErrorCode::QuorumLost);
const NO_LEADER: Answer = Err(ErrorCode::ReadOnlyDegraded);
const DISK_FULL: Answer = Err(ErrorCode::StorageHighWatermark);
const TIMEOUT_MS: u64 = 5000;
const SEND_WITHIN_MS: u64 = 1000;
