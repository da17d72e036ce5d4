//! Connection timeouts over a real socket. The tests use the protocol's timeouts with shorter durations, because waiting 45 s
//! would make them too slow to run routinely.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use mortarmq_server::config::Timeouts;
use mortarmq_server::{Running, Server};
use mortarmq_wire::Op;
use mortarmq_wire::ops::{Ping, StartPolicy, Subscribe};

use crate::support::{Client, config, metric, publish_frame};

/// Longer than any of these tests takes.
const NEVER: Duration = Duration::from_secs(3600);
const SHORT: Duration = Duration::from_millis(800);
/// For deadlines that the test must meet. A loaded machine may stall the test for a while.
const LONGER: Duration = Duration::from_millis(1600);

struct Node {
    running: Running,
    _dir: tempfile::TempDir,
}

impl Node {
    /// Starts a node on which only the timeouts set by `change` can expire.
    fn start(change: impl FnOnce(&mut Timeouts)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let mut config = config(dir.path(), &[("receive-budget-bytes", "32MiB")]);
        let mut timeouts = Timeouts {
            connect: NEVER,
            keepalive: NEVER,
            partial_frame_idle: NEVER,
            partial_frame_total: NEVER,
            slow_grace: NEVER,
        };
        change(&mut timeouts);
        config.timeouts = timeouts;
        Self { running: Server::start(config).expect("the node starts"), _dir: dir }
    }

    fn client(&self) -> Client {
        Client::connect(self.running.addresses().client)
    }
}

/// Sends a ping to keep the connection alive.
fn ping(client: &mut Client) {
    client.send(|out| Ping.encode(out));
    assert_eq!(client.ok().0, Op::Ping);
}

/// Waits until the node closes the connection without an ERR.
fn closed_without_err(client: &mut Client) {
    assert_eq!(client.try_frame(), None, "it closes without an ERR");
}

#[test]
fn timeouts_match_protocol() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let seconds = Duration::from_secs;
    let protocol = Timeouts {
        connect: seconds(5),
        keepalive: seconds(45),
        partial_frame_idle: seconds(10),
        partial_frame_total: seconds(120),
        slow_grace: seconds(10),
    };
    assert_eq!(config(dir.path(), &[]).timeouts, protocol);
}

#[test]
#[ignore = "slow"]
fn a_connection_without_a_complete_frame_is_closed_without_an_err_and_one_that_pings_is_not() {
    let node = Node::start(|timeouts| timeouts.keepalive = LONGER);
    let begun = Instant::now();
    let (mut silent, mut alive) = (node.client(), node.client());
    silent.stream.set_nonblocking(true).expect("a flag");
    // Keep pinging for several idle timeouts, and at least until the silent connection is closed.
    let mut closed_after = None;
    while closed_after.is_none() || begun.elapsed() < 2 * LONGER {
        ping(&mut alive);
        // Peek for the end of the stream, because a read would block until it arrives.
        if closed_after.is_none() && silent.stream.peek(&mut [0]).is_ok() {
            closed_after = Some(begun.elapsed());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    silent.stream.set_nonblocking(false).expect("a flag");
    closed_without_err(&mut silent);
    assert!(closed_after >= Some(LONGER - Duration::from_millis(100)), "too early: {closed_after:?}");
    ping(&mut alive);
    node.running.stop();
}

#[test]
#[ignore = "slow"]
fn rule_9_idle_partial_frame_times_out() {
    let node = Node::start(|timeouts| timeouts.partial_frame_idle = SHORT);
    // A partial length, a full length, an op, and a partial payload.
    let parts = [&[0][..], &[0, 0, 0, 9], &[0, 0, 0, 9, 3], &[0, 0, 0, 9, 3, 0, 1]];
    let mut quiet = node.client();
    let mut clients = parts.map(|_| node.client());
    let begun = Instant::now();
    for (client, part) in clients.iter_mut().zip(parts) {
        client.write(part);
    }
    for (client, part) in clients.iter_mut().zip(parts) {
        closed_without_err(client);
        assert!(begun.elapsed() >= SHORT - Duration::from_millis(100), "{part:?}: too early");
    }
    // A connection with no partial frame may stay silent.
    ping(&mut quiet);
    node.running.stop();
}

#[test]
#[ignore = "slow"]
fn rule_9_a_frame_that_is_never_complete_ends_its_connection_however_many_bytes_come() {
    let node = Node::start(|timeouts| (timeouts.partial_frame_idle, timeouts.partial_frame_total) = (SHORT, 3 * SHORT));
    let mut client = node.client();
    let begun = Instant::now();
    client.write(&[0, 0, 0xFF, 0xFF, Op::Publish as u8]);
    // Send single bytes, always within the shorter timeout. Writes eventually fail once the node closes the connection.
    let mut stream = client.stream.try_clone().expect("a handle");
    while stream.write_all(&[0]).is_ok() {
        assert!(begun.elapsed() < 25 * SHORT, "it was never closed");
        std::thread::sleep(SHORT / 8);
    }
    assert!(begun.elapsed() >= 3 * SHORT - Duration::from_millis(100), "bytes came in time, and it was closed early");
    closed_without_err(&mut client);
    node.running.stop();
}

#[test]
#[ignore = "slow"]
fn slow_frame_within_deadline_is_accepted() {
    let node =
        Node::start(|timeouts| (timeouts.partial_frame_idle, timeouts.partial_frame_total) = (2 * SHORT, 20 * SHORT));
    let mut client = node.client();
    let topic = client.declare("orders", "{\"partitions\":1}");
    let mut out = BytesMut::new();
    publish_frame(&mut out, topic, 0, 0, b"key", b"value");
    let begun = Instant::now();
    for piece in out.chunks(out.len().div_ceil(12)) {
        client.write(piece);
        std::thread::sleep(SHORT / 4);
    }
    assert!(begun.elapsed() > 2 * SHORT, "it took longer than a single gap may");
    assert_eq!(client.published().seq.get(), 1);
    node.running.stop();
}

#[test]
#[ignore = "slow"]
fn rule_9_stalled_reader_times_out() {
    let node = Node::start(|timeouts| timeouts.keepalive = LONGER);
    let mut producer = node.client();
    let topic_id = producer.declare("orders", "{\"partitions\":1}");
    // More than fits in the socket buffers of both sides.
    for _ in 0..24 {
        producer.publish(topic_id, &vec![7; 1 << 20]);
    }
    let mut stalled = node.client();
    stalled.declare("orders", "");
    let subscribe = Subscribe {
        group: "g",
        topic_id: 1,
        start: StartPolicy::Earliest,
        credit_count: 1000,
        credit_bytes: u32::MAX - 1,
        is_shared: true,
        options: b"",
    };
    let begun = Instant::now();
    stalled.send(|out| subscribe.encode(out).expect("it fits"));
    // The client never reads, but keeps sending so that the idle timeout does not close it.
    while connections(&node) > 1 {
        assert!(begun.elapsed() < Duration::from_secs(20), "it was never given up");
        ping(&mut producer);
        let mut out = BytesMut::new();
        Ping.encode(&mut out);
        // This fails once the node drops the connection.
        let _ = stalled.stream.write_all(&out);
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(begun.elapsed() >= SHORT - Duration::from_millis(100), "too early");
    node.running.stop();
}

#[test]
#[ignore = "slow"]
fn rule_9_slow_large_frame_yields_budget() {
    let node = Node::start(|timeouts| timeouts.slow_grace = SHORT);
    let mut client = node.client();
    let topic = client.declare("orders", "{\"partitions\":1,\"max_message_bytes\":16000000}");
    // Two clients hold nearly all of the receive budget and send an occasional byte.
    let mut crawling: Vec<Client> = (0..2).map(|_| node.client()).collect();
    let begun = Instant::now();
    for client in &mut crawling {
        client.write(&[0, 0xF0, 0, 0, Op::Publish as u8, 0, 1]);
    }
    // The publish waits for budget, and gets it when one of the slow clients is closed.
    assert_eq!(client.publish(topic, &vec![7; 15_000_000]).seq.get(), 1);
    assert!(begun.elapsed() >= SHORT, "there was room for it without that");
    let is_closed = |client: &mut Client| {
        client.stream.set_nonblocking(true).expect("a flag");
        matches!(client.stream.read(&mut [0]), Ok(0))
    };
    assert!(crawling.iter_mut().any(is_closed), "one of them made room");
    node.running.stop();
}

#[test]
#[ignore = "slow"]
fn connect_timeout_is_reported() {
    let node = Node::start(|timeouts| timeouts.connect = SHORT);
    let address = node.running.addresses().client;
    let (mut silent, mut half) = (Client::open(address), Client::open(address));
    let mut greeted = node.client();
    let mut begun = BytesMut::new();
    begun.put_slice(&[0, 0, 0, 40, Op::Connect as u8, 1]);
    half.write(&begun);
    for client in [&mut silent, &mut half] {
        let refused = client.closing_err();
        assert_eq!(refused.code, Some(mortarmq_wire::ErrorCode::AuthTimeout), "{}", refused.text);
    }
    ping(&mut greeted);
    node.running.stop();
}

/// The number of connections that the node reports.
fn connections(node: &Node) -> u64 {
    metric(node.running.addresses().admin, "mortarmq_connections")
}
