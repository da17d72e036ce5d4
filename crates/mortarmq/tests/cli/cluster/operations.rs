//! Admin operations on a healthy cluster: querying the leader, leadership transfer, and rolling restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use mortarmq_client::{Client, Consumer, ConsumerOptions, Message, ProducerOptions};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Cluster, LONG, others};
use crate::support::wait_for;

/// Publishes numbers one at a time and records when each is confirmed.
struct Publisher {
    stop: Arc<AtomicBool>,
    /// The number of confirmed publishes.
    count: Arc<AtomicUsize>,
    task: JoinHandle<Vec<Instant>>,
}

impl Publisher {
    fn begin(client: Client) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn({
            let (stop, count) = (Arc::clone(&stop), Arc::clone(&count));
            async move {
                let producer = client.producer("orders", ProducerOptions::default()).await.expect("the topic exists");
                let mut confirmed = Vec::new();
                while !stop.load(Ordering::Acquire) {
                    let value = confirmed.len().to_string();
                    let key = format!("key-{}", confirmed.len() % 20);
                    let message = Message { key: key.as_bytes(), ..Message::of(value.as_bytes()) };
                    producer.publish(message).await.expect("a majority is up");
                    confirmed.push(Instant::now());
                    count.store(confirmed.len(), Ordering::Release);
                }
                producer.close().await;
                client.close().await;
                confirmed
            }
        });
        Self { stop, count, task }
    }

    /// Waits for `more` additional confirmations.
    fn wait_for_more(&self, more: usize) {
        let wanted = self.count.load(Ordering::Acquire) + more;
        wait_for(LONG, || (self.count.load(Ordering::Acquire) >= wanted).then_some(()));
    }

    async fn end(self) -> Vec<Instant> {
        self.stop.store(true, Ordering::Release);
        self.task.await.expect("it does not panic")
    }
}

/// The longest interval between consecutive confirmations that overlaps `from..until`.
fn silence(confirmed: &[Instant], from: Instant, until: Instant) -> Duration {
    let pairs = confirmed.windows(2).filter(|pair| pair[1] > from && pair[0] < until);
    pairs.map(|pair| pair[1] - pair[0]).max().expect("publishes went on")
}

fn leader_row(row: &str) -> (usize, u64) {
    let mut cells = row.trim_end().split('\t');
    let mut number = || cells.next().and_then(|cell| cell.parse::<u64>().ok()).expect("a number");
    (usize::try_from(number()).expect("an id"), number())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn any_node_says_who_leads_and_the_leader_hands_over_or_says_why_not() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let leader = cluster.leader();
    let ask = |cluster: &Cluster, node: usize| leader_row(&cluster.nodes[node].rows(&["leader", "get"]));
    let (_, epoch) = ask(&cluster, leader);
    for node in 0..3 {
        wait_for(LONG, || (ask(&cluster, node) == (leader, epoch)).then_some(()));
    }
    // All three nodes accept publishes, and one is the leader.
    for node in others(leader) {
        wait_for(LONG, || ready(&cluster, node, "/readyz").then_some(()));
        assert!(!ready(&cluster, node, "/readyz?role=leader"));
    }
    assert!(ready(&cluster, leader, "/readyz?role=leader"));
    let transferee = others(leader)[0];
    let publisher = Publisher::begin(client);
    let done = cluster.nodes[leader].run(&["leader", "transfer", &transferee.to_string()]);
    assert_eq!(done.code, Some(0), "{}{}", done.stdout, done.stderr);
    let (now, next_epoch) = leader_row(&done.stdout);
    assert!(
        now == transferee && next_epoch > epoch && done.stderr.contains(&format!("node {transferee} is the leader")),
        "{done:?}"
    );
    // Transferring to the current leader succeeds on any node.
    for node in 0..3 {
        wait_for(LONG, || (ask(&cluster, node).0 == transferee).then_some(()));
        let again = cluster.nodes[node].run(&["leader", "transfer", &transferee.to_string()]);
        assert_eq!(again.code, Some(0), "{}{}", again.stdout, again.stderr);
    }
    let unknown = cluster.nodes[leader].run(&["leader", "transfer", "7"]);
    assert_eq!(unknown.code, Some(4));
    assert!(unknown.stderr.contains("not in this cluster, whose nodes are 0, 1, 2"), "{}", unknown.stderr);
    // A node that is down cannot lead.
    cluster.nodes[leader].kill();
    let metrics = || cluster.nodes[transferee].get("/metrics").expect("it is up").1;
    let silent = format!("mortarmq_replication_silent_seconds{{peer=\"{leader}\"}} ");
    wait_for(LONG, || {
        let metrics = metrics();
        let seconds = metrics.lines().find_map(|line| line.strip_prefix(&silent)).map(str::to_owned);
        seconds.is_some_and(|seconds| seconds != "0").then_some(())
    });
    let down = cluster.nodes[transferee].run(&["leader", "transfer", &leader.to_string()]);
    assert_eq!(down.code, Some(4));
    assert!(down.stderr.contains("it is down or unreachable"), "{}", down.stderr);
    let ready = cluster.nodes[transferee].get("/readyz").expect("it is up");
    assert!(ready.0 == 200 && ready.1.contains(&format!("node {leader} has not responded")), "{ready:?}");
    let status = cluster.nodes[transferee].run(&["broker", "status"]);
    assert!(status.stderr.contains(&format!("node {leader} (follower): silent")), "{}", status.stderr);
    publisher.end().await;
}

#[test]
#[ignore = "slow"]
fn a_health_check_is_told_whether_a_node_serves_and_why_not() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let ask = |cluster: &Cluster, node: usize| cluster.nodes[node].run(&["broker", "ready"]);
    assert_eq!(ask(&cluster, leader).stdout, "leader\n");
    let [first, second] = others(leader)[..] else { unreachable!("of three nodes two do not lead") };
    wait_for(LONG, || (ask(&cluster, first).stdout == "follower\n").then_some(()));
    cluster.nodes[second].kill();
    assert_eq!(ask(&cluster, second).code, Some(3), "nobody answers");
    cluster.nodes[first].kill();
    let refused = wait_for(LONG, || {
        let done = ask(&cluster, leader);
        (done.code != Some(0)).then_some(done)
    });
    assert_eq!((refused.code, refused.stdout.as_str()), (Some(4), ""));
    assert!(refused.stderr.contains("READ_ONLY_DEGRADED"), "{}", refused.stderr);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn doctor_names_what_is_wrong_between_the_nodes_and_what_to_type() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let doctor = |cluster: &Cluster| cluster.nodes[leader].run(&["doctor"]);
    // Each node reports its own state in its heartbeats.
    let finds = |cluster: &Cluster, row: &str| {
        wait_for(LONG, || {
            let done = doctor(cluster);
            (done.code == Some(1) && done.stdout.contains(row)).then_some(done.stdout)
        })
    };
    let [first, second] = others(leader)[..] else { unreachable!("of three nodes two do not lead") };
    let rows =
        finds(&cluster, &format!("devices\tfinding\tnode {} and node {} keep", first.min(second), first.max(second)));
    for row in ["peer_tables\tok\t", "clocks\tok\t", "versions\tok\t", "replication\tok\t"] {
        assert!(rows.contains(row), "{row}: {rows}");
    }
    let log = cluster.nodes[leader].log_since_start();
    assert!(log.contains("store their data on the same device"), "failure rule 10: {log}");
    cluster.nodes[first].kill();
    let address = format!("node {first} at {} is unreachable", cluster.nodes[first].listen.peer);
    finds(&cluster, &format!("peer\tfinding\t{address}"));
    finds(&cluster, &format!("replication\tfinding\tnode {first} (follower): silent"));
    // Restart the node with a different client address in its peer list.
    cluster.advertise(first, "127.0.0.1:7187");
    cluster.restart(first);
    let mismatch = format!("peers has different addresses or a different order on node {first},");
    let rows = finds(&cluster, &format!("peer_tables\tfinding\t{mismatch}"));
    assert!(rows.contains(&format!("peer\tok\tnode {first} at ")), "{rows}");
}

fn ready(cluster: &Cluster, node: usize, path: &str) -> bool {
    cluster.nodes[node].get(path).is_ok_and(|answer| answer.0 == 200)
}

/// The number of times that the test stops a leader.
const STOPS: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p12_a_leader_that_is_stopped_holds_up_publishes_for_less_than_an_election_takes() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let publisher = Publisher::begin(client);
    let mut stops = Vec::new();
    for _ in 0..STOPS {
        let leader = cluster.leader();
        // Let the connections age before stopping the node.
        tokio::time::sleep(Duration::from_millis(2500)).await;
        let begun = Instant::now();
        assert_eq!(cluster.nodes[leader].stop(), Some(0));
        cluster.leader_among(&others(leader));
        tokio::time::sleep(Duration::from_millis(200)).await;
        stops.push((begun, Instant::now()));
        cluster.restart(leader);
    }
    let confirmed = publisher.end().await;
    let mut took: Vec<Duration> = stops.iter().map(|(from, until)| silence(&confirmed, *from, *until)).collect();
    println!("longest silence of a publisher around each stop of a leader: {took:?}");
    took.sort_unstable();
    assert!(took[STOPS / 2] < Duration::from_millis(500), "P12: {took:?}");
}

/// The minimum number of publishes confirmed before each stop of a rolling restart, and after the last.
const BETWEEN_STOPS: usize = 20;

/// Acks until the count of distinct numbers reaches the total sent on `told`. Returns each number's delivery count.
async fn ack_all(mut consumer: Consumer, mut told: oneshot::Receiver<usize>) -> BTreeMap<u64, u32> {
    let mut seen = BTreeMap::new();
    let mut total = None;
    while total.is_none_or(|total| seen.len() < total) {
        tokio::select! {
            told = &mut told, if total.is_none() => total = Some(told.expect("the test goes on")),
            next = tokio::time::timeout(LONG, consumer.next()) => {
                let next = next.unwrap_or_else(|_| panic!("P1: {} of {total:?} came", seen.len()));
                let delivery = next.expect("goes on").expect("sound");
                let number = std::str::from_utf8(&delivery.value).ok().and_then(|text| text.parse().ok());
                *seen.entry(number.expect("a number")).or_default() += 1;
                delivery.ack().await.expect("its lease is live");
            }
        }
    }
    consumer.close().await.expect("a majority is up");
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn p4_p9_a_rolling_restart_under_load_loses_nothing_and_no_ack_is_forgotten() {
    let mut cluster = Cluster::start();
    let client = cluster.client().await;
    client.declare_topic("orders", Default::default()).await.expect("a majority is up");
    let consuming = cluster.client().await;
    let consumer = consuming.consumer("orders", "billing", ConsumerOptions::default()).await.expect("the topic exists");
    let publisher = Publisher::begin(client);
    let (tell_total, total) = oneshot::channel();
    let consumed = tokio::spawn(ack_all(consumer, total));
    // Two passes. The leader is stopped like any other node.
    for node in [0, 1, 2, 0, 1, 2] {
        publisher.wait_for_more(BETWEEN_STOPS);
        // Follow docs/operating/cluster.md: restart one node at a time, and wait for it to catch up.
        assert_eq!(cluster.nodes[node].stop(), Some(0));
        cluster.restart(node);
        wait_for(LONG, || cluster.is_whole().then_some(()));
    }
    publisher.wait_for_more(BETWEEN_STOPS);
    let confirmed = publisher.end().await;
    // The send fails only if the consumer panicked, which the next line reports.
    let _ = tell_total.send(confirmed.len());
    let seen = consumed.await.expect("it does not panic");
    consuming.close().await;
    let wanted: BTreeMap<u64, u32> = (0..confirmed.len() as u64).map(|number| (number, 1)).collect();
    assert_eq!(seen, wanted, "each came once");
    let longest = confirmed.array_windows().map(|[this, next]| *next - *this).max();
    println!("{} confirmed during a rolling restart, longest silence {longest:?}", confirmed.len());
    // No message is left to redeliver.
    let counters = cluster.nodes[cluster.leader()].rows(&["balance"]);
    let count = confirmed.len();
    assert_eq!(counters, format!("orders\tbilling\t{count}\t{count}\t0\t0\t0\t0\n"));
}

impl Cluster {
    /// Whether every node is in contact with the leader, and both followers lag only by entries in flight.
    fn is_whole(&self) -> bool {
        let Ok((_, status)) = self.nodes[self.leader()].get("/v1/broker") else { return false };
        let lags = status.split(r#""lag_entries":"#).skip(1).filter_map(|rest| rest.split([',', '}']).next());
        let lags: Vec<u64> = lags.filter_map(|lag| lag.parse().ok()).collect();
        (0..3).all(|node| ready(self, node, "/readyz")) && lags.len() == 2 && lags.iter().all(|lag| *lag <= 3)
    }
}
