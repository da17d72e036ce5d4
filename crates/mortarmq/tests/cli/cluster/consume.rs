//! Lookups, pulls and sessions on a cluster.

use std::time::Duration;

use mortarmq_client::{Consumer, ConsumerOptions, Delivery, PullOptions};
use tokio::runtime::Runtime;

use super::load::Load;
use super::{Cluster, LONG, others, publish};
use crate::support::wait_for;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn metadata_lists_every_node_and_the_leader_first_and_the_client_ignores_their_addresses() {
    // No node listens on the client address that these nodes are configured with.
    let cluster = Cluster::start();
    for node in 0..3 {
        let client = cluster.client_of(&[node]).await;
        client.declare_topic("orders", Default::default()).await.expect("a majority is up");
        let metadata = client.metadata(&[]).await.expect("a majority is up");
        let leader = usize::from(metadata.topics[0].leader.get());
        let ids: Vec<usize> = metadata.nodes.iter().map(|node| usize::from(node.node_id.get())).collect();
        assert_eq!(ids, [vec![leader], others(leader)].concat());
        assert!(metadata.nodes.iter().all(|node| node.client_address == "127.0.0.1:7188"), "{metadata:?}");
        publish(&client, 0, 1).await;
        client.close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p4_the_first_pull_after_a_restart_of_all_nodes_gets_the_stored_messages() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    publish(&client, 0, 3).await;
    client.close().await;
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all();
    let client = cluster.client().await;
    for group in 0..8 {
        let options = ConsumerOptions { credit_messages: Some(0), ..ConsumerOptions::default() };
        let consumer = client.consumer("orders", &format!("group-{group}"), options).await.expect("the topic exists");
        let pulled = consumer.pull(PullOptions { max_messages: 10, ..PullOptions::default() }).await;
        assert!(!pulled.expect("a majority is up").is_empty(), "group {group}");
    }
    client.close().await;
}

#[test]
#[ignore = "slow"]
fn p7_connection_and_leases_survive_leader_kills() {
    let kills: u64 = std::env::var("MORTARMQ_KILL_ROUNDS").map_or(2, |text| text.parse().expect("a number"));
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::serving(3, &[]);
    let [_, follower, third] = cluster.leader_and_followers();
    let load = Load::start_on(&cluster, &cluster.nodes[follower].client_addr);

    // This client takes one more lease before each kill, and renews them all until the end.
    let client = runtime.block_on(cluster.client_of(&[follower]));
    runtime.block_on(client.declare_topic("orders", Default::default())).expect("a majority is up");
    let options = ConsumerOptions::default().set("lease_ms", 10_000);
    let mut consumer = runtime.block_on(client.consumer("orders", "billing", options)).expect("the topic exists");
    let mut held = Vec::new();

    let accepted = |cluster: &Cluster| cluster.nodes[follower].metric("mortarmq_connections_opened_total").unwrap();
    let accepted_before = accepted(&cluster);
    for kill in 0..kills {
        runtime.block_on(publish(&client, kill, 1));
        held.push(runtime.block_on(next(&mut consumer)));

        // The clients' node may have won the last election.
        let leader = wait_for(LONG, || {
            let leader = cluster.leader();
            if leader == follower {
                cluster.run(&["leader", "transfer", &third.to_string()]);
            }
            (leader != follower).then_some(leader)
        });
        load.go_on();

        cluster.nodes[leader].kill();
        load.go_on();
        cluster.serve(&[leader]);
        assert_eq!(accepted(&cluster), accepted_before, "a client reconnected after kill {kill}");
    }

    for delivery in held {
        assert_eq!(delivery.previous, None, "a message was leased again");
        runtime.block_on(delivery.ack()).expect("the lease is live");
    }

    let tally = load.tally.clone();
    let pause = load.check(&cluster);
    assert_eq!(tally.counts().deliveries, tally.counts().publishes, "{:?}", tally.causes("load/workers"));
    assert_eq!(accepted(&cluster), accepted_before, "a client reconnected");
    println!("{kills} kills, {} messages, longest pause {pause:.2?}", tally.counts().publishes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p4_credit_survives_slow_election() {
    let mut cluster = Cluster::serving(3, &[]);
    let [leader, follower, third] = cluster.leader_and_followers();
    let client = cluster.client_of(&[follower]).await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let options = ConsumerOptions { credit_messages: Some(0), ..ConsumerOptions::default() };
    let mut consumer = client.consumer("orders", "billing", options).await.expect("the topic exists");
    publish(&client, 0, 1).await;

    cluster.nodes[third].pause();
    cluster.nodes[leader].kill();
    consumer.set_credit(Some(1), None).expect("the consumer is open");

    // Long enough for the follower to refuse requests, but not to consider itself isolated.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.nodes[third].resume();
    next(&mut consumer).await.ack().await.expect("the lease is live");
}

async fn next(consumer: &mut Consumer) -> Delivery {
    let next = tokio::time::timeout(LONG, consumer.next()).await.expect("a message arrives");
    next.expect("the client is open").expect("the subscription is live")
}
