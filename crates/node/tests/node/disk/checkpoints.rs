//! Checkpoints at node level: the state that recovery starts from, and which files may be deleted when.

use std::path::Path;

use mortarmq_node::{Query, QueryResponse, Request, Response};
use mortarmq_shard::SettleKind;
use mortarmq_storage::{Disk, MemoryDisk};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, subscribe};

fn options() -> RigOptions {
    RigOptions {
        journal_file_bytes: 1 << 18,
        checkpoint_after_bytes: 1 << 18,
        recent_bytes: 4096,
        ..RigOptions::default()
    }
}

fn rig() -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), options()).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

fn journal_files(rig: &Rig) -> Vec<String> {
    let names = rig.disk.list(Path::new("data/journal")).expect("the journal's folder");
    names.into_iter().filter(|name| name.ends_with(".journal")).collect()
}

/// The journal files with the messages of the topic that `delete_topic` has deleted.
fn holders(rig: &Rig) -> Vec<String> {
    let journal = Path::new("data/journal");
    let holds = |name: &String| rig.disk.contents(&journal.join(name)).unwrap().windows(8).any(|it| it == b"personal");
    rig.disk.list(journal).unwrap().into_iter().filter(holds).collect()
}

/// Fills several journal files with a topic, and deletes it. Returns another topic, which has one message.
fn delete_topic(rig: &mut Rig) -> TopicIncarnation {
    let [topic, other] = ["orders", "other"].map(|name| rig.declare(name, 1).expect("no crash"));
    rig.request(CONNECTION, vec![publish(other, 0, 1..2, b"")]).expect("no crash");
    for _ in 0..200 {
        rig.request(CONNECTION, vec![publish(topic, 0, 1..2, b"personal")]).expect("no crash");
    }
    assert!(holders(rig).iter().any(|name| name.starts_with("spare")), "{:?}", holders(rig));

    rig.request(CONNECTION, vec![Request::Delete { name: "orders".to_owned() }]).expect("no crash");
    rig.advance(12_000).expect("no crash");
    other
}

fn restart(rig: &Rig, options: RigOptions) -> Rig {
    Rig::start(&rig.disk.after_power_loss(7), RigOptions { now: rig.now, ..options }).expect("it recovers")
}

#[test]
fn deleted_topic_leaves_nothing_in_the_journal() {
    let mut rig = rig();
    let other = delete_topic(&mut rig);
    assert_eq!(holders(&rig), [""; 0]);

    let rig = restart(&rig, options());
    assert_eq!(rig.node.shard().state().topics[&other].partitions[0].last_seq, Seq::FIRST);
}

#[test]
fn journal_with_a_deleted_topic_is_kept_for_peers_only_for_a_while() {
    let keeping = || RigOptions { journal_keep_bytes: 1 << 19, ..options() };
    for (restarts, erased_after_ms) in [(false, 600_000), (true, 1_210_000)] {
        let mut rig = Rig::start(&MemoryDisk::new(), keeping()).expect("a fresh disk");
        rig.connect(CONNECTION);
        let other = delete_topic(&mut rig);
        if restarts {
            rig = restart(&rig, keeping());
        }

        rig.advance(500_000).expect("no crash");
        assert_ne!(holders(&rig), [""; 0]);
        rig.advance(erased_after_ms - 500_000).expect("no crash");
        assert_eq!(holders(&rig), [""; 0], "restarts: {restarts}");

        let rig = restart(&rig, keeping());
        assert_eq!(rig.node.shard().state().topics[&other].partitions[0].last_seq, Seq::FIRST);
    }
}

#[test]
#[ignore = "slow"]
fn p1_restart_uses_checkpoint_and_releases_journal() {
    let mut rig = rig();
    let topic = rig.declare("orders", 2).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 70, 100)]).expect("no crash");
    let mut acked = Vec::new();
    for first in (1..4001).step_by(50) {
        rig.request(CONNECTION, vec![publish(topic, 9, first..first + 50, b"")]).expect("no crash");
        for delivery in rig.take_deliveries() {
            if !number_of(&delivery).is_multiple_of(7) || number_of(&delivery) < 3000 {
                rig.request(CONNECTION, vec![settle(1, &delivery, SettleKind::Ack)]).expect("no crash");
                acked.push(number_of(&delivery));
            }
        }
    }
    assert!(rig.checkpoints > 5, "{} checkpoints", rig.checkpoints);
    let files = journal_files(&rig);
    assert!(files.len() <= 3 && !files.contains(&"00000001.journal".to_owned()), "old journal stays: {files:?}");
    let before = rig.node.shard().state().clone();
    let now = rig.now;
    let mut rig = Rig::start(&rig.disk.after_power_loss(7), RigOptions { now, ..options() }).expect("a clean stop");
    assert!(rig.from_checkpoint);
    let after = rig.node.shard().state();
    let counters =
        |state: &mortarmq_shard::State| state.groups.values().map(|group| state.counters(group)).collect::<Vec<_>>();
    assert_eq!(counters(after), counters(&before), "P9");
    assert_eq!(after.last_delivery, before.last_delivery, "P10");
    rig.connect(CONNECTION);
    let replies = rig.request(CONNECTION, vec![publish(topic, 9, 4000..4001, b"")]).expect("no crash");
    assert!(
        matches!(&replies[0].result, Ok(Response::Published(published)) if published.deduplicated),
        "P3: {replies:?}"
    );
    let peek =
        |from| Query::Peek { topic: "orders".to_owned(), partition: Partition::ZERO, from: Seq::new(from), max: 3 };
    for from in [1, 1000, 1998] {
        let Ok(QueryResponse::Peek(view)) = rig.query(peek(from)).expect("no crash").result else { panic!("a peek") };
        assert_eq!(view.messages.len(), 3, "P1: messages from {from} on are there");
    }
    rig.request(CONNECTION, vec![subscribe(topic, "billing", 1, 71, 1000)]).expect("no crash");
    let mut again = Vec::new();
    for _ in 0..15 {
        for delivery in rig.take_deliveries() {
            assert!(!acked.contains(&number_of(&delivery)), "P6: an acked message came again");
            again.push(number_of(&delivery));
            rig.request(CONNECTION, vec![settle(1, &delivery, SettleKind::Ack)]).expect("no crash");
        }
        rig.advance(3000).expect("no crash");
        rig.request(CONNECTION, vec![Request::Heartbeat { subscription: 1, leave: false }]).expect("no crash");
    }
    assert_eq!(again.len() + acked.len(), 4000, "P4: the rest came");
}

#[test]
fn deleted_topic_keeps_files_until_checkpoint() {
    let mut rig = rig();
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.request(CONNECTION, vec![publish(topic, 9, 1..50, b"")]).expect("no crash");
    let dir = format!("data/topics/{}", topic.to_hex());
    rig.request(CONNECTION, vec![Request::Delete { name: "orders".to_owned() }]).expect("no crash");
    assert!(rig.disk.exists(Path::new(&dir)).expect("a look"), "no checkpoint covers the deletion yet");
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump().expect("no crash");
    assert!(!rig.disk.exists(Path::new(&dir)).expect("a look"), "the checkpoint freed it");
}

#[test]
fn a_checkpoint_is_not_taken_twice_of_the_same_state() {
    let mut rig = rig();
    rig.declare("orders", 1).expect("no crash");
    for _ in 0..3 {
        rig.node.handle_checkpoint_request(rig.now);
        rig.pump().expect("no crash");
    }
    assert_eq!(rig.checkpoints, 1);
}

#[test]
#[ignore = "slow"]
fn the_journal_of_a_small_state_stays_short_and_its_files_are_used_in_turn() {
    // Goal: zero-filling new files does not double the journal's writes. Method: publish 200 MiB with a checkpoint due after 1
    // GiB, then check how much the journal keeps and how many files it zero-filled.
    let options = RigOptions {
        journal_file_bytes: 16 << 20,
        spare_files: 9,
        checkpoint_after_bytes: 1 << 30,
        recent_bytes: 0,
        segment_bytes: 64 << 20,
        ..RigOptions::default()
    };
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    let key = vec![7; 1 << 15];
    for first in (1..6401).step_by(16) {
        rig.request(CONNECTION, vec![publish(topic, 9, first..first + 16, &key)]).expect("no crash");
    }
    assert_eq!(rig.checkpoints, 6, "one for each 32 MiB");
    let files = rig.disk.list(Path::new("data/journal")).expect("the journal's folder").len();
    assert!(files <= 4, "{files} files of 16 MiB for 32 MiB between checkpoints");
}
