//! Failure rule 8 with the real binary on a real full disk: a small file system image mounted through a loop device.
//!
//! This needs root and loop devices. Without them the tests report that they are skipped, or fail if `CI` is set.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mortarmq_client::{
    Client, ClientOptions, Consumer, ConsumerOptions, Message, ProducerOptions, PublishError, ReconnectOptions,
};
use mortarmq_util::testing::skip_test;
use mortarmq_wire::{ErrorCode, Outcome};
use tokio::runtime::Runtime;

use crate::support::{Broker, run, wait_for};

const DISK_BYTES: u64 = 160 << 20;
const FLAGS: &[&str] = &[
    "--journal-file-bytes",
    "4MiB",
    "--snapshot-journal-bytes",
    "8MiB",
    "--journal-keep-bytes",
    "4MiB",
    "--disk-reserve-bytes",
    "24MiB",
    "--publish-timeout-ms",
    "1000",
];
const VALUE_BYTES: usize = 4096;
const BATCH: usize = 64;
const LONG: Duration = Duration::from_secs(60);
/// An ack with no response after this long is waiting for free space. The broker reports the outcome as unknown after a
/// second, and the client retries.
const PATIENCE: Duration = Duration::from_millis(1500);

/// A private file system. Dropping it unmounts it and detaches its loop device.
struct SmallDisk {
    folder: tempfile::TempDir,
}

impl SmallDisk {
    /// Returns `None` if this machine does not allow the mount.
    fn mount() -> Option<Self> {
        Self::mount_with("mkfs.ext4", &["-b", "4096", "-O", "^has_journal", "-m", "0"], DISK_BYTES)
    }

    fn mount_with(mkfs: &str, flags: &[&str], bytes: u64) -> Option<Self> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (image, disk) = (folder.path().join("image"), Self { folder });
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("a sparse file");
        std::fs::create_dir(disk.path()).expect("a folder");
        let made = sh(mkfs, &[flags, &["-q", text(&image)]].concat());
        let mounted = made.and_then(|()| sh("mount", &["-o", "loop", text(&image), text(&disk.path())]));
        match mounted {
            Ok(()) => Some(disk),
            Err(why) => {
                skip_test(format_args!("it needs root, {mkfs} and loop devices: {why}"));
                None
            }
        }
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("disk")
    }

    fn free_bytes(&self) -> u64 {
        let found = rustix::fs::statvfs(self.path()).expect("it is mounted");
        found.f_bavail * found.f_frsize
    }

    /// Fills the disk to the last block. A file that needs a block for its block map cannot take the last one, so this
    /// then starts a new file.
    fn fill(&self) {
        std::fs::create_dir_all(self.fillers()).expect("a folder");
        let mut fillers = std::fs::read_dir(self.fillers()).expect("listed").count();
        while self.free_bytes() > 0 {
            let path = self.fillers().join(fillers.to_string());
            if let Ok(mut filler) = File::create(path) {
                while filler.write_all(&[7; 4096]).is_ok() {}
            }
            fillers += 1;
            assert!(fillers < 10_000, "{} bytes stay free", self.free_bytes());
        }
    }

    /// Uses up `bytes` with one file.
    fn take(&self, bytes: usize) {
        std::fs::create_dir_all(self.fillers()).expect("a folder");
        std::fs::write(self.fillers().join("large"), vec![7; bytes]).expect("there is room");
    }

    /// Deletes the filler files.
    fn free(&self) {
        std::fs::remove_dir_all(self.fillers()).expect("it is there");
    }

    fn fillers(&self) -> PathBuf {
        self.path().join("fillers")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let path = self.path();
        // The mount may have been denied. If it is still busy, unmount lazily so that it is never left behind.
        if sh("umount", &[text(&path)]).is_err() {
            let _ = sh("umount", &["-l", text(&path)]);
        }
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary folders have names of text")
}

fn sh(program: &str, args: &[&str]) -> Result<(), String> {
    let done = Command::new(program).args(args).output().map_err(|error| format!("{program}: {error}"))?;
    if done.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&done.stderr).trim().to_owned()) }
}

/// A client workload and the outcomes that it observed.
struct Load {
    runtime: Runtime,
    next_id: u64,
    confirmed: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    acked: BTreeSet<u64>,
}

impl Load {
    fn new() -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let none = BTreeSet::new;
        Self { runtime, next_id: 0, confirmed: none(), refused: none(), acked: none() }
    }

    /// Creates a topic with `batches` batches that no consumer reads.
    fn fill_topic(&self, broker: &Broker, topic: &str, batches: usize) {
        broker.rows(&["topics", "create", topic, "--partitions", "1"]);
        let client = self.connect(broker, LONG);
        let value = [7; VALUE_BYTES];
        self.runtime.block_on(async {
            let producer = client.producer(topic, ProducerOptions::default()).await.expect("the topic exists");
            for _ in 0..batches {
                producer.publish_batch(&vec![Message::of(&value); BATCH]).await.expect("there is room");
            }
            drop(producer);
            client.close().await;
        });
    }

    fn connect(&self, broker: &Broker, give_up_after: Duration) -> Client {
        let options = ClientOptions {
            servers: vec![broker.client_addr.clone()],
            reconnect: ReconnectOptions { give_up_after: Some(give_up_after), ..ReconnectOptions::default() },
            ..ClientOptions::default()
        };
        self.runtime.block_on(Client::connect(options)).expect("the broker runs")
    }

    /// Publishes one batch and records the outcome.
    fn publish(&mut self, broker: &Broker) -> Result<(), PublishError> {
        let client = self.connect(broker, Duration::from_millis(100));
        let done = self.publish_until_refused(&client, 1);
        self.runtime.block_on(client.close());
        done
    }

    fn publish_until_refused(&mut self, client: &Client, batches: u64) -> Result<(), PublishError> {
        let producer = self.runtime.block_on(client.producer("orders", ProducerOptions::default()));
        let producer = producer.expect("the topic exists");
        for _ in 0..batches {
            let ids: Vec<u64> = (self.next_id..).take(BATCH).collect();
            self.next_id += BATCH as u64;
            let values: Vec<String> = ids.iter().map(|id| format!("{id:>VALUE_BYTES$}")).collect();
            let messages: Vec<Message<'_>> = values.iter().map(|value| Message::of(value.as_bytes())).collect();
            match self.runtime.block_on(producer.publish_batch(&messages)) {
                Ok(_) => self.confirmed.extend(ids),
                Err(error) => {
                    assert_eq!(error.outcome(), Outcome::Refused, "P2: {error}");
                    self.refused.extend(ids);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Consumes and acks `messages` messages. Every ack must get a response, and no acked message may be redelivered.
    fn consume(&mut self, broker: &Broker, messages: usize) {
        let client = self.connect(broker, LONG);
        let mut consumer = self.consumer(&client);
        let mut left = messages;
        while left > 0 {
            left -= self.consume_some(&mut consumer, left.min(200));
        }
        self.runtime.block_on(consumer.close()).expect("the broker runs");
        self.runtime.block_on(client.close());
    }

    fn consumer(&self, client: &Client) -> Consumer {
        let options = ConsumerOptions {
            options_json: "{\"session_ms\":2000,\"retry_backoff_base_ms\":50}".to_owned(),
            ..ConsumerOptions::default()
        };
        self.runtime.block_on(client.consumer("orders", "billing", options)).expect("a group can be joined")
    }

    fn consume_some(&mut self, consumer: &mut Consumer, most: usize) -> usize {
        let (confirmed, refused, acked) = (&self.confirmed, &self.refused, &mut self.acked);
        self.runtime.block_on(async {
            let mut receipts = Vec::new();
            while receipts.len() < most {
                let next = tokio::time::timeout(LONG, consumer.next()).await.expect("deliveries go on");
                let delivery = next.expect("the consumer runs").expect("deliveries go on");
                let id = id_of(&delivery.value);
                assert!(!acked.contains(&id), "P6: {id} was acked and came again ({:?})", delivery.cause);
                assert!(!refused.contains(&id), "P2: {id} was refused and is delivered");
                assert!(confirmed.contains(&id), "{id} was never published");
                receipts.push((id, delivery.ack()));
            }
            let count = receipts.len();
            for (id, receipt) in receipts {
                let answer = tokio::time::timeout(LONG, receipt).await.expect("acks go on");
                assert_eq!(answer, Ok(()), "{id} is held");
                assert!(acked.insert(id), "P6: {id} was acked twice");
            }
            count
        })
    }
}

fn id_of(value: &[u8]) -> u64 {
    std::str::from_utf8(value).expect("digits").trim().parse().expect("an id")
}

fn metric(broker: &Broker, name: &str) -> u64 {
    broker.metric(name).unwrap_or_else(|| panic!("no {name}"))
}

fn health(broker: &Broker) -> serde_json::Value {
    let mut response = ureq::get(&format!("{}/v1/broker", broker.admin_addr)).call().expect("it responds");
    response.body_mut().read_json::<serde_json::Value>().expect("JSON")["health"].take()
}

fn readiness(broker: &Broker) -> String {
    ureq::get(&format!("{}/readyz", broker.admin_addr))
        .call()
        .and_then(|mut answer| answer.body_mut().read_to_string())
        .expect("it is ready")
}

fn is_refused_for_space(error: &PublishError) -> bool {
    error.code() == Some(ErrorCode::StorageHighWatermark)
}

#[test]
#[ignore = "slow"]
fn rule_8_a_full_disk_refuses_publishes_and_loses_nothing() {
    let Some(disk) = SmallDisk::mount() else { return };
    let mut load = Load::new();
    let mut broker = Broker::start_with(&disk.path(), FLAGS);
    broker.rows(&["topics", "create", "orders", "--partitions", "2"]);
    load.fill_topic(&broker, "old", 64);
    disk.take(40 << 20);

    // Publishes fill the disk, and are rejected before the last block is used.
    let client = load.connect(&broker, Duration::from_millis(100));
    let error = load.publish_until_refused(&client, 10_000).expect_err("the disk is small");
    assert!(is_refused_for_space(&error), "{error}");
    load.runtime.block_on(client.close());
    assert!(load.confirmed.len() > 5000, "{} messages", load.confirmed.len());
    assert!(readiness(&broker).contains("disk_low"), "{}", readiness(&broker));
    wait_for(Duration::from_secs(10), || (health(&broker)["disk_low"] == true).then_some(()));
    assert!(metric(&broker, "mortarmq_publishes_refused_for_space_total") > 0);

    // Another process fills the disk to the last block. Acks and deliveries continue.
    disk.fill();
    load.consume(&broker, 2000);
    let error = load.publish(&broker).expect_err("publishes stay refused");
    assert!(is_refused_for_space(&error), "{error}");
    disk.fill();
    load.consume(&broker, 1000);
    assert!(metric(&broker, "mortarmq_disk_reserve_bytes") < 24 << 20, "the reserve was used");

    // Kill the broker and restart it with no free space.
    broker.kill();
    disk.fill();
    assert_eq!(disk.free_bytes(), 0);
    broker.restart_with(FLAGS);
    assert!(readiness(&broker).contains("disk_low"), "{}", readiness(&broker));
    assert!(is_refused_for_space(&load.publish(&broker).expect_err("publishes stay refused")));
    load.consume(&broker, 1000);

    // Deleting a topic frees its space, even on a full disk.
    disk.fill();
    let held = metric(&broker, "mortarmq_disk_reserve_bytes") + disk.free_bytes();
    broker.rows(&["topics", "delete", "old"]);
    let is_freed = |now: u64| now > held + (12 << 20);
    wait_for(LONG, || is_freed(metric(&broker, "mortarmq_disk_reserve_bytes") + disk.free_bytes()).then_some(()));

    // With free space again, the broker recovers without a restart.
    disk.free();
    wait_for(LONG, || load.publish(&broker).ok());
    assert_eq!((metric(&broker, "mortarmq_disk_low"), metric(&broker, "mortarmq_disk_reserve_bytes")), (0, 24 << 20));
    assert!(!readiness(&broker).contains("disk"), "{}", readiness(&broker));
    all_is_there_in_the_end(&disk, &mut broker, &mut load);
}

#[test]
#[ignore = "slow"]
fn rule_8_with_the_reserve_used_up_acks_wait_and_go_on_when_there_is_room() {
    let Some(disk) = SmallDisk::mount() else { return };
    let mut load = Load::new();
    let mut broker = Broker::start_with(&disk.path(), FLAGS);
    broker.rows(&["topics", "create", "orders", "--partitions", "2"]);
    for _ in 0..150 {
        load.publish(&broker).expect("there is room");
    }
    // Take every block, including those that the reserve releases, until segment writes fail. Ack a few messages at a
    // time: the journal keeps growing, and each new journal file uses its reserved space.
    let client = load.connect(&broker, LONG);
    let mut consumer = load.consumer(&client);
    wait_for(LONG, || {
        disk.fill();
        load.consume_some(&mut consumer, 5);
        readiness(&broker).contains("disk_full").then_some(())
    });
    assert!(metric(&broker, "mortarmq_disk_reserve_bytes") > 0, "some is kept to confirm acks with");
    drop(consumer);
    load.runtime.block_on(client.close());

    // Restart after a kill with no free block. Acked messages stay acked, and acks still work.
    broker.kill();
    disk.fill();
    broker.restart_with(FLAGS);
    assert!(readiness(&broker).contains("disk_low"), "{}", readiness(&broker));
    let client = load.connect(&broker, LONG);
    let mut consumer = load.consumer(&client);
    load.consume_some(&mut consumer, 20);

    // Deliveries stop before the end of the reserve, so renewals use up the rest, and the current journal file. Each is one batch.
    let next = load.runtime.block_on(async { tokio::time::timeout(LONG, consumer.next()).await });
    let delivery = next.expect("deliveries go on").expect("it runs").expect("deliveries go on");
    for renewals in 0.. {
        disk.fill();
        let answer = load.runtime.block_on(async { tokio::time::timeout(PATIENCE, delivery.extend()).await });
        let Ok(outcome) = answer else { break };
        assert_eq!(outcome, Ok(()), "settles go on");
        assert!(renewals < 5000, "the journal needs room at last");
    }
    let (id, receipt) = (id_of(&delivery.value), delivery.ack());
    assert_eq!(metric(&broker, "mortarmq_disk_reserve_bytes"), 0);
    assert!(readiness(&broker).contains("\"ready\""), "it waits, and does not end");

    // With free space again, the waiting ack completes, and so does everything else.
    disk.free();
    let outcome = load.runtime.block_on(async { tokio::time::timeout(LONG, receipt).await });
    assert_eq!(outcome.expect("answered"), Ok(()));
    assert!(load.acked.insert(id), "P6: {id} was acked twice");
    load.runtime.block_on(async {
        consumer.close().await.expect("the broker runs");
        client.close().await;
    });
    wait_for(LONG, || load.publish(&broker).ok());
    all_is_there_in_the_end(&disk, &mut broker, &mut load);
}

#[test]
#[ignore = "slow"]
fn rule_8_a_delete_frees_space_after_dead_letters_have_used_the_reserve() {
    let Some(disk) = SmallDisk::mount() else { return };
    let load = Load::new();
    let broker = Broker::start_with(&disk.path(), FLAGS);
    load.fill_topic(&broker, "old", 64);
    load.fill_topic(&broker, "orders", 200);
    disk.fill();
    // The reserve of this test is smaller than the dead letters that a node may accept before it has seen the full disk.
    wait_for(LONG, || (metric(&broker, "mortarmq_disk_low") == 1).then_some(()));

    // Each dead letter is a copy, and together they are twice the reserve.
    let client = load.connect(&broker, LONG);
    let mut consumer = load.consumer(&client);
    load.runtime.block_on(async {
        while let Ok(next) = tokio::time::timeout(PATIENCE, consumer.next()).await {
            drop(next.expect("it runs").expect("a delivery").dead_letter("rejected"));
        }
    });
    assert!(metric(&broker, "mortarmq_disk_reserve_bytes") <= 6 << 20, "the segments' share is used up");

    // The directory of the dead letters may appear only once there is space, so a count of directories need not fall.
    let topics = std::fs::read_dir(disk.path().join("topics")).expect("listed");
    let before: Vec<_> = topics.map(|entry| entry.expect("listed").path()).collect();
    broker.rows(&["topics", "delete", "old"]);
    wait_for(LONG, || before.iter().any(|path| !path.exists()).then_some(()));
    let next = load.runtime.block_on(async { tokio::time::timeout(LONG, consumer.next()).await });
    next.expect("deliveries resume").expect("it runs").expect("a delivery");
}

/// Asserts that every confirmed message is delivered or already acked, the counters balance, and the data is intact.
fn all_is_there_in_the_end(disk: &SmallDisk, broker: &mut Broker, load: &mut Load) {
    load.consume(broker, load.confirmed.len() - load.acked.len());
    assert_eq!(load.acked, load.confirmed, "P1, P4");
    let counters = broker.run(&["balance", "orders"]);
    assert_eq!(counters.code, Some(0), "P9: {}{}", counters.stdout, counters.stderr);
    let (produced, depth) = (load.confirmed.len().to_string(), "0".to_owned());
    let row: Vec<&str> = counters.stdout.trim().split('\t').collect();
    assert_eq!((row[2], row[3], row[6]), (&*produced, &*produced, &*depth), "P9: {}", counters.stdout);
    assert_eq!(broker.stop(), Some(0));
    let found = run(&["verify", text(&disk.path())]);
    assert_eq!(found.code, Some(0), "{}{}", found.stdout, found.stderr);
    assert_eq!(found.stdout, "", "no damage");
}

#[test]
#[ignore = "slow"]
fn rule_8_on_a_volume_too_small_for_the_reserve_the_log_and_pub_name_the_setting() {
    use std::io::{BufRead, BufReader};
    let Some(disk) = SmallDisk::mount() else { return };
    let broker = Broker::start_with(&disk.path(), &["--journal-file-bytes", "4MiB", "--disk-reserve-bytes", "256MiB"]);
    broker.rows(&["topics", "create", "orders"]);
    let mut publisher =
        broker.command(&["pub", "orders", "x"]).stderr(std::process::Stdio::piped()).spawn().expect("started");
    let (sender, lines) = std::sync::mpsc::channel();
    let stderr = BufReader::new(publisher.stderr.take().expect("piped"));
    std::thread::spawn(move || stderr.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let said = lines.recv_timeout(LONG);
    publisher.kill().and_then(|()| publisher.wait()).expect("ended");
    let said = said.expect("pub says why it waits");
    assert!(said.contains("STORAGE_HIGH_WATERMARK") && said.contains("disk_reserve_bytes"), "{said}");
    assert!(broker.log_since_start().contains("disk_reserve_bytes"));
}

#[test]
#[ignore = "slow"]
fn rule_8_xfs_reserve_needs_only_missing_space() {
    const RESERVE_BYTES: u64 = 160 << 20;
    let Some(disk) = SmallDisk::mount_with("mkfs.xfs", &[], 352 << 20) else { return };
    let path = disk.path().join("reserve");
    let reserve_bytes = || std::fs::metadata(&path).expect("it exists").len();

    // The node starts with a partial reserve, which is larger than the space that is freed later.
    std::fs::create_dir(disk.fillers()).expect("a directory");
    let filler_bytes = disk.free_bytes() - RESERVE_BYTES;
    sh("fallocate", &["-l", &filler_bytes.to_string(), text(&disk.fillers().join("large"))]).expect("allocated");
    let flags = ["--journal-file-bytes", "4MiB", "--disk-reserve-bytes", "160MiB"];
    let mut broker = Broker::start_with(&disk.path(), &flags);
    assert!(!broker.log_since_start().contains("data_dir is on"), "XFS is durable");
    let partial_bytes = reserve_bytes();
    assert!((filler_bytes..RESERVE_BYTES).contains(&partial_bytes), "{partial_bytes}");

    broker.kill();
    broker.restart_with(&flags);
    assert!(reserve_bytes() >= partial_bytes, "a restart on a full disk keeps the reserve");

    disk.free();
    wait_for(LONG, || (reserve_bytes() == RESERVE_BYTES && !readiness(&broker).contains("disk_low")).then_some(()));
    broker.rows(&["topics", "create", "orders"]);
    wait_for(LONG, || (broker.run(&["pub", "orders", "resumed"]).code == Some(0)).then_some(()));
}

#[test]
#[ignore = "slow, and needs Linux"]
fn p1_serve_warns_about_tmpfs() {
    let folder = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let broker = Broker::start_with(&folder.path().join("data"), &["--disk-reserve-bytes", "0"]);

    let warning = "data_dir is on tmpfs: data is held in memory and lost on reboot";
    wait_for(LONG, || (broker.log_since_start().matches(warning).count() == 1).then_some(()));
}
