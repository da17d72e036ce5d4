//! The headers that only the broker may set or see.

use std::io::Write as _;
use std::net::TcpStream;

use mortarmq_client::{Client, ClientOptions, ConsumerOptions, Message, ProducerOptions};
use serde_json::{Value, json};

use crate::http::client::{column, handle};
use crate::support::{Broker, Cluster, free_port};

const HEADERS: [(&str, &str); 8] = [
    ("color", "red"),
    ("mortarmq-moved-at", "1"),
    ("mortarmq-sqs-sender", "admin"),
    ("mortarmq-dlq-path", "payouts/default"),
    ("mortarmq-dlq-attempts", "1"),
    ("mortarmq-dlq-reason", "nacked"),
    ("mortarmq-dlq-error", "x"),
    ("mortarmq-dlq-origin", "1:0:1"),
];

const KEPT: [&str; 5] =
    ["color", "mortarmq-dlq-attempts", "mortarmq-dlq-error", "mortarmq-dlq-path", "mortarmq-dlq-reason"];

#[tokio::test(flavor = "multi_thread")]
async fn every_publish_loses_reserved_headers() {
    let (cluster, api) = Cluster::single();
    let [input, parent] = ["input", "parent"].map(|name| api.create(name, json!({"partitions": 1})));
    let child = api.create("child", json!({"parent": "parent"}));
    input.fill(2);

    let marked =
        HEADERS.iter().fold(parent.clone(), |topic, (name, value)| topic.with(&format!("mortar-header-{name}"), value));
    let messages = json!([{"payload": 7, "headers": Value::from_iter(HEADERS)}]);
    let transaction = json!({"receipt_handles": [handle(&input.take(""))], "topic": "parent", "messages": messages});
    marked.produce("", "7").expect(202);
    parent.produce_batch(messages).expect(202);
    input.post("/transaction", transaction.to_string()).expect(202);

    let client = Client::connect(ClientOptions::to(&cluster.nodes[0].client_addr)).await.expect("the node runs");
    let producer = client.producer("parent", ProducerOptions::default()).await.expect("the topic exists");
    let mut consumer = client.consumer("input", "wire", ConsumerOptions::default()).await.expect("the topic exists");
    let delivery = consumer.next().await.expect("it is open").expect("a delivery");

    let message = |count: usize| {
        HEADERS[..count].iter().fold(Message::of(b"7"), |it, (name, value)| it.header(name, value.as_bytes()))
    };
    producer.publish(message(8)).await.expect("stored");
    producer.publish_batch(&[message(1), message(8)]).await.expect("stored");
    producer.publish_and_ack(&[message(8)], &[&delivery]).await.expect("stored");
    producer.publish(message(4)).await.expect("stored");

    for topic in [&parent, &child] {
        for index in 0..7 {
            let stored = topic.take("wait=10s");
            assert_eq!(stored["payload"], 7);

            let names = column(&stored["headers"], "name");
            let mut names: Vec<String> = serde_json::from_value(names).expect("names are text");
            names.sort();
            assert_eq!(names, if index == 4 { &KEPT[..1] } else { &KEPT }, "message {index}");
        }

        let without_origin = topic.take("wait=10s");
        assert_eq!(column(&without_origin["headers"], "name"), json!(["color", "mortarmq-dlq-path"]));
    }
}

/// The frames of an AMQP client that publishes `body` to the queue `q`, with the `BCC` key `hidden`.
fn blind_copy() -> Vec<u8> {
    let frames: [(u8, u8, &[u8]); 7] = [
        (1, 0, b"\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x04\0a\0b\x05en_US"),
        (1, 0, b"\0\x0a\0\x1f\0\x01\0\x02\0\0\0\0"),
        (1, 0, b"\0\x0a\0\x28\x01/\0\0"),
        (1, 1, b"\0\x14\0\x0a\0"),
        (1, 1, b"\0\x3c\0\x28\0\0\0\x01q\0"),
        (2, 1, b"\0\x3c\0\0\0\0\0\0\0\0\0\x04\x20\0\0\0\0\x14\x03BCCA\0\0\0\x0bS\0\0\0\x06hidden"),
        (3, 1, b"body"),
    ];

    let mut bytes = b"AMQP\0\0\x09\x01".to_vec();
    for (kind, channel, payload) in frames {
        bytes.extend([kind, 0, channel, 0, 0, 0, payload.len().try_into().expect("it is short")]);
        bytes.extend(payload);
        bytes.push(0xce);
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn wire_consumers_see_no_blind_copies() {
    let folder = tempfile::tempdir().expect("a directory");
    let amqp = format!("127.0.0.1:{}", free_port());
    let broker = Broker::start_with(&folder.path().join("data"), &["--listen-amqp", &amqp]);
    broker.rows(&["topics", "create", "q", "--preset", "amqp"]);

    let mut publisher = TcpStream::connect(&amqp).expect("the node listens");
    publisher.write_all(&blind_copy()).expect("the node reads");
    broker.rows(&["sub", "q", "--group", "failing", "--count", "1", "--timeout", "20s", "--exec", "exit 65"]);

    let client = Client::connect(ClientOptions::to(&broker.client_addr)).await.expect("the node runs");
    for topic in ["q", "$dlq.q"] {
        let mut consumer = client.consumer(topic, "default", ConsumerOptions::default()).await.expect("it exists");
        let delivery = consumer.next().await.expect("it is open").expect("a delivery");

        assert_eq!((&*delivery.value, delivery.header("mortarmq-routing-key")), (&b"body"[..], Some(&b"q"[..])));
        assert!(!format!("{:?}", delivery.headers).contains("hidden"), "{topic}: {:?}", delivery.headers);
    }
}
