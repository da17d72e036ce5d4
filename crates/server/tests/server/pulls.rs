//! Conditions that complete a PULL: its message or byte limit, a message that does not fit, or its timeout.

use std::collections::BTreeMap;

use mortarmq_server::Server;
use mortarmq_wire::ErrorCode;
use mortarmq_wire::Op;
use mortarmq_wire::ops::{Ping, Pull, PullOk};

use crate::support::{Client, config, pull_of};

#[test]
fn a_pull_ends_at_once_when_nothing_more_can_come() {
    // A pull must not wait for messages that its own limits exclude. There are three 10-byte messages. Each case waits a minute
    // unless something ends it, which exceeds the test's timeout.
    let dir = tempfile::tempdir().expect("a folder");
    let node = Server::start(config(dir.path(), &[("poll-max-wait-ms", "60000")])).expect("the node starts");
    let mut client = Client::connect(node.addresses().client);
    let topic = client.declare("orders", "{\"partitions\":1}");
    for _ in 0..3 {
        client.publish(topic, b"ten bytes.");
    }
    for (name, max_msgs, max_bytes, min_bytes, count) in [
        ("no limit and no wish: what is there", 10, 0, 0, 3),
        ("max_msgs", 2, 0, 1000, 2),
        ("max_bytes that two fit into", 10, 25, 0, 2),
        ("max_bytes, and a wish that they cannot fulfil", 10, 25, 1000, 2),
        ("max_bytes to the byte", 10, 30, 1000, 3),
        ("one fits exactly", 10, 10, 0, 1),
        ("min_bytes", 10, 0, 30, 3),
    ] {
        let joined = client.subscribe(topic, &name.replace([' ', ',', ':'], "-"), 0);
        let pull = Pull { max_bytes, min_bytes, ..pull_of(&joined, max_msgs, 60_000) };
        client.send(|out| pull.encode(out).expect("it fits"));
        let (op, result) = client.ok();
        assert_eq!((op, PullOk::decode(&result).expect("a good result").message_count), (Op::Pull, count), "{name}");
        for _ in 0..count {
            client.message();
        }
    }
    let joined = client.subscribe(topic, "too-small", 0);
    let pull = Pull { max_bytes: 9, ..pull_of(&joined, 10, 60_000) };
    client.send(|out| pull.encode(out).expect("it fits"));
    assert_eq!(client.err().code, Some(ErrorCode::MessageExceedsCredit));
    assert_eq!(client.pull(&joined, 10, 60_000).len(), 3, "nothing was leased by the pull that was refused");
    assert_eq!(client.pull(&joined, 10, 0).len(), 0, "nothing within its time is no error");
    node.stop();
}

#[test]
fn half_close_completes_pulls() {
    // A peer that half-closes its connection still gets its responses, but pulls stop waiting because the peer may be gone. Two
    // one-minute pulls, one that finds messages and one that does not, are sent together with the shutdown.
    let dir = tempfile::tempdir().expect("a folder");
    let node = Server::start(config(dir.path(), &[("poll-max-wait-ms", "60000")])).expect("the node starts");
    let mut producer = Client::connect(node.addresses().client);
    let topic = producer.declare("orders", "{\"partitions\":1}");
    producer.declare("none", "{\"partitions\":1}");
    for value in [b"first".as_slice(), b"second"] {
        producer.publish(topic, value);
    }
    let mut client = Client::connect(node.addresses().client);
    let (orders, none) = (client.declare("orders", ""), client.declare("none", ""));
    let (full, empty) = (client.subscribe(orders, "g", 0), client.subscribe(none, "g", 0));
    client.send(|out| {
        // More bytes than will ever arrive.
        let pull = Pull { min_bytes: 1 << 20, ..pull_of(&full, 10, 60_000) };
        pull.encode(out).expect("it fits");
        pull_of(&empty, 10, 60_000).encode(out).expect("it fits");
        Ping.encode(out);
    });
    client.stream.shutdown(std::net::Shutdown::Write).expect("half closed");
    let (mut counts, mut pongs) = (BTreeMap::new(), 0);
    for _ in 0..3 {
        match client.ok() {
            (Op::Pull, result) => {
                let response = PullOk::decode(&result).expect("a good result");
                counts.insert(response.subscription_id, response.message_count);
            }
            (op, _) => pongs += u32::from(op == Op::Ping),
        }
    }
    assert_eq!(counts, BTreeMap::from([(full.subscription_id, 2), (empty.subscription_id, 0)]));
    assert_eq!((pongs, client.message().value, client.message().value), (1, b"first".to_vec(), b"second".to_vec()));
    assert_eq!(client.try_frame(), None, "everything is answered");
    node.stop();
}

#[test]
fn rule_7_a_pull_does_not_count_the_messages_that_were_withdrawn_from_its_slow_reader() {
    // The socket holds only some of the 15 MB. The reader waits until the leases have ended and another consumer is served.
    let dir = tempfile::tempdir().expect("a folder");
    let node = Server::start(config(dir.path(), &[])).expect("the node starts");
    let [mut slow, mut other] = [(); 2].map(|()| Client::connect(node.addresses().client));
    let topic = slow.declare("orders", "{\"partitions\":1,\"lease_ms\":1000,\"retry_backoff_base_ms\":0}");
    for _ in 0..15 {
        slow.publish(topic, &vec![0; 1_000_000]);
    }
    let joined = slow.subscribe(topic, "g", 0);
    slow.send(|out| pull_of(&joined, 15, 5000).encode(out).expect("it fits"));
    assert!(slow.stream.peek(&mut [0]).is_ok(), "the pull is being answered");
    let topic = other.declare("orders", "");
    let second = other.subscribe(topic, "g", 0);
    assert_eq!(other.pull(&second, 1, 5000).len(), 1);
    let mut arrived = 0;
    let ok = loop {
        match slow.frame() {
            (op, _) if op == Op::Message.number() => arrived += 1,
            (_, payload) => break payload,
        }
    };
    assert!(arrived < 15, "some messages were withdrawn");
    assert_eq!(PullOk::decode(&ok[5..]).expect("a good result").message_count, arrived);
    node.stop();
}

#[test]
fn stop_completes_open_pulls() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = Server::start(config(dir.path(), &[("poll-max-wait-ms", "60000")])).expect("the node starts");
    let mut client = Client::connect(node.addresses().client);
    let topic = client.declare("orders", "{\"partitions\":1}");
    let joined = client.subscribe(topic, "g", 0);
    client.send(|out| {
        pull_of(&joined, 10, 60_000).encode(out).expect("it fits");
        Ping.encode(out);
    });
    assert_eq!(client.ok().0, Op::Ping, "the pull in front of it was taken");
    node.stop();
    let (op, result) = client.ok();
    assert_eq!((op, PullOk::decode(&result).expect("a good result").message_count), (Op::Pull, 0));
    assert_eq!(client.try_frame(), None);
}
