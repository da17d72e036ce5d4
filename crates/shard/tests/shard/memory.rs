//! Goal: a backlog has bounded memory cost (failure rule 9). A million ready messages cost almost nothing, and each message that
//! a group has passed over costs at most 128 bytes including indexes, in any waiting state. A million messages in a
//! delay link cost under 8 MiB. Method: measure the resident set size, with one process per case so that no case reuses
//! memory freed by another.
//!
//! `cargo test --profile full --test shard memory:: -- --include-ignored --nocapture` prints the figures.
#![cfg(target_os = "linux")]

use mortarmq_shard::command::{CreateTopic, Deliver, PublishExtras, Settle, Times};
use mortarmq_shard::idempotency::IdempotencyKey;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::settings::Preset;
use mortarmq_shard::{
    BatchBuilder, BatchTime, Command, DeadLetter, Defaults, Grant, JoinGroup, NewLink, PublishRunBuilder, RecordSizes,
    Redrive, Setting, SettingsPatch, SettleItem, SettleKind, Shard, StartPolicy,
};
use mortarmq_types::{
    ClusterTime, DeliveryId, Epoch, GroupId, KeyHash, MemberId, Partition, ProducerId, ProducerSeq, Seq,
    TopicIncarnation, WallTime,
};

const TOPIC: TopicIncarnation = TopicIncarnation::new(1);
const GROUP: GroupId = GroupId::new(1);
const MEMBER: MemberId = MemberId::new(70);
/// The default of `max_passed_over`.
const PASSED: u64 = 65_536;
/// Warm-up messages, which do not wait. Their commands exceed 2 MiB.
const FIRST: u64 = 32 * 1024;
const MIB: u64 = 1 << 20;

/// The way a delivery ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ends {
    /// The message stays leased.
    Not,
    /// It is nacked with a long delay.
    Nacked,
}

/// One scenario of waiting messages.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    messages: u64,
    /// The number of messages that one `Deliver` leases.
    most: u32,
    ends: Ends,
    /// The number of keys; 0 for none.
    keys: u64,
    /// The number of members, served round-robin.
    members: u64,
}

const CASES: [Case; 8] = [
    Case { name: "of 64 keys, behind a lease", most: 64, keys: 64, ..LEASED },
    Case { name: "without key, nacked with a delay", ends: Ends::Nacked, ..LEASED },
    Case { name: "with a key each, nacked with a delay", ends: Ends::Nacked, keys: PASSED, ..LEASED },
    LEASED,
    Case { name: "with a key each, leased", keys: PASSED, ..LEASED },
    // Each has a holder, a deadline and a command of its own.
    Case { name: "without key, leased one by one to 64 members", most: 1, members: 64, ..LEASED },
    Case { name: "with a key each, leased one by one to 64 members", most: 1, members: 64, keys: PASSED, ..LEASED },
    Case { name: "of one key, behind a lease: a million", messages: 1_000_448, most: 1, keys: 1, ..LEASED },
];
const LEASED: Case =
    Case { name: "without key, leased", messages: PASSED, most: 1024, ends: Ends::Not, keys: 0, members: 1 };

/// The environment variable that selects the case for this process to measure.
const CASE: &str = "MORTARMQ_MEMORY_CASE";

/// A topic with one partition, and a group whose member holds nothing.
fn shard() -> (Shard, BatchBuilder) {
    let mut shard = Shard::default();
    let mut batch = BatchBuilder::default();
    let settings = SettingsPatch::of(vec![(Setting::Partitions, 1)]);
    batch.add(&Command::SetDefaults(Box::new(Defaults::BUILD)));
    batch.add(&Command::CreateTopic(CreateTopic { name: "orders".to_owned(), settings }));
    let settings = SettingsPatch::of(vec![(Setting::LeaseMs, 43_200_000)]);
    join_with(&mut batch, MEMBER, settings);
    apply(&mut shard, &mut batch, 0);
    (shard, batch)
}

fn member(number: u64) -> MemberId {
    MemberId::new(MEMBER.get() + number)
}

fn join(batch: &mut BatchBuilder, member: MemberId) {
    join_with(batch, member, SettingsPatch::default());
}

fn join_with(batch: &mut BatchBuilder, member: MemberId, settings: SettingsPatch) {
    let (group, start) = ("billing".to_owned(), StartPolicy::Earliest);
    batch.add(&Command::JoinGroup(JoinGroup { topic: TOPIC, group, settings, start, member, secret_hash: 1 }));
}

fn apply(shard: &mut Shard, batch: &mut BatchBuilder, time_ms: u64) {
    let stamp = BatchTime { time: ClusterTime::new(1000 + time_ms), gap_ms: 0, wall: WallTime::ZERO };
    shard.apply(batch.close(stamp), Epoch::new(1)).expect("commands of this build");
}

fn publish(batch: &mut BatchBuilder, numbers: std::ops::Range<u64>, key: impl Fn(u64) -> String) {
    let mut run = PublishRunBuilder::default();
    for number in numbers {
        let (producer_id, producer_seq, key) = (ProducerId::ZERO, ProducerSeq::ZERO, key(number));
        let record = NewRecord { producer_id, producer_seq, key: key.as_bytes(), has_headers: false, body: b"value" };
        run.add(TOPIC, Partition::ANY, 5, 5, &record);
    }
    batch.add_run(&run.take().expect("at least one"));
}

fn deliver(batch: &mut BatchBuilder, member: MemberId, max_messages: u32) {
    let grant = Grant::Push { window_messages: u32::MAX, window_bytes: u64::MAX };
    batch.add(&Command::Deliver(Deliver { group: GROUP, member, grant, max_messages, range: None }));
}

/// Measures the bytes used by consecutive passed-over messages. With few keys, each key's messages wait for its first one.
fn passed_over(case: Case) -> u64 {
    let (mut shard, mut batch) = shard();
    for number in 1..case.members {
        join(&mut batch, member(number));
    }
    apply(&mut shard, &mut batch, 0);
    // Warm up with messages that do not wait. Batches and results reuse memory, and the 1 MiB buffer that batches share is fully
    // resident only after that many bytes have passed through it.
    for first in (0..FIRST).step_by(1024) {
        publish(&mut batch, first..first + 1024, |number| format!("first-{number}"));
        deliver(&mut batch, MEMBER, 1024);
        settle(&mut batch, first, SettleKind::Ack);
        apply(&mut shard, &mut batch, 0);
    }
    let before = resident_bytes();
    for first in (FIRST..FIRST + case.messages).step_by(1024) {
        publish(&mut batch, first..first + 1024, |number| key(case, number));
        apply(&mut shard, &mut batch, first);
        let deliveries = if case.members == 1 { 1 } else { 1024 };
        for number in first..first + deliveries {
            deliver(&mut batch, member(number % case.members), case.most);
            if case.members > 1 {
                apply(&mut shard, &mut batch, number);
            }
        }
        apply(&mut shard, &mut batch, first);
        if case.ends == Ends::Nacked {
            settle(&mut batch, first, SettleKind::Nack { delay_ms: 40_000_000, error: String::new() });
            apply(&mut shard, &mut batch, first);
        }
    }
    // Finish a delivery whose steps were spent on messages of other keys.
    deliver(&mut batch, MEMBER, case.most);
    apply(&mut shard, &mut batch, case.messages);
    let bytes = resident_bytes().saturating_sub(before);
    let group = &shard.state().groups[&GROUP].partitions[0];
    assert_eq!(group.passed_over() + group.packed(), case.messages);
    let all_leased = case.ends == Ends::Not && (case.keys == 0 || case.keys == PASSED);
    assert_eq!(group.in_flight() == case.messages, all_leased);
    shard.check();
    bytes
}

/// Settles 1,024 messages that were delivered once.
fn settle(batch: &mut BatchBuilder, first: u64, kind: SettleKind) {
    let (first_seq, first_delivery) = (Seq::new(first + 1), DeliveryId::new(first + 1));
    let item = SettleItem { partition: Partition::ZERO, first_seq, first_delivery, count: 1024, kind };
    batch.add(&Command::Settle(Settle { group: GROUP, items: vec![item] }));
}

fn key(case: Case, number: u64) -> String {
    if case.keys == 0 { String::new() } else { format!("key-{}", number % case.keys) }
}

/// Measures the process's resident bytes with a million undelivered messages.
fn ready() -> u64 {
    let (mut shard, mut batch) = shard();
    for first in (0..1_000_000).step_by(1000) {
        publish(&mut batch, first..first + 1000, |number| number.to_string());
        apply(&mut shard, &mut batch, 0);
    }
    assert_eq!(shard.state().counters(&shard.state().groups[&GROUP]).depth, 1_000_000);
    resident_bytes()
}

/// Measures the bytes that a million messages add, spread evenly over 16 partitions and the whole delay of a link.
/// Every partition gets a message in every interval, which is the worst case.
fn spread_over_a_delay(has_link: bool) -> u64 {
    const INTERVALS: u64 = 16_384;
    const INTERVAL_MS: u64 = 200;
    let (mut shard, mut batch) = (Shard::default(), BatchBuilder::default());
    batch.add(&Command::SetDefaults(Box::new(Defaults { apply_version: 2, ..Defaults::BUILD })));
    for name in ["orders", "later"] {
        let settings = SettingsPatch::of(vec![(Setting::Partitions, 16)]);
        batch.add(&Command::CreateTopic(CreateTopic { name: name.to_owned(), settings }));
    }
    if has_link {
        let link = NewLink { parent: TOPIC, delay_ms: INTERVALS * INTERVAL_MS, equal_schemas: 0 };
        batch.add(&Command::Attach { child: TOPIC.next(), link });
    }
    apply(&mut shard, &mut batch, 0);
    let before = resident_bytes();
    for interval in 0..INTERVALS {
        publish(&mut batch, 0..64, |_| String::new());
        apply(&mut shard, &mut batch, interval * INTERVAL_MS);
    }
    let bytes = resident_bytes().saturating_sub(before);
    let (state, parent) = (shard.state(), &shard.state().topics[&TOPIC]);
    let waiting: u64 = state.links_from(parent).map(|link| link.lag(parent)).sum();
    assert_eq!((waiting, state.due_links(state.time).next()), (if has_link { 1 << 20 } else { 0 }, None));
    shard.check();
    bytes
}

/// Measures a case of a test in a child process.
#[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "each case needs a fresh heap")]
fn measured(test: &str, case: usize) -> u64 {
    let this = std::env::current_exe().expect("a running program has a file");
    let mut run = std::process::Command::new(this);
    run.args([test, "--exact", "--include-ignored", "--nocapture"]).env(CASE, case.to_string());
    let output = run.output().expect("this program runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let bytes = text.lines().find_map(|line| line.strip_prefix("bytes: ")?.parse().ok());
    bytes.unwrap_or_else(|| panic!("case {case}: {text}\n{}", String::from_utf8_lossy(&output.stderr)))
}

const TEST: &str = "memory::a_backlog_costs_disk_and_what_is_passed_over_at_most_128_bytes_a_message";

#[test]
#[expect(clippy::disallowed_methods, reason = "which case a process of this test measures comes from outside")]
#[ignore = "slow"]
fn a_backlog_costs_disk_and_what_is_passed_over_at_most_128_bytes_a_message() {
    if let Ok(number) = std::env::var(CASE) {
        let number: usize = number.parse().expect("a number of a case");
        // The test harness has already started this output line.
        println!("\nbytes: {}", CASES.get(number).map_or_else(ready, |case| passed_over(*case)));
        return;
    }
    let all = measured(TEST, CASES.len());
    println!("a million ready messages: {} MiB, the whole process", all / MIB);
    assert!(all < 200 * MIB, "a million ready messages take {all} bytes");
    let found: Vec<u64> = (0..CASES.len()).map(|case| measured(TEST, case)).collect();
    for (case, bytes) in CASES.iter().zip(&found) {
        println!("messages {}: {} KiB", case.name, bytes / 1024);
    }
    for (case, bytes) in CASES.iter().zip(found) {
        let most = match case {
            // A packed message takes 8 bytes.
            Case { keys: 1, .. } => 12 * MIB,
            Case { .. } => 8 * MIB,
        };
        assert!(bytes <= most, "messages {}: {bytes} bytes, at most {most}", case.name);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "which case a process of this test measures comes from outside")]
#[ignore = "slow"]
fn a_million_messages_in_a_delay_link_cost_under_8_mib() {
    if let Ok(number) = std::env::var(CASE) {
        println!("\nbytes: {}", spread_over_a_delay(number == "1"));
        return;
    }
    let [without, with] =
        [0, 1].map(|case| measured("memory::a_million_messages_in_a_delay_link_cost_under_8_mib", case));
    println!("a million messages: {} KiB with a delay link, {} KiB without", with / 1024, without / 1024);
    assert!(with < without + 8 * MIB, "{with} bytes with the link, {without} without");
}

/// Measures the bytes that a million jobs of one key add once they have failed that often and are due again. With no failure, they are
/// dead-lettered and redriven. Asserts that a job of another key is then among the next two leases.
///
/// Repeated failures are measured from the first backoff on, because each round leaves holes in the system allocator's heap.
fn behind_a_failing_key(failures: u64) -> u64 {
    const JOBS: u64 = 1_000_448;
    let (mut shard, mut batch) = (Shard::default(), BatchBuilder::default());
    batch.add(&Command::SetDefaults(Box::new(Defaults { apply_version: 5, ..Defaults::BUILD })));
    // Without an attempt limit, the second failure requeues a job.
    let settings = SettingsPatch::of(vec![
        (Setting::Preset, Preset::Jobs as u64),
        (Setting::Partitions, 1),
        (Setting::MaxAttempts, 0),
    ]);
    batch.add(&Command::CreateTopic(CreateTopic { name: "orders".to_owned(), settings }));
    join(&mut batch, MEMBER);
    apply(&mut shard, &mut batch, 0);
    let mut before = resident_bytes();

    let error = String::new();
    let kind = if failures == 0 { SettleKind::DeadLetter { error } } else { SettleKind::Nack { delay_ms: 0, error } };
    let mut key_hash = KeyHash::NONE;
    let mut time_ms = 0;
    for round in 0..failures.max(1) {
        for first in (0..JOBS).step_by(512) {
            if round == 0 {
                publish(&mut batch, 0..512, |_| "busy".to_owned());
            }
            deliver(&mut batch, MEMBER, 512);
            apply(&mut shard, &mut batch, time_ms);

            let first_seq = Seq::new(first + 1);
            let entry = shard.state().groups[&GROUP].partitions[0].lease_of(first_seq).expect("it is offered");
            key_hash = entry.key_hash;
            let first_delivery = entry.lease().expect("it is leased").delivery_id;
            let item =
                SettleItem { partition: Partition::ZERO, first_seq, first_delivery, count: 512, kind: kind.clone() };
            batch.add(&Command::Settle(Settle { group: GROUP, items: vec![item] }));
            apply(&mut shard, &mut batch, time_ms);
        }

        if round == 0 && failures > 1 {
            before = resident_bytes();
        }
        time_ms += 3_600_000;
        while shard.state().groups[&GROUP].partitions[0].scheduled() > 0 {
            apply(&mut shard, &mut batch, time_ms);
        }
    }
    if failures == 0 {
        for first in (1..=JOBS).step_by(256) {
            redrive(&mut batch, first..first + 256, key_hash);
            apply(&mut shard, &mut batch, time_ms);
        }
    }
    assert_eq!(shard.state().groups[&GROUP].partitions[0].ready_messages(), JOBS);

    publish(&mut batch, 0..1, |_| "quiet".to_owned());
    deliver(&mut batch, MEMBER, 2);
    apply(&mut shard, &mut batch, time_ms);
    assert!(shard.state().groups[&GROUP].partitions[0].leases().any(|(seq, _)| seq.get() == JOBS + 1));
    resident_bytes().saturating_sub(before)
}

/// Redrives messages that died in stored order, each at its first delivery.
fn redrive(batch: &mut BatchBuilder, numbers: std::ops::Range<u64>, key_hash: KeyHash) {
    let dead_letter = |number| {
        let seq = Seq::new(number);
        DeadLetter {
            seq,
            group: GROUP,
            origin: seq,
            delivery: DeliveryId::new(number),
            key_hash,
            size_bytes: 5,
            metadata_bytes: 0,
        }
    };
    batch.add(&Command::Redrive(Redrive {
        topic: TOPIC.next(),
        partition: Partition::ZERO,
        letters: numbers.map(dead_letter).collect(),
    }));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "which case a process of this test measures comes from outside")]
#[ignore = "slow"]
fn quiet_key_passes_a_million_retries_within_64_mib() {
    if let Ok(number) = std::env::var(CASE) {
        println!("\nbytes: {}", behind_a_failing_key(number.parse().expect("a number of a case")));
        return;
    }
    for (failures, name) in ["redriven jobs", "due retries", "requeued retries"].into_iter().enumerate() {
        let bytes = measured("memory::quiet_key_passes_a_million_retries_within_64_mib", failures);
        println!("a million {name}: {} MiB", bytes / MIB);
        assert!(bytes <= 64 * MIB, "a million {name} take {bytes} bytes");
    }
}

/// The kinds of state entry that [`per_entry`] measures, with the bytes that the sizing page allows for each.
const KINDS: [(&str, u64); 6] = [
    ("index entry", 50),
    ("delayed message", 100),
    ("idempotency key", 200),
    ("remembered publish of a busy producer", 50),
    ("producer with one publish", 250),
    ("remembered settle", 200),
];

/// Measures the bytes per entry of one kind, when it has filled `state_entries_max`.
#[expect(clippy::disallowed_methods, reason = "the size of the measurement comes from outside")]
fn per_entry(kind: usize) -> u64 {
    let limit = if std::env::var_os("MORTARMQ_FULL").is_some() { Defaults::BUILD.state_entries_max } else { 200_000 };
    let (mut shard, mut batch) = (Shard::default(), BatchBuilder::default());
    batch.add(&Command::SetDefaults(Box::new(Defaults { state_entries_max: limit, ..Defaults::BUILD })));
    let settings = SettingsPatch::of(vec![(Setting::Partitions, 128)]);
    batch.add(&Command::CreateTopic(CreateTopic { name: "orders".to_owned(), settings }));
    if matches!(kind, 0 | 5) {
        join(&mut batch, MEMBER);
    }
    apply(&mut shard, &mut batch, 0);
    let before = resident_bytes();
    let mut random = mortarmq_util::Rng::stream(1, 1);
    for first in (0..limit).step_by(100) {
        for number in first..first + 100 {
            let mut run = PublishRunBuilder::default();
            let (producer, sequence) = match kind {
                3 => (number / 1000 + 1, number % 1000 + 1),
                4 => (random.next_u64(), 1),
                _ => (0, 0),
            };
            let (producer_id, producer_seq) = (ProducerId::new(producer), ProducerSeq::new(sequence));
            let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: b"value" };
            let times = Times { delay_ms: if kind == 1 { random.between(1 << 20, 1 << 30) } else { 0 }, ttl_ms: 0 };
            let idempotency_key = (kind == 2).then(|| IdempotencyKey::of(&random.next_u64().to_be_bytes()));
            run.add_asked(
                TOPIC,
                Partition::ANY,
                RecordSizes::of_value(5),
                &record,
                PublishExtras { times, idempotency_key, ..Default::default() },
            );
            batch.add_run(&run.take().expect("one"));
            if kind == 5 {
                // The deliveries of a partition have no consecutive ids, so their settles form no runs.
                deliver(&mut batch, MEMBER, 1);
                let (partition, first_seq) = (Partition::new(((number + 1) % 128) as u16), Seq::new(number / 128 + 1));
                let (first_delivery, kind) = (DeliveryId::new(number + 1), SettleKind::Ack);
                let item = SettleItem { partition, first_seq, first_delivery, count: 1, kind };
                batch.add(&Command::Settle(Settle { group: GROUP, items: vec![item] }));
            }
        }
        apply(&mut shard, &mut batch, 0);
    }
    let entries = shard.state().entries();
    assert!(entries > limit * 9 / 10, "only {entries} entries");
    resident_bytes().saturating_sub(before) / entries
}

#[test]
#[expect(clippy::disallowed_methods, reason = "which case a process of this test measures comes from outside")]
#[ignore = "slow"]
fn no_kind_of_state_entry_costs_more_than_is_documented() {
    if let Ok(number) = std::env::var(CASE) {
        println!("\nbytes: {}", per_entry(number.parse().expect("a number of a case")));
        return;
    }
    for (kind, (name, most)) in KINDS.into_iter().enumerate() {
        let bytes = measured("memory::no_kind_of_state_entry_costs_more_than_is_documented", kind);
        println!("{name}: {bytes} bytes");
        assert!(bytes <= most, "{name}: {bytes} bytes, at most {most}");
    }
}

/// Resident memory of this process.
#[expect(clippy::disallowed_methods, reason = "the kernel reports memory in a file")]
fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: u64 = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("a number of pages");
    pages * 4096
}
