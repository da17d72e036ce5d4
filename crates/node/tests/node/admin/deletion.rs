//! Goal: deleting a large topic under load blocks no client, keeps its guarantees from the delete command onward, and leaks
//! nothing. Method: delete a topic with 16 partitions and 2,000 groups, each with a member and an open pull, amid publishes and
//! settles. The tests count units of work and loop iterations, never elapsed time.

use std::assert_matches;
use std::collections::BTreeSet;

use mortarmq_node::{ErrorCode, Query, QueryResponse, Request, Response};
use mortarmq_shard::SettleKind;
use mortarmq_shard::command::STEPS_MAX;
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{ConnectionId, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, publish, settle, subscribe};

const GROUPS: u16 = 2000;
const PARTITIONS: u16 = 16;
const CONSUMERS: ConnectionId = ConnectionId::new(7);

/// A rig with a large topic, whose members wait for messages, and a small one.
fn rig(disk: &MemoryDisk, groups: u16) -> (Rig, TopicIncarnation, TopicIncarnation) {
    let mut rig = Rig::start(disk, RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig.connect(CONSUMERS);
    let large = rig.declare("orders", PARTITIONS).expect("no crash");
    let small = rig.declare("other", 1).expect("no crash");
    for group in 1..=groups {
        let join = subscribe(large, &format!("g{group}"), group, u64::from(group), 1);
        rig.request(CONSUMERS, vec![join]).expect("no crash");
    }
    rig.request(CONNECTION, vec![subscribe(small, "billing", 1, 9000, 10)]).expect("no crash");
    (rig, large, small)
}

fn pulls(rig: &mut Rig) {
    let pull =
        |subscription| Request::Pull { subscription, max_messages: 9, max_bytes: 0, min_bytes: 0, wait_ms: 60_000 };
    rig.request(CONSUMERS, (1..=GROUPS).map(pull).collect()).expect("no crash");
}

#[test]
#[ignore = "slow"]
fn p2_p9_large_topic_deletion_is_incremental() {
    let (mut rig, large, small) = rig(&MemoryDisk::new(), GROUPS);
    pulls(&mut rig);
    rig.request(CONNECTION, vec![publish(large, 9, 1..3, b"")]).expect("no crash");
    let held = rig.take_deliveries();
    assert_eq!(held.len(), 2 * usize::from(GROUPS), "everybody holds one by a push and one by a pull");
    pulls(&mut rig);
    rig.pulls.clear();
    // Pipeline the requests. Publishes before the deletion are stored; those after it are not.
    let requests = vec![
        publish(large, 9, 3..6, b""),
        publish(small, 9, 1..4, b""),
        Request::Delete { name: "orders".to_owned() },
        publish(large, 9, 6..9, b""),
        publish(small, 9, 4..7, b""),
        Request::Declare { name: "orders".to_owned(), partitions: 1, options: String::new() },
    ];
    let replies = rig.request(CONNECTION, requests).expect("no crash");
    let codes: Vec<_> = replies.iter().map(|reply| reply.result.as_ref().map_err(|failure| failure.code)).collect();
    assert_eq!(codes.len(), 3 + 3 + 1 + 3 + 3 + 1);
    assert!(codes[..6].iter().all(|code| matches!(code, Ok(Response::Published(_)))), "{codes:?}");
    assert_matches!(codes[6], Ok(Response::Deleted { existed: true }), "{codes:?}");
    assert!(codes[7..10].iter().all(|code| matches!(code, Err(ErrorCode::UnknownTopic))), "P2: {codes:?}");
    assert!(codes[10..13].iter().all(|code| matches!(code, Ok(Response::Published(_)))), "{codes:?}");
    assert_matches!(codes[13], Ok(Response::Declared { existed: false, .. }), "the name is free at once: {codes:?}");
    let state = rig.node.shard().state();
    assert_eq!((state.topics.len(), state.groups.len()), (2, 1), "all that is known is the others'");
    assert!(rig.node.shard().has_remains(), "and that was not all of the work");
    assert_eq!(rig.deliveries.iter().filter(|(_, _, it)| it.topic == small).count(), 6, "others are served meanwhile");
    let ended = rig.pulls.len();
    assert!(ended <= 4 * STEPS_MAX as usize, "{ended} members were told with the first batches");
    // Cleanup is incremental. No turn exceeds its step limit, and requests are still served meanwhile.
    let (mut turns, mut reported) = (0, ended);
    while rig.node.shard().has_remains() {
        assert!(rig.node.next_wake().is_some_and(|wake| wake <= rig.now.monotonic), "it goes on by itself");
        rig.node.handle_tick(rig.now);
        rig.pump().expect("no crash");
        assert!(rig.pulls.len() - reported <= STEPS_MAX as usize, "{} members in a turn", rig.pulls.len() - reported);
        (turns, reported) = (turns + 1, rig.pulls.len());
        if turns % 5 == 0 {
            let replies = rig.request(CONNECTION, vec![Request::Ping]).expect("no crash");
            assert_matches!(replies[0].result, Ok(Response::Pong));
        }
    }
    // Each group has at least a position and a timer in each partition.
    let least = usize::from(GROUPS) * usize::from(PARTITIONS) / STEPS_MAX as usize;
    assert!(turns >= least / 2, "{turns} turns are too few for {least} thousand places");
    let gone: BTreeSet<u16> = rig.pulls.iter().map(|(_, subscription, _)| *subscription).collect();
    assert_eq!(gone.len(), usize::from(GROUPS), "every pull has ended");
    assert!(rig.pulls.iter().all(|(.., result)| result.as_ref().is_err_and(|it| it.code == ErrorCode::UnknownMember)));
    let ack = settle(1, &held[0], SettleKind::Ack);
    let replies = rig.request(CONSUMERS, vec![ack]).expect("no crash");
    assert_eq!(replies[0].result.as_ref().expect_err("it has ended").code, ErrorCode::UnknownMember);
    rig.node.shard().check();
}

#[test]
#[ignore = "slow"]
fn p1_p10_deletion_completes_after_restart() {
    // Goal: nothing of a deleted topic survives a restart, even if cleanup was incomplete. Method: run with and without a
    // checkpoint midway. The name is reused before the restart, and by the same groups after it.
    for with_checkpoint in [false, true] {
        let disk = MemoryDisk::new();
        let (mut rig, large, _) = rig(&disk, 300);
        rig.request(CONNECTION, vec![publish(large, 9, 1..9, b"")]).expect("no crash");
        let delete = Request::Delete { name: "orders".to_owned() };
        let declare = Request::Declare { name: "orders".to_owned(), partitions: 2, options: String::new() };
        rig.request(CONNECTION, vec![delete, declare]).expect("no crash");
        assert!(rig.node.shard().has_remains());
        if with_checkpoint {
            rig.node.handle_checkpoint_request(rig.now);
            rig.pump().expect("no crash");
            assert_eq!(rig.checkpoints, 1);
        }
        let before = rig.node.shard().state().clone();
        drop(rig);
        let options = RigOptions { boot: 2, ..RigOptions::default() };
        let mut rig = Rig::start(&disk.after_power_loss(3), options).expect("it recovers");
        assert_eq!(rig.from_checkpoint, with_checkpoint);
        let (again, topic) = rig.node.shard().state().topic_by_name("orders").expect("it was made again");
        assert!(again > large && topic.partitions.len() == 2 && topic.groups.is_empty(), "P10");
        assert_eq!(rig.node.shard().state().groups, before.groups);
        rig.connect(CONNECTION);
        rig.request(CONNECTION, vec![subscribe(again, "g1", 1, 9001, 100), publish(again, 9, 1..4, b"")])
            .expect("no crash");
        let given: Vec<_> =
            rig.take_deliveries().iter().filter(|it| it.topic == again).map(crate::support::number_of).collect();
        assert_eq!(given.iter().copied().collect::<BTreeSet<_>>(), (1..4).collect(), "its own messages only");
        let Ok(QueryResponse::Balance(view)) = rig.query(Query::Balance { topic: None }).expect("no crash").result
        else {
            panic!("the books are told")
        };
        assert_eq!(view.paths.len(), 2, "P9: {:?}", view.paths);
        rig.node.shard().check();
    }
}

#[test]
#[ignore = "slow"]
fn idle_node_frees_deleted_state() {
    // Goal: memory is freed without waiting for another command. Method: only ticks follow the deletion's batch.
    let (mut rig, ..) = rig(&MemoryDisk::new(), 300);
    rig.request(CONNECTION, vec![Request::Delete { name: "orders".to_owned() }]).expect("no crash");
    let deleted = rig.node.position();
    let mut turns = 0;
    while rig.node.shard().has_remains() && turns < 100 {
        rig.node.handle_tick(rig.now);
        rig.pump().expect("no crash");
        turns += 1;
    }
    assert!((2..100).contains(&turns), "{turns} turns for 300 groups in 16 partitions");
    assert_eq!(rig.node.position(), deleted, "nothing was applied meanwhile");
    assert_eq!(rig.node.next_wake().filter(|wake| *wake <= rig.now.monotonic), None, "and nothing is left to do");
}
