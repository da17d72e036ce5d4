//! Lookups and pulls on a cluster.

use mortarmq_client::{ConsumerOptions, PullOptions};

use super::{Cluster, others, publish};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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
