//! Goal: a three-node cluster keeps the contract when the leader is killed, stopped or wiped, and connections from outside the
//! cluster's nodes change nothing. Method: three processes of the binary on local ports.

mod backup;
mod connections;
mod consume;
mod corruption;
mod exclusive;
mod graceful_stop;
mod load;
mod machines;
mod operations;
mod pipeline;
mod readmit;
mod resize;
mod scaling;
mod shards;
mod split;
mod tls;
mod upgrade;

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use mortarmq_client::{Client, Consumer, ConsumerOptions, Message, ProducerOptions};

use crate::support::{Cluster, wait_for};

const LONG: Duration = Duration::from_secs(30);

impl Cluster {
    async fn client(&self) -> Client {
        self.client_of(&[0, 1, 2]).await
    }

    /// A client that knows these nodes only.
    async fn client_of(&self, nodes: &[usize]) -> Client {
        let servers: Vec<&str> = nodes.iter().map(|node| self.nodes[*node].client_addr.as_str()).collect();
        machines::connect(&servers.join(",")).await
    }
}

fn others(node: usize) -> Vec<usize> {
    (0..3).filter(|other| *other != node).collect()
}

/// Publishes `count` messages one at a time and returns the highest latency.
async fn publish(client: &Client, from: u64, count: u64) -> Duration {
    let producer = client.producer("orders", ProducerOptions::default()).await.expect("the topic exists");
    let mut longest = Duration::ZERO;
    for number in from..from + count {
        let begun = Instant::now();
        producer.publish(Message::of(number.to_string().as_bytes())).await.expect("a majority is up");
        longest = longest.max(begun.elapsed());
    }
    producer.close().await;
    longest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_p6_a_killed_leader_loses_nothing_and_no_ack_is_forgotten() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let mut consumer =
        client.consumer("orders", "billing", ConsumerOptions::default()).await.expect("the topic exists");
    let mut seen = Vec::new();
    for round in 0..2 {
        let leader = cluster.leader();
        publish(&client, round * 100, 50).await;
        cluster.nodes[leader].kill();
        publish(&client, round * 100 + 50, 50).await;
        for _ in 0..100 {
            let delivery =
                tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("goes on").expect("sound");
            seen.push(String::from_utf8(delivery.value.to_vec()).expect("a number").parse::<u64>().expect("a number"));
            delivery.ack().await.expect("its lease is live");
        }
        assert!(cluster.leader_among(&others(leader)) != leader);
        cluster.restart(leader);
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..200).collect::<Vec<u64>>(), "each came and was acked once");
    // The next leader reports the same counters.
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    let leader = cluster.leader_among(&others(leader));
    let counters = cluster.nodes[leader].rows(&["balance"]);
    assert!(counters.contains("200"), "{counters}");
    consumer.close().await.expect("a majority is up");
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rule_4_a_node_whose_journal_is_gone_stays_out_and_says_why() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    publish(&client, 0, 10).await;
    let emptied = others(cluster.leader())[0];
    cluster.nodes[emptied].kill();
    let folder = cluster.folder.path().join(format!("node{emptied}"));
    // Without its journal, the node has lost its record of what it acknowledged.
    std::fs::rename(folder.join("journal"), cluster.folder.path().join("journal")).expect("it is there");
    assert_stays_out(&mut cluster, emptied);
    assert!(!Path::new(&folder).join("journal").exists(), "it has not begun");
    publish(&client, 10, 10).await;
    client.close().await;
}

fn assert_stays_out(cluster: &mut Cluster, node: usize) {
    let emptied = &mut cluster.nodes[node];
    emptied.spawn();
    assert_ne!(emptied.wait_for_end(), Some(0));
    let log = emptied.log_since_start();
    assert!(log.contains("this node's data is gone") && log.contains("must not vote"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p2_sigterm_transfers_leadership() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    publish(&client, 0, 10).await;
    let leader = cluster.leader();
    let logged: Vec<_> = cluster.nodes.iter().map(|node| node.log_since_start().len()).collect();
    assert_eq!(cluster.nodes[leader].stop(), Some(0));
    let transferee = cluster.leader_among(&others(leader));
    // Leadership moved without waiting for an election timeout.
    let log = &cluster.nodes[transferee].log_since_start()[logged[transferee]..];
    assert!(!log.contains("no leader is known") || log.matches("this node is the leader").count() == 1, "{log}");
    publish(&client, 10, 10).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p10_strangers_change_nothing_and_a_node_with_another_secret_stays_out() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let leader = cluster.leader();
    // Open more connections than there are slots. Half send garbage, and the rest stay silent.
    let held: Vec<TcpStream> = (0..100)
        .map(|number| {
            let mut stream = TcpStream::connect(&cluster.nodes[leader].listen.peer).expect("it listens");
            if number % 2 == 0 {
                // The node may have closed the connection already.
                let _ = stream.write_all(&[number; 5000]);
            }
            stream
        })
        .collect();
    publish(&client, 0, 10).await;
    drop(held);
    let stranger = others(leader)[0];
    cluster.nodes[stranger].kill();
    cluster.nodes[stranger].restart_with(&["--peer-secret", "another secret of one node"]);
    wait_for(LONG, || cluster.nodes[stranger].log_since_start().contains("a different peer_secret").then_some(()));
    publish(&client, 10, 10).await;
    // With the right secret, the node rejoins.
    cluster.nodes[stranger].kill();
    cluster.nodes[stranger].restart();
    let third = others(leader)[1];
    cluster.nodes[third].kill();
    publish(&client, 20, 10).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p12_a_client_and_an_operator_of_one_node_are_served_whoever_leads() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [asked, third] = others(leader)[..] else { unreachable!("of three nodes two do not lead") };
    let client = cluster.client_of(&[asked]).await;
    // Assign topic handles in a different order, one of them before the leader is queried.
    for topic in ["payments", "orders", "refunds"] {
        client.declare_topic(topic, Default::default()).await.expect("a majority is up");
    }
    let mut consumer =
        client.consumer("orders", "billing", ConsumerOptions::default()).await.expect("the topic exists");
    publish(&client, 0, 50).await;
    let mut seen = take(&mut consumer, 50).await;
    // Every node returns the leader's counters, but its own status.
    let counters = cluster.nodes[asked].rows(&["balance"]);
    assert!(counters.contains("orders\tbilling\t50\t50\t0\t0\t0\t0"), "{counters}");
    assert_eq!(counters, cluster.nodes[leader].rows(&["balance"]));
    assert!(cluster.nodes[asked].rows(&["broker", "status"]).starts_with(&format!("{asked}\t")));
    cluster.nodes[asked].rows(&["groups", "seek", "orders/billing", "--to", "earliest"]);
    seen.extend(take(&mut consumer, 50).await);
    // After a failover, the same node keeps serving the client.
    cluster.nodes[leader].kill();
    publish(&client, 50, 50).await;
    seen.extend(take(&mut consumer, 50).await);
    seen.sort_unstable();
    let twice_then_once = (0..50).flat_map(|number| [number; 2]).chain(50..100);
    assert_eq!(
        seen,
        twice_then_once.collect::<Vec<u64>>(),
        "the seek brought the first ones back, nothing else came twice"
    );
    assert!([asked, third].contains(&cluster.leader_among(&[asked, third])));
    consumer.close().await.expect("a majority is up");
    client.close().await;
}

/// Receives and acks `count` messages.
async fn take(consumer: &mut Consumer, count: u64) -> Vec<u64> {
    let mut seen = Vec::new();
    for _ in 0..count {
        let delivery =
            tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("goes on").expect("sound");
        seen.push(String::from_utf8(delivery.value.to_vec()).expect("a number").parse().expect("a number"));
        delivery.ack().await.expect("its lease is live");
    }
    seen
}

/// Enough large messages to exceed the leader's in-memory log.
const LARGE: u64 = 90;
const LARGE_BYTES: usize = 800 << 10;

/// Flags that trigger an early checkpoint.
const SMALL_FILES: &[&str] = &["--snapshot-journal-bytes", "16MiB", "--journal-file-bytes", "16MiB"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p1_a_node_that_was_away_for_too_long_for_the_log_catches_up_by_files_and_is_as_good_as_any() {
    catches_up_by_files(Cluster::start_with(SMALL_FILES)).await;
}

async fn catches_up_by_files(mut cluster: Cluster) {
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    publish(&client, 0, 10).await;
    let leader = cluster.leader();
    let [away, third] = others(leader)[..] else { unreachable!("of three nodes two do not lead") };
    cluster.nodes[away].kill();
    let producer = client.producer("orders", ProducerOptions::default()).await.expect("the topic exists");
    let padding = " ".repeat(LARGE_BYTES);
    let padded = |number: u64| format!("{number}{padding}");
    for from in (10..10 + LARGE).step_by(10) {
        let values: Vec<Vec<u8>> = (from..from + 10).map(|number| padded(number).into_bytes()).collect();
        let messages: Vec<Message<'_>> = values.iter().map(|value| Message::of(value)).collect();
        producer.publish_batch(&messages).await.expect("a majority is up");
    }
    producer.close().await;
    cluster.restart(away);
    let log = || cluster.nodes[away].log_since_start();
    wait_for(LONG, || log().contains("installed the leader's checkpoint").then_some(()));
    // The node counts toward the quorum, so it must have both the fetched data and everything after it.
    cluster.nodes[third].kill();
    publish(&client, 10 + LARGE, 10).await;
    let mut consumer =
        client.consumer("orders", "billing", ConsumerOptions::default()).await.expect("the topic exists");
    cluster.nodes[leader].kill();
    cluster.restart(third);
    assert_eq!(cluster.leader_among(&others(leader)), away, "the third lacks what was published without it");
    let mut seen = Vec::new();
    for _ in 0..LARGE + 20 {
        let delivery =
            tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("goes on").expect("sound");
        let value = String::from_utf8(delivery.value.to_vec()).expect("a number");
        seen.push(value.strip_suffix(&padding).unwrap_or(&value).parse::<u64>().expect("a number"));
        delivery.ack().await.expect("its lease is live");
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..LARGE + 20).collect::<Vec<u64>>(), "each came once");
    consumer.close().await.expect("a majority is up");
    client.close().await;
    cluster.nodes[away].kill();
    let folder = cluster.nodes[away].data_dir();
    let verified = crate::support::run(&["verify", &folder]);
    assert_eq!(verified.code, Some(0), "{} {}", verified.stdout, verified.stderr);
}
