//! Goal: if a killed broker restarts within the session timeout, a consumer is unaffected: its leased messages are not
//! redelivered, and it can ack deliveries from before the kill (P5, P7). Method: the binary under SIGKILL, and the Rust client.

use std::collections::BTreeSet;
use std::time::Duration;

use mortarmq_client::{
    Client, ClientOptions, Consumer, ConsumerOptions, Delivery, Message, ProducerOptions, ReconnectOptions, SettleError,
};
use mortarmq_types::Cause;

use crate::support::Broker;

async fn connect(broker: &Broker) -> Client {
    // Reconnect well before the session expires.
    let reconnect = ReconnectOptions { initial_ms: 20, max_ms: 100, give_up_after: None };
    let options = ClientOptions { servers: vec![broker.client_addr.clone()], reconnect, ..ClientOptions::default() };
    Client::connect(options).await.expect("the broker runs")
}

async fn next(consumer: &mut Consumer) -> Delivery {
    let waited = tokio::time::timeout(Duration::from_secs(20), consumer.next()).await;
    waited.expect("a message within 20 s").expect("the consumer goes on").expect("and does not fail")
}

async fn publish(client: &Client, numbers: std::ops::Range<u32>) {
    let producer = client.producer("orders", ProducerOptions::default()).await.expect("the topic exists");
    for number in numbers {
        let (key, value) = (format!("key-{}", number % 7), number.to_string());
        let message = Message { key: key.as_bytes(), ..Message::of(value.as_bytes()) };
        producer.send(message).await.expect("it fits").await.expect("it is stored");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn p5_p7_a_killed_broker_that_starts_again_redelivers_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut broker = Broker::start(&folder.path().join("data"));
    broker.rows(&["topics", "create", "orders", "--partitions", "3"]);
    let client = connect(&broker).await;
    let options = ConsumerOptions {
        // If the session were lost, its messages would be redelivered immediately.
        options_json: r#"{"session_ms":3000,"retry_backoff_base_ms":0}"#.to_owned(),
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consumer("orders", "billing", options).await.expect("the topic exists");
    let mut seen = BTreeSet::new();
    let mut taken = 0;
    for round in 0..2 {
        publish(&client, round * 100..(round + 1) * 100).await;
        // One message per key at a time. The others are queued in the client or in flight when the broker dies.
        let held = [next(&mut consumer).await, next(&mut consumer).await, next(&mut consumer).await];
        broker.kill();
        broker.restart();
        // Wait longer than a session. If the consumer had not resumed, its old session would expire with all its leases.
        tokio::time::sleep(Duration::from_millis(4500)).await;
        let mut all: Vec<Delivery> = held.into();
        while taken < (round + 1) * 100 {
            let delivery = match all.pop() {
                Some(delivery) => delivery,
                None => next(&mut consumer).await,
            };
            assert_eq!((delivery.cause, delivery.attempt.get()), (Cause::First, 1), "{delivery:?}");
            assert!(seen.insert(delivery.delivery_id), "{delivery:?} came twice");
            let outcome = delivery.ack().await;
            assert_eq!(outcome, Ok(()), "{delivery:?}, which is of before the kill or after it");
            taken += 1;
        }
    }
    let waited = tokio::time::timeout(Duration::from_millis(300), consumer.next()).await;
    assert!(waited.is_err(), "all is acked: {waited:?}");
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn p6_replaced_broker_gets_no_old_ack() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [mut broker, mut other] = ["old", "new"].map(|name| {
        let broker = Broker::start(&folder.path().join(name));
        broker.rows(&["topics", "create", "orders", "--partitions", "1"]);
        broker.rows(&["pub", "orders", name, "--count", "2"]);
        broker
    });
    let client = connect(&broker).await;
    let mut consumer =
        client.consumer("orders", "billing", ConsumerOptions::default()).await.expect("the topic exists");
    let old = [next(&mut consumer).await, next(&mut consumer).await];

    broker.kill();
    other.kill();
    let pending = old[0].ack();
    std::fs::remove_dir_all(broker.data_dir()).expect("it is removed");
    std::fs::rename(other.data_dir(), broker.data_dir()).expect("it is moved");
    broker.restart();

    for old in &old {
        let new = next(&mut consumer).await;
        assert_eq!((&new.value[..], new.delivery_id), (&b"new"[..], old.delivery_id));
    }
    assert!(pending.await.is_err());
    assert_eq!(old[1].ack().await, Err(SettleError::LeaseLost));
    let producer = client.producer("orders", ProducerOptions::default()).await.expect("the topic exists");
    assert!(producer.publish_and_ack(&[Message::of(b"output")], &[&old[1]]).await.is_err());
    assert_eq!(broker.rows(&["balance", "orders"]), "orders\tbilling\t2\t0\t0\t0\t2\t0\n");
}
