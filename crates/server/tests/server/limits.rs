//! Resource limits: a client that exceeds its share is held to a limit, and other clients are still served.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mortarmq_server::{Config, Running, Server};
use mortarmq_types::Cause;
use mortarmq_wire::ops::{Message, Metadata, Ping, StartPolicy, Subscribe};
use mortarmq_wire::{ErrorCode, List, Op, ServerFrame};

use crate::support::{Client, config, connect_frame, get, metric, start};

/// One partition, and no backoff before retrying a failed delivery.
const EAGER: &str = "{\"partitions\":1,\"retry_backoff_base_ms\":0}";
/// More than fits in the socket buffers of both sides.
const MESSAGES: u64 = 40;
const VALUE_BYTES: usize = 1 << 20;

fn start_with(config: Config) -> Running {
    Server::start(config).expect("the node starts")
}

/// Publishes more than a stalled socket can buffer.
fn fill(node: &Running, options: &str) {
    let mut producer = Client::connect(node.addresses().client);
    let topic = producer.declare("orders", options);
    let value = vec![7; VALUE_BYTES];
    for _ in 0..MESSAGES {
        producer.publish(topic, &value);
    }
}

/// A consumer whose window covers all messages, and which stops reading after the SUB response.
fn greedy(node: &Running) -> Client {
    let mut client = Client::connect(node.addresses().client);
    let topic_id = client.declare("orders", "");
    let subscribe = Subscribe {
        group: "g",
        topic_id,
        start: StartPolicy::Earliest,
        credit_count: 1000,
        credit_bytes: u32::MAX - 1,
        is_shared: true,
        options: b"",
    };
    client.send(|out| subscribe.encode(out).expect("it fits"));
    assert_eq!(client.ok().0, Op::Subscribe);
    client
}

/// Reads until a non-message frame satisfies `is_end`. Returns the messages' sequences and causes.
fn read_until(client: &mut Client, is_end: impl Fn(&ServerFrame<'_>) -> bool) -> Vec<(u64, Cause)> {
    let mut messages = Vec::new();
    loop {
        let (op, payload) = client.frame();
        match ServerFrame::decode(op, &payload).expect("a good frame") {
            ServerFrame::Message(Message { seq, cause, .. }) => messages.push((seq.get(), cause)),
            other if is_end(&other) => return messages,
            ServerFrame::Ok(_) | ServerFrame::Error(_) | ServerFrame::Notice(_) => panic!("another frame"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn rule_9_slow_consumer_is_evicted_and_leases_released() {
    // The node bounds its memory by disconnecting slow consumers, without losing a message. With a small limit and a consumer
    // that reads nothing, a second consumer must get exactly the remaining messages immediately.
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut config = config(dir.path(), &[]);
    config.send_budget_bytes = 4 << 20;
    let node = start_with(config);
    let mut producer = Client::connect(node.addresses().client);
    producer.declare("orders", EAGER);
    let mut slow = greedy(&node);
    fill(&node, EAGER);
    let mut other = Client::connect(node.addresses().client);
    let handle = other.declare("orders", "");
    let joined = other.subscribe(handle, "g", u16::MAX);
    let (mut rest, mut released) = (BTreeSet::new(), 0);
    while other.has_message_within(Duration::from_millis(300)) {
        let message = other.message();
        assert_eq!(message.attempt, 1, "what was not sent was no attempt");
        assert!(rest.insert(message.seq.get()), "once each");
        released += u64::from(message.cause == Cause::Released);
        assert_eq!(other.ack_all(joined.subscription_id, &[message]), [0]);
    }
    assert!(released > 0, "some had been leased to the slow consumer");
    let is_evicted = |frame: &ServerFrame<'_>| matches!(frame, ServerFrame::Error(error) if error.known_code() == Some(ErrorCode::SlowConsumer));
    let taken: BTreeSet<u64> = read_until(&mut slow, is_evicted).into_iter().map(|(seq, _)| seq).collect();
    assert_eq!(slow.try_frame(), None, "the connection closes behind SLOW_CONSUMER");
    assert!(taken.is_disjoint(&rest), "{taken:?} {rest:?}");
    assert_eq!(&taken | &rest, (1..=MESSAGES).collect());
    assert!(!taken.is_empty() && !rest.is_empty());
    node.stop();
}

#[test]
#[ignore = "slow"]
fn rule_7_stalled_delivery_with_spent_lease_is_not_sent() {
    // Leases are checked just before each write. A consumer reads nothing until its leases have expired and another consumer has
    // the messages. Messages still unsent by then must not reach the first consumer.
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = start(dir.path());
    fill(&node, "{\"partitions\":1,\"retry_backoff_base_ms\":0,\"lease_ms\":1000,\"credit_count\":1}");
    let mut stalled = greedy(&node);
    assert!(stalled.has_message_within(Duration::from_secs(5)));
    let mut other = Client::connect(node.addresses().client);
    let handle = other.declare("orders", "");
    let joined = other.subscribe(handle, "g", u16::MAX);
    // Messages never leased to the stalled consumer arrive first. The others follow when its leases expire.
    loop {
        let message = other.message();
        let (attempt, cause) = (message.attempt, message.cause);
        assert_eq!(other.ack_all(joined.subscription_id, &[message]), [0]);
        if cause != Cause::First {
            assert_eq!((attempt, cause), (2, Cause::LeaseExpired));
            break;
        }
    }
    stalled.send(|out| Ping.encode(out));
    let is_pong =
        |frame: &ServerFrame<'_>| matches!(frame, ServerFrame::Ok(response) if response.request_op == Op::Ping);
    let taken = read_until(&mut stalled, is_pong);
    let in_time = taken.iter().filter(|(_, cause)| *cause == Cause::First).count() as u64;
    assert!((1..MESSAGES).contains(&in_time), "{in_time} of {MESSAGES} left before the socket stalled");
    node.stop();
}

#[test]
#[ignore = "slow"]
fn rule_9_metadata_flood_does_not_starve_others() {
    // Large responses must not pile up. One client requests all topics thousands of times in one write and reads nothing. Another
    // client is served immediately, and the first then gets every response in order.
    const REQUESTS: usize = 3000;
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = start(dir.path());
    let mut client = Client::connect(node.addresses().client);
    for number in 0..40 {
        client.declare(&format!("{number}-{}", "long".repeat(40)), "{\"partitions\":1}");
    }
    let mut flood = BytesMut::new();
    for _ in 0..REQUESTS {
        Metadata { topics: List::default() }.encode(&mut flood).expect("it fits");
    }
    Ping.encode(&mut flood);
    client.write(&flood);
    let mut other = Client::connect(node.addresses().client);
    let topic = other.declare("orders", EAGER);
    other.publish(topic, b"at once");
    for _ in 0..REQUESTS {
        assert_eq!(client.ok().0, Op::Metadata);
    }
    assert_eq!(client.ok().0, Op::Ping);
    node.stop();
}

#[test]
fn excess_requests_are_served_before_close() {
    // Frames read while too many requests are in flight must still be handled. More pings than the limit arrive in a few reads,
    // and the peer sends nothing after them.
    const PINGS: usize = 30_000;
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = start(dir.path());
    let mut client = Client::connect(node.addresses().client);
    let mut pings = BytesMut::new();
    for _ in 0..PINGS {
        Ping.encode(&mut pings);
    }
    client.write(&pings);
    client.stream.shutdown(std::net::Shutdown::Write).expect("half closed");
    for _ in 0..PINGS {
        assert_eq!(client.ok().0, Op::Ping);
    }
    assert_eq!(client.try_frame(), None);
    node.stop();
}

#[test]
fn rule_9_client_over_limit_gets_error_after_sending() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = start_with(config(dir.path(), &[("max-connections", "1")]));
    let address = node.addresses().client;
    let first = Client::connect(address);
    let mut second = Client::open(address);
    second.send(connect_frame);
    let refused = second.closing_err();
    assert_eq!(refused.code, Some(ErrorCode::QuotaExceeded));
    assert!(refused.text.contains("max_connections"), "{}", refused.text);
    drop((first, second));
    while is_refused(address) {}
    node.stop();
}

#[test]
fn rule_9_admin_listener_has_own_limit() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = start_with(config(dir.path(), &[("max-connections", "2")]));
    let address = node.addresses().admin;
    let ask = || get(address, "/healthz", "");
    assert_eq!(ask().0, 200, "{:?}", ask());
    let silent: Vec<TcpStream> = (0..2).map(|_| TcpStream::connect(address).expect("the node listens")).collect();
    let refused = ask();
    assert!(refused.0 == 503 && refused.1.contains("max_connections"), "{refused:?}");
    // Clients have their own connection slots.
    Client::connect(node.addresses().client);
    drop(silent);
    while ask().0 != 200 {}
    node.stop();
}

/// Whether the connection is rejected because no slot is free yet.
fn is_refused(address: std::net::SocketAddr) -> bool {
    let mut client = Client::open(address);
    client.send(connect_frame);
    let (op, payload) = client.frame();
    matches!(ServerFrame::decode(op, &payload).expect("a good frame"), ServerFrame::Error(_))
}

#[test]
fn rule_9_unauthenticated_clients_use_no_receive_budget() {
    // Unauthenticated peers must not block other clients' large frames. With the smallest budget, enough of them to exhaust it
    // each begin a maximum-size frame. While they wait, a client sends a large frame.
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = start_with(config(dir.path(), &[("receive-budget-bytes", "32MiB")]));
    let mut client = Client::connect(node.addresses().client);
    let topic = client.declare("orders", EAGER);
    let strangers: Vec<Client> = (0..8)
        .map(|number| {
            let mut stranger = Client::open(node.addresses().client);
            // Send either the length alone, or the first few bytes of a large frame.
            let begun: &[u8] = if number % 2 == 0 { &[1, 0, 0, 0] } else { &[0, 1, 7, 0, 1, 1, 0, 0] };
            stranger.write(begun);
            stranger
        })
        .collect();
    client.publish(topic, &vec![7; VALUE_BYTES]);
    for stranger in &strangers {
        stranger.stream.set_nonblocking(true).expect("a flag");
        let found = stranger.stream.peek(&mut [0]).expect_err("the client did not wait for its time-out");
        assert_eq!(found.kind(), std::io::ErrorKind::WouldBlock);
    }
    node.stop();
}

#[test]
#[ignore = "slow"]
fn rule_9_messages_that_stalled_consumers_have_begun_to_read_count_toward_the_send_budget() {
    // Each consumer has one message, which has left its channel but does not fit in its socket.
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut config = config(dir.path(), &[]);
    config.send_budget_bytes = 20 << 20;
    config.timeouts.slow_grace = Duration::from_millis(500);
    let node = start_with(config);
    let mut producer = Client::connect(node.addresses().client);
    let topic = producer.declare("orders", "{\"partitions\":1,\"max_message_bytes\":16000000}");
    producer.publish(topic, &vec![7; 15 << 20]);
    let stalled = |number: usize| {
        let mut consumer = Client::connect(node.addresses().client);
        let topic = consumer.declare("orders", "");
        consumer.subscribe(topic, &format!("g{number}"), 1);
        assert!(consumer.has_message_within(Duration::from_secs(20)));
        consumer
    };
    let consumers: Vec<Client> = (0..4).map(stalled).collect();
    let begun = Instant::now();
    while metric(node.addresses().admin, "mortarmq_connections") > 4 {
        assert!(begun.elapsed() < Duration::from_secs(30), "no consumer is evicted before the keepalive timeout");
        std::thread::sleep(Duration::from_millis(50));
    }
    drop(consumers);
    node.stop();
}

#[test]
fn rule_9_every_client_of_a_flood_beyond_the_limit_gets_the_error() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let node = start_with(config(dir.path(), &[("max-connections", "1")]));
    let first = Client::connect(node.addresses().client);
    let mut flood: Vec<Client> = (0..100).map(|_| Client::open(node.addresses().client)).collect();
    for client in &mut flood {
        assert_eq!(client.closing_err().code, Some(ErrorCode::QuotaExceeded));
    }
    drop(first);
    node.stop();
}
