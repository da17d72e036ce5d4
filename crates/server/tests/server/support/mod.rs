//! Test fixtures: a node on a free port, and a client that sends and receives raw frames.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_server::{Config, Running, Server};
use mortarmq_types::{DeliveryId, Partition, ProducerId, ProducerSeq, Seq};
use mortarmq_wire::ops::{
    Ack, Connect, Declare, DeclareOk, DeliveryRef, ErrorAnswer, Heartbeat, HeartbeatState, Message, Metadata,
    MetadataOk, OkAnswer, Publish, PublishOk, PublishOptions, Pull, PullOk, Settle, SettleItem, SettleKind, SettleOk,
    StartPolicy, Subscribe, SubscribeOk,
};
use mortarmq_wire::{ErrorCode, List, Op, RecordBody, ServerFrame, Split, split_frame, write_body};

/// A node on free ports with its data in `data_dir`.
pub(crate) fn start(data_dir: &Path) -> Running {
    Server::start(config(data_dir, &[])).expect("the node starts")
}

/// The configuration that `start` uses, plus extra flags.
pub(crate) fn config(data_dir: &Path, more: &[(&str, &str)]) -> Config {
    let data_dir = data_dir.to_str().expect("a temporary folder has a plain name");
    let mut flags = vec![("data-dir", data_dir)];
    flags.extend(["listen-client", "listen-admin", "listen-http"].map(|key| (key, "127.0.0.1:0")));
    flags.extend_from_slice(more);
    let flags = flags.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
    Config::load(None, [], flags).expect("a good configuration").0
}

/// Sends a GET to the admin listener and returns status and body. An empty token sends no credentials.
pub(crate) fn get(admin: SocketAddr, path: &str, token: &str) -> (u16, String) {
    let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
    let mut request = config.build().new_agent().get(format!("http://{admin}{path}")).header("connection", "close");
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let mut response = request.call().expect("the node responds");
    (response.status().as_u16(), response.body_mut().read_to_string().expect("text"))
}

/// The value of a metric without labels.
pub(crate) fn metric(admin: SocketAddr, name: &str) -> u64 {
    let (_, text) = get(admin, "/metrics", "");
    let row = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect("a row");
    row.parse().expect("a number")
}

/// A client that speaks raw frames.
pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    buffer: BytesMut,
    /// Messages that arrived while waiting for a response. Pushes are not ordered with responses.
    early: VecDeque<Received>,
}

/// An owned message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) partition: Partition,
    pub(crate) seq: Seq,
    pub(crate) delivery_id: DeliveryId,
    pub(crate) attempt: u32,
    pub(crate) cause: mortarmq_types::Cause,
    pub(crate) lease_ms: u32,
    pub(crate) value: Vec<u8>,
}

/// An owned error response.
#[derive(Debug)]
pub(crate) struct Refused {
    pub(crate) code: Option<ErrorCode>,
    pub(crate) request_op: u8,
    pub(crate) text: String,
    pub(crate) outcome: mortarmq_wire::Outcome,
}

impl Client {
    /// Opens a connection without sending CONNECT.
    pub(crate) fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a time-out");
        stream.set_nodelay(true).expect("no delay");
        Self { stream, buffer: BytesMut::new(), early: VecDeque::new() }
    }

    /// Opens a connection and completes CONNECT.
    pub(crate) fn connect(address: SocketAddr) -> Self {
        let mut client = Self::open(address);
        client.send(connect_frame);
        assert_eq!(client.ok().0, Op::Connect);
        client
    }

    pub(crate) fn send(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let mut out = BytesMut::new();
        encode(&mut out);
        self.write(&out);
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the node takes what is sent");
    }

    /// The next frame: op and payload.
    pub(crate) fn frame(&mut self) -> (u8, Vec<u8>) {
        self.try_frame().expect("a frame before the end of the connection")
    }

    /// The next frame, or `None` at the end of the connection.
    pub(crate) fn try_frame(&mut self) -> Option<(u8, Vec<u8>)> {
        loop {
            if let Ok(Split::Frame { op, payload, consumed }) = split_frame(&self.buffer) {
                let frame = (op, payload.to_vec());
                let _ = self.buffer.split_to(consumed);
                return Some(frame);
            }
            let mut chunk = [0; 16 << 10];
            match self.stream.read(&mut chunk) {
                Ok(0) => return None,
                Ok(bytes) => self.buffer.extend_from_slice(&chunk[..bytes]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no frame within {TIMEOUT:?}: {error}"),
            }
        }
    }

    /// Reads the next response: an OK's request op and result, or an ERR. Buffers any messages that precede it.
    pub(crate) fn response(&mut self) -> Result<(Op, Vec<u8>), Refused> {
        loop {
            let (op, payload) = self.frame();
            match ServerFrame::decode(op, &payload).expect("a good frame") {
                ServerFrame::Ok(OkAnswer { request_op, result }) => return Ok((request_op, result.to_vec())),
                ServerFrame::Message(message) => self.early.push_back(received(&message)),
                ServerFrame::Error(error) => return Err(refused(&error)),
                ServerFrame::Notice(notice) => panic!("unexpected {notice:?}"),
            }
        }
    }

    /// Reads the next response, which must be an OK.
    pub(crate) fn ok(&mut self) -> (Op, Vec<u8>) {
        self.response().expect("OK expected")
    }

    /// Reads the next response, which must be an ERR.
    pub(crate) fn err(&mut self) -> Refused {
        self.response().map(|(request_op, _)| request_op).expect_err("ERR expected")
    }

    /// Returns the next message, from the buffer or else from the next frame.
    pub(crate) fn message(&mut self) -> Received {
        if let Some(message) = self.early.pop_front() {
            return message;
        }
        let (op, payload) = self.frame();
        match ServerFrame::decode(op, &payload).expect("a good frame") {
            ServerFrame::Message(message) => received(&message),
            ServerFrame::Ok(response) => panic!("MSG expected, got OK to {}", response.request_op),
            ServerFrame::Error(error) => panic!("MSG expected, got {:?}", refused(&error)),
            ServerFrame::Notice(notice) => panic!("unexpected {notice:?}"),
        }
    }

    /// Whether a message arrives within `time`.
    pub(crate) fn has_message_within(&mut self, time: Duration) -> bool {
        self.stream.set_read_timeout(Some(time)).expect("a time-out");
        let mut byte = [0];
        let found = !self.early.is_empty() || !self.buffer.is_empty() || self.stream.peek(&mut byte).is_ok();
        self.stream.set_read_timeout(Some(TIMEOUT)).expect("a time-out");
        found
    }

    /// Sends a heartbeat and waits for the response.
    pub(crate) fn heartbeat(&mut self, joined: &SubscribeOk) {
        self.send(|out| heartbeat_frame(out, joined, HeartbeatState::Active));
        assert_eq!(self.ok().0, Op::Heartbeat);
    }

    /// Reads an ERR and asserts that the connection closes after it.
    pub(crate) fn closing_err(&mut self) -> Refused {
        let refused = self.err();
        assert_eq!(self.try_frame(), None, "a closing ERR is the last frame");
        refused
    }

    /// Declares a topic and returns its handle.
    pub(crate) fn declare(&mut self, topic: &str, options: &str) -> u16 {
        self.send(|out| declare_frame(out, topic, options));
        let (op, result) = self.ok();
        assert_eq!(op, Op::Declare);
        DeclareOk::decode(&result).expect("a good result").topic_id
    }

    /// The handle of a topic that exists, without declaring it.
    pub(crate) fn metadata_of(&mut self, topic: &str) -> u16 {
        let names = [topic.as_bytes()];
        self.send(|out| Metadata { topics: List::from(&names[..]) }.encode(out).expect("it fits"));
        let (op, result) = self.ok();
        assert_eq!(op, Op::Metadata);
        let response = MetadataOk::decode(&result).expect("a good result");
        response.topics.iter().next().expect("the topic is there").topic_id
    }

    /// Joins a group with the group's window and returns the subscription.
    pub(crate) fn subscribe(&mut self, topic_id: u16, group: &str, credit_count: u16) -> SubscribeOk {
        self.send(|out| subscribe_frame(out, topic_id, group, credit_count));
        let (op, result) = self.ok();
        assert_eq!(op, Op::Subscribe);
        SubscribeOk::decode(&result).expect("a good result")
    }

    /// Joins a group with the given options.
    pub(crate) fn subscribe_with(&mut self, topic_id: u16, group: &str, options: &str) -> SubscribeOk {
        self.send(|out| subscribe_frame_with(out, topic_id, group, u16::MAX, options));
        SubscribeOk::decode(&self.ok().1).expect("a good result")
    }

    /// Resumes a session that holds the given messages.
    pub(crate) fn resume(
        &mut self,
        topic_id: u16,
        group: &str,
        member: &SubscribeOk,
        held: &[Received],
    ) -> SubscribeOk {
        self.send(|out| {
            subscribe_frame_with(out, topic_id, group, u16::MAX, &resume_options(member, member.secret, held))
        });
        SubscribeOk::decode(&self.ok().1).expect("a good result")
    }

    /// Pulls up to `max_msgs` messages.
    pub(crate) fn pull(&mut self, joined: &SubscribeOk, max_msgs: u16, wait_ms: u16) -> Vec<Received> {
        self.send(|out| pull_of(joined, max_msgs, wait_ms).encode(out).expect("it fits"));
        let (op, result) = self.ok();
        assert_eq!(op, Op::Pull);
        let count = PullOk::decode(&result).expect("a good result").message_count;
        (0..count).map(|_| self.message()).collect()
    }

    /// Publishes one value and waits for the response.
    pub(crate) fn publish(&mut self, topic_id: u16, value: &[u8]) -> PublishOk {
        self.send(|out| publish_frame(out, topic_id, 0, 0, b"", value));
        self.published()
    }

    /// Reads the response to a PUB.
    pub(crate) fn published(&mut self) -> PublishOk {
        let (op, result) = self.ok();
        assert_eq!(op, Op::Publish);
        PublishOk::decode(&result).expect("a good result")
    }

    /// Acks deliveries with one SETTLE and returns the codes.
    pub(crate) fn ack_all(&mut self, subscription_id: u16, messages: &[Received]) -> Vec<u16> {
        self.settle(subscription_id, messages, SettleKind::Ack)
    }

    /// Settles deliveries with one SETTLE and returns the codes.
    pub(crate) fn settle(&mut self, subscription_id: u16, messages: &[Received], kind: SettleKind) -> Vec<u16> {
        let items: Vec<SettleItem<'_>> = messages.iter().map(|message| settle_item(message, kind)).collect();
        self.send(|out| {
            Settle { subscription_id, items: List::from(&items[..]) }.encode(out).expect("it fits");
        });
        let (op, result) = self.ok();
        assert_eq!(op, Op::Settle);
        let response = SettleOk::decode(&result, items.len()).expect("a good result");
        response.codes.iter().map(|code| code.number()).collect()
    }
}

pub(crate) fn settle_item(message: &Received, kind: SettleKind) -> SettleItem<'static> {
    SettleItem {
        kind,
        partition: message.partition,
        seq: message.seq,
        delivery_id: message.delivery_id,
        ownership_epoch: 0,
        delay_ms: 0,
        error_text: b"",
    }
}

pub(crate) fn connect_frame(out: &mut BytesMut) {
    Connect { token: b"", client_name: b"test", wants_job_ids: false }.encode(out).expect("it fits");
}

pub(crate) fn declare_frame(out: &mut BytesMut, topic: &str, options: &str) {
    let declare = Declare { topic, partition_count: 0, delete: false, options: options.as_bytes() };
    declare.encode(out).expect("it fits");
}

pub(crate) fn pull_of(joined: &SubscribeOk, max_msgs: u16, wait_ms: u16) -> Pull<'static> {
    Pull {
        subscription_id: joined.subscription_id,
        member_id: joined.member_id,
        membership_epoch: 0,
        assignment_epoch: 0,
        ownership_epochs: List::default(),
        max_msgs,
        max_bytes: 0,
        wait_ms,
        min_bytes: 0,
    }
}

pub(crate) fn heartbeat_frame(out: &mut BytesMut, joined: &SubscribeOk, state: HeartbeatState) {
    let (subscription_id, member_id) = (joined.subscription_id, joined.member_id);
    Heartbeat { subscription_id, member_id, membership_epoch: 0, assignment_epoch: 0, state }.encode(out);
}

pub(crate) fn subscribe_frame(out: &mut BytesMut, topic_id: u16, group: &str, credit_count: u16) {
    subscribe_frame_with(out, topic_id, group, credit_count, "");
}

pub(crate) fn subscribe_frame_with(out: &mut BytesMut, topic_id: u16, group: &str, credit_count: u16, options: &str) {
    let subscribe = Subscribe {
        group,
        topic_id,
        start: StartPolicy::Earliest,
        credit_count,
        credit_bytes: Subscribe::GROUP_CREDIT_BYTES,
        is_shared: true,
        options: options.as_bytes(),
    };
    subscribe.encode(out).expect("it fits");
}

/// The options of a SUB that resumes.
pub(crate) fn resume_options(member: &SubscribeOk, secret: u64, held: &[Received]) -> String {
    let held: Vec<String> = held.iter().map(|message| message.delivery_id.to_string()).collect();
    format!("{{\"resume\":{{\"member_id\":{},\"secret\":{secret},\"held\":[{}]}}}}", member.member_id, held.join(","))
}

pub(crate) fn publish_frame(out: &mut BytesMut, topic_id: u16, producer_id: u64, seq: u64, key: &[u8], value: &[u8]) {
    publish_frame_with(out, topic_id, (producer_id, seq), key, value, PublishOptions::default());
}

pub(crate) fn publish_frame_with(
    out: &mut BytesMut,
    topic_id: u16,
    (producer_id, seq): (u64, u64),
    key: &[u8],
    value: &[u8],
    options: PublishOptions<'_>,
) {
    let mut body = BytesMut::new();
    write_body(&mut body, key, None, value).expect("within the limits");
    let (body, _) = RecordBody::parse(&body, false).expect("within the limits");
    let publish = Publish {
        topic_id,
        partition: Partition::ANY,
        producer_id: ProducerId::new(producer_id),
        producer_seq: ProducerSeq::new(seq),
        body,
        options,
    };
    publish.encode(out).expect("it fits");
}

pub(crate) fn ack_frame(
    out: &mut BytesMut,
    subscription_id: u16,
    topic_id: u16,
    message: &Received,
    is_progress: bool,
) {
    let delivery = DeliveryRef {
        subscription_id,
        topic_id,
        partition: message.partition,
        seq: message.seq,
        delivery_id: message.delivery_id,
        ownership_epoch: 0,
    };
    Ack { delivery, is_progress }.encode(out);
}

fn refused(error: &ErrorAnswer<'_>) -> Refused {
    Refused {
        code: error.known_code(),
        request_op: error.request_op,
        text: String::from_utf8_lossy(error.message).into_owned(),
        outcome: error.outcome,
    }
}

fn received(message: &Message<'_>) -> Received {
    Received {
        partition: message.partition,
        seq: message.seq,
        delivery_id: message.delivery_id,
        attempt: message.attempt.get(),
        cause: message.cause,
        lease_ms: message.lease_ms,
        value: message.body.value().to_vec(),
    }
}

const TIMEOUT: Duration = Duration::from_secs(20);
