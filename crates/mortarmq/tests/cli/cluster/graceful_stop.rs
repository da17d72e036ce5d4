//! A leader that stops gracefully under load leaves no request of another node with an unknown outcome.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mortarmq_client::{Client, ClientOptions, Message, Outcome, ProducerOptions, ReconnectOptions};
use serde_json::json;

use super::LONG;
use crate::http::client::Topic;
use crate::support::{Cluster, wait_for};

/// The clients publish until `confirmed` reaches `goal`.
#[derive(Default)]
struct Progress {
    confirmed: AtomicU64,
    goal: AtomicU64,
}

impl Progress {
    fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    fn confirm(&self) {
        self.confirmed.fetch_add(1, Ordering::Relaxed);
    }

    fn is_running(&self) -> bool {
        self.confirmed() < self.goal.load(Ordering::Relaxed)
    }
}

fn produce_over_http(orders: &Topic, progress: &Progress) {
    while progress.is_running() {
        orders.produce("", "7").expect(202);
        progress.confirm();
    }
}

fn consume_over_http(orders: &Topic, progress: &Progress) {
    while progress.is_running() {
        let response = orders.consume("wait=100ms").expect_any(&[200, 204]);
        if response.status == 200 {
            orders.settle(&response.json(), "").expect(204);
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn publish_without_retries(server: String, progress: &Progress) {
    let reconnect = ReconnectOptions { give_up_after: Some(Duration::ZERO), ..ReconnectOptions::default() };
    let options = ClientOptions { servers: vec![server], reconnect, ..ClientOptions::default() };
    let client = Client::connect(options).await.expect("the node is up");
    let producer = client.producer("orders", ProducerOptions::default()).await.expect("the topic exists");

    while progress.is_running() {
        match producer.publish(Message::of(b"7")).await {
            Ok(_) => progress.confirm(),
            Err(error) => return assert_eq!(error.outcome(), Outcome::Refused, "{error}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn p2_sigterm_leaves_no_outcome_unknown() {
    let rounds = std::env::var("MORTARMQ_STOP_ROUNDS").map_or(4, |rounds| rounds.parse().expect("a number"));
    let mut cluster = Cluster::serving(3, &[]);
    let orders = cluster.apis[0].create("orders", json!({}));
    let progress = &Progress::default();

    for _ in 0..rounds {
        let [leader, followers @ ..] = cluster.leader_and_followers();
        let topics = followers.map(|node| cluster.apis[node].topic("orders"));
        let before = progress.confirmed();
        progress.goal.store(before + 100_000, Ordering::Relaxed);

        std::thread::scope(|scope| {
            for (node, orders) in followers.into_iter().zip(&topics) {
                let server = cluster.nodes[node].client_addr.clone();
                scope.spawn(|| publish_without_retries(server, progress));
                scope.spawn(|| consume_over_http(orders, progress));
                for _ in 0..3 {
                    scope.spawn(|| produce_over_http(orders, progress));
                }
            }

            wait_for(LONG, || (progress.confirmed() > before + 100).then_some(()));
            assert_eq!(cluster.nodes[leader].stop(), Some(0));
            progress.goal.store(progress.confirmed() + 100, Ordering::Relaxed);
        });
        cluster.serve(&[leader]);
    }

    assert_eq!(orders.stored(), progress.confirmed());
    println!("{rounds} stops, {} messages", progress.confirmed());
}
