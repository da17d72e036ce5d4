//! Goal: transactions move each message through a pipeline exactly once. Method: worker processes forward numbers from topic to
//! topic and remember nothing, while they and the leader are killed; the last topic must then hold each number once.

use std::hash::{BuildHasher, RandomState};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use mortarmq_admin_api::BalanceView;
use mortarmq_client::{Client, ConsumerOptions, Message, TopicOptions};
use mortarmq_util::testing::is_full_search;
use tokio::runtime::Runtime;

use super::LONG;
use super::machines::{Machines, connect};
use crate::support::wait_for;

const STAGES: usize = 3;
/// If set to `STAGE SERVERS`, the test runs as a worker of that stage.
const WORKER: &str = "MORTARMQ_TEST_WORKER";

/// A process that runs this test as a worker. Dropping it sends SIGKILL.
struct Worker(Child);

impl Worker {
    fn start(stage: usize, machines: &Machines) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("the test binary"));
        command.args(["--include-ignored", "--exact", std::thread::current().name().expect("the name of the test")]);
        command.env(WORKER, format!("{stage} {}", machines.servers())).stdout(Stdio::null());
        Self(command.spawn().expect("it starts"))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn topic(stage: usize) -> String {
    format!("stage-{stage}")
}

fn messages() -> u64 {
    if is_full_search() { 50_000 } else { 4000 }
}

fn group() -> ConsumerOptions {
    // The small window makes few messages last for as many kills as many do.
    let options = ConsumerOptions { credit_messages: (!is_full_search()).then_some(16), ..Default::default() };
    options.set("max_attempts", 0).set("lease_ms", 2000).set("session_ms", 2000)
}

async fn work(stage: usize, servers: &str) {
    let client = connect(servers).await;
    let producer = client.producer(&topic(stage + 1), Default::default()).await.expect("the topic exists");
    // The middle stage has an exclusive group.
    let options = if stage == 1 { group().exclusive() } else { group() };
    let mut consumer = client.consumer(&topic(stage), "workers", options).await.expect("the topic exists");
    while let Some(delivery) = consumer.next().await {
        let (delivery, producer) = (delivery.expect("the consumer goes on"), producer.clone());
        tokio::spawn(async move {
            // Without some work per message, the pipeline would be empty after a few kills.
            tokio::time::sleep(Duration::from_millis(100)).await;
            // If this fails, the message is either acked or delivered again.
            let _ = producer.publish_and_ack(&[Message::of(&delivery.value)], &[&delivery]).await;
        });
    }
}

/// Consumes as many messages from the last topic as were published to the first.
async fn read_output(client: &Client) -> Vec<u64> {
    let mut consumer = client.consumer(&topic(STAGES), "reader", Default::default()).await.expect("the topic exists");
    let (mut found, mut acks) = (Vec::new(), Vec::new());
    for _ in 0..messages() {
        let next = tokio::time::timeout(LONG, consumer.next()).await.expect("no message is missing");
        let delivery = next.expect("the client is open").expect("the consumer goes on");
        found.push(String::from_utf8_lossy(&delivery.value).parse().expect("a number"));
        acks.push(delivery.ack());
    }
    for ack in acks {
        ack.await.expect("the lease is live");
    }
    found
}

/// The messages that the workers of each stage have acked.
fn acked(machines: &Machines) -> Option<Vec<u64>> {
    let view = machines.balance()?;
    let of_stage = |stage| view.paths.iter().find(|path| path.topic == topic(stage)).map_or(0, |path| path.delivered);
    Some((0..STAGES).map(of_stage).collect())
}

#[test]
#[ignore = "slow"]
fn p1_p6_a_pipeline_delivers_each_message_once_while_workers_and_leaders_are_killed() {
    let runtime = Runtime::new().expect("a runtime");
    if let Some((stage, servers)) = std::env::var(WORKER).unwrap_or_default().split_once(' ') {
        return runtime.block_on(work(stage.parse().expect("a number"), servers));
    }
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    let client = runtime.block_on(connect(&machines.servers()));
    runtime.block_on(async {
        for stage in 0..=STAGES {
            client.declare_topic(&topic(stage), TopicOptions::partitions(8)).await.expect("a majority is up");
        }
        let producer = client.producer(&topic(0), Default::default()).await.expect("the topic exists");
        let numbers: Vec<_> = (0..messages()).map(|number| number.to_string()).collect();
        for batch in numbers.chunks(500) {
            let batch: Vec<_> = batch.iter().map(|number| Message::of(number.as_bytes())).collect();
            producer.publish_batch(&batch).await.expect("a majority is up");
        }
    });

    let mut workers: Vec<_> = (0..2 * STAGES).map(|slot| Worker::start(slot % STAGES, &machines)).collect();
    let (random, begun, mut kills) = (RandomState::new(), Instant::now(), 0);
    while acked(&machines).is_none_or(|acked| acked.iter().any(|count| *count < messages())) {
        assert!(begun.elapsed() < 10 * LONG, "stuck at {:?}", acked(&machines));
        let draw = usize::try_from(random.hash_one(kills) >> 32).expect("32 bits");
        std::thread::sleep(Duration::from_millis(200 + draw as u64 % 601));
        kills += 1;
        if kills % 6 == 0 {
            machines.crash_leader();
        } else {
            let slot = draw % workers.len();
            workers[slot] = Worker::start(slot % STAGES, &machines);
        }
    }
    drop(workers);
    println!("{kills} kills in {:?}", begun.elapsed());
    assert!(kills >= 12, "only {kills} kills");
    assert_eq!(wait_for(LONG, || acked(&machines)), [messages(); STAGES]);

    let mut found = runtime.block_on(read_output(&client));
    let depth = |view: BalanceView| view.paths.iter().map(|path| path.depth).sum::<u64>();
    assert_eq!(depth(wait_for(LONG, || machines.balance())), 0, "messages are left over");
    found.sort_unstable();
    assert!(found.iter().copied().eq(0..messages()), "a message is duplicated");
}
