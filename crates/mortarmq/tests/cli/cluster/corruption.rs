//! Bit flips in the files of one of three nodes, and old copies of them: the other nodes repair the data, or the node reports that
//! they cannot.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use mortarmq_client::{Client, ConsumerOptions};

use super::{Cluster, LONG, others, publish};
use crate::support::{Broker, wait_for};

/// Lists the files with this extension under a directory, recursively.
fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path, ending));
        } else if path.to_string_lossy().ends_with(ending) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn flip(path: &Path, offset: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path).expect("it is there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("inside the file");
    file.write_all_at(&[byte[0] ^ 0x10], offset).expect("it can be written");
    file.sync_all().expect("it can be synced");
}

/// A metric without labels.
fn metric(node: &Broker, name: &str) -> u64 {
    node.metric(name).unwrap_or(0)
}

/// Consumes everything once.
async fn consume(client: &Client, count: u64) {
    let mut consumer =
        client.consumer("orders", "billing", ConsumerOptions::default()).await.expect("the topic exists");
    let mut seen = Vec::new();
    for _ in 0..count {
        let delivery =
            tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("goes on").expect("sound");
        seen.push(String::from_utf8(delivery.value.to_vec()).expect("a number").parse::<u64>().expect("a number"));
        delivery.ack().await.expect("its lease is live");
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..count).collect::<Vec<u64>>(), "each came once");
    consumer.close().await.expect("a majority is up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rule_3_a_record_that_rots_on_a_leader_or_a_follower_is_repaired_and_delivered() {
    // Disable the scrub, so that only deliveries on the leader read the data.
    let mut cluster = Cluster::start_with(&["--scrub-bytes-per-s", "0"]);
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    publish(&client, 0, 200).await;
    let [corrupt, second] = [0, 1];
    let mut before = Vec::new();
    for node in [corrupt, second] {
        // A graceful stop writes a checkpoint, so the next start does not rewrite the segment.
        assert_eq!(cluster.nodes[node].stop(), Some(0));
        let segments = files(&cluster.folder.path().join(format!("node{node}")), ".segment");
        let segment = segments.into_iter().find(|path| path.metadata().is_ok_and(|found| found.len() > 2000));
        let segment = segment.expect("it has records");
        before.push((segment.clone(), std::fs::read(&segment).expect("it is there")));
        // Corrupt two of the first records.
        flip(&segment, 32 + 60);
        flip(&segment, if node == corrupt { 500 } else { 1200 });
        cluster.restart(node);
        cluster.leader();
    }
    for _ in 0..20 {
        let leader = cluster.leader();
        if leader == corrupt {
            break;
        }
        cluster.nodes[leader].kill();
        cluster.leader_among(&others(leader));
        cluster.restart(leader);
    }
    // Enable the scrub only now: counters are per process, and no node is killed after this.
    cluster.nodes[second].set_flags(&[]);
    cluster.nodes[second].kill();
    cluster.restart(second);
    assert_eq!(cluster.leader(), corrupt, "it leads at last");
    consume(&client, 200).await;
    for node in [corrupt, second] {
        wait_for(LONG, || (metric(&cluster.nodes[node], "mortarmq_repaired_total") >= 2).then_some(()));
    }
    let counters = cluster.nodes[corrupt].rows(&["balance"]);
    assert!(counters.contains("200"), "{counters}");
    let log = cluster.nodes[corrupt].log_since_start();
    assert!(log.contains("corrupt data repaired from a peer"), "{log}");
    for (path, bytes) in before {
        let now = std::fs::read(&path).expect("it is there");
        assert_eq!(now[..bytes.len()], bytes[..], "{}", path.display());
    }
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p1_a_follower_whose_journal_rots_is_brought_up_and_is_as_good_as_any() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    publish(&client, 0, 100).await;
    let leader = cluster.leader();
    let [corrupt, third] = others(leader)[..] else { unreachable!("of three nodes two do not lead") };
    cluster.nodes[corrupt].kill();
    let journal = files(&cluster.folder.path().join(format!("node{corrupt}")), ".journal").remove(0);
    flip(&journal, 5 * 4096 + 100);
    cluster.restart(corrupt);
    let log = || cluster.nodes[corrupt].log_since_start();
    wait_for(LONG, || log().contains("voting and acknowledging again").then_some(()));
    assert!(log().contains("is damaged at offset") && log().contains("not voting or acknowledging"), "{}", log());
    assert_eq!(metric(&cluster.nodes[corrupt], "mortarmq_rejoining"), 0);
    // With the third node down, a quorum needs this node. With the leader down, it must have all the data.
    cluster.nodes[third].kill();
    publish(&client, 100, 50).await;
    cluster.nodes[leader].kill();
    cluster.restart(third);
    assert_eq!(cluster.leader_among(&others(leader)), corrupt, "the third lacks what was published without it");
    consume(&client, 150).await;
    client.close().await;
    cluster.nodes[corrupt].kill();
    let folder = cluster.nodes[corrupt].data_dir();
    let verified = crate::support::run(&["verify", &folder]);
    assert_eq!(verified.code, Some(0), "{} {}", verified.stdout, verified.stderr);
}

/// Copies the directory of a stopped node, and returns a function that puts the copy back.
fn back_up(cluster: &Cluster, node: usize) -> impl FnOnce() + use<> {
    let dir = cluster.folder.path().join(format!("node{node}"));
    let copy = dir.with_extension("copy");
    assert!(std::process::Command::new("cp").arg("-a").args([&dir, &copy]).status().expect("cp runs").success());
    move || std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&copy, &dir)).expect("both exist")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p1_a_follower_restored_from_an_old_copy_rebuilds_from_its_peers() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let client = cluster.client_of(&[leader]).await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let [restored, third] = others(leader)[..] else { unreachable!("of three nodes two do not lead") };
    assert_eq!(cluster.nodes[restored].stop(), Some(0));
    let restore = back_up(&cluster, restored);
    cluster.restart(restored);
    // The node must acknowledge these.
    cluster.nodes[third].kill();
    publish(&client, 0, 50).await;
    cluster.restart(third);
    wait_for(LONG, || cluster.nodes[third].get("/readyz").is_ok_and(|(status, _)| status == 200).then_some(()));
    assert_eq!(cluster.nodes[restored].stop(), Some(0));
    restore();
    cluster.nodes[restored].spawn();
    let log = || cluster.nodes[restored].log_since_start();
    wait_for(LONG, || log().contains("voting and acknowledging again").then_some(()));
    assert!(log().contains("its data directory is an older copy"), "{}", log());
    cluster.nodes[third].kill();
    consume(&client, 50).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p1_a_node_with_committed_entries_that_the_leader_lacks_keeps_them_and_says_so() {
    let mut cluster = Cluster::start();
    let keeper = cluster.leader();
    let client = cluster.client_of(&[keeper]).await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let [restored, absent] = others(keeper)[..] else { unreachable!("of three nodes two do not lead") };
    assert_eq!(cluster.nodes[restored].stop(), Some(0));
    let restore = back_up(&cluster, restored);
    cluster.restart(restored);
    cluster.nodes[absent].kill();
    publish(&client, 0, 50).await;
    client.close().await;
    [keeper, restored].into_iter().for_each(|node| cluster.nodes[node].kill());
    restore();
    cluster.nodes[restored].spawn();
    cluster.nodes[absent].spawn();
    cluster.leader_among(&[restored, absent]);
    let client = cluster.client_of(&[restored, absent]).await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    publish(&client, 100, 5).await;

    cluster.nodes[keeper].spawn();
    let node = &cluster.nodes[keeper];
    let says_so = |(status, body): (u16, String)| status == 503 && body.contains("DIVERGENT_COMMITTED");
    wait_for(LONG, || node.get("/readyz").is_ok_and(says_so).then_some(()));
    wait_for(LONG, || node.log_since_start().contains("DIVERGENT_COMMITTED").then_some(()));
    let refused = node.run(&["pub", "orders", "one more"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("DIVERGENT_COMMITTED"), "{}", refused.stderr);
    publish(&client, 105, 5).await;
    client.close().await;
    // The commit of the last publish may not have reached its disk before the kill.
    let kept = node.rows(&["peek", "orders"]).lines().count();
    assert!((49..=50).contains(&kept), "{kept}");
}
