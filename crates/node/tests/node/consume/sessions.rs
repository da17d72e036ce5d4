//! Goal: a group's `session_ms`, `credit_count` and `credit_bytes` govern its members wherever these settings are picked up.
//! Method: use values far above and below the defaults, for each way of starting a session or setting a credit window.

use mortarmq_node::{AdminOperation, CreditGranted, ErrorCode, Request, Response, Settings, Subscribe};
use mortarmq_shard::{SettleKind, StartPolicy};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{MemberId, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, settle};

/// The default is 10,000.
const SESSIONS_MS: [u64; 2] = [1500, 25_000];
const GROUPS: (u16, u32) = (u16::MAX, u32::MAX);

fn rig() -> (MemoryDisk, Rig, TopicIncarnation) {
    let disk = MemoryDisk::new();
    let mut rig = Rig::start(&disk, RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    (disk, rig, topic)
}

/// A join with message and byte windows.
fn join(topic: TopicIncarnation, subscription: u16, (messages, bytes): (u16, u32), options: &str) -> Request {
    Request::Subscribe(Subscribe {
        is_exclusive: false,
        topic,
        group: "billing".to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: messages,
        credit_bytes: bytes,
        options: options.to_owned(),
        subscription,
        member: MemberId::new(u64::from(subscription)),
        secret: 1,
    })
}

fn set_group(rig: &mut Rig, text: &str) {
    let settings: Settings = serde_json::from_str(text).expect("an object");
    let (topic, group) = ("orders".to_owned(), "billing".to_owned());
    let reply = rig.admin(AdminOperation::ChangeGroup { topic, group, settings }).expect("no crash");
    assert!(reply.result.is_ok(), "{reply:?}");
}

/// Pushed messages and bytes that each member holds, in member order.
fn held(rig: &Rig) -> Vec<(u32, u64)> {
    let group = rig.node.shard().state().groups.values().next().expect("a group");
    group.members.values().map(|member| (member.held_messages, member.held_bytes)).collect()
}

fn members(rig: &Rig) -> usize {
    held(rig).len()
}

/// Acks every delivery received.
fn ack_all(rig: &mut Rig) {
    for (connection, subscription, delivery) in std::mem::take(&mut rig.deliveries) {
        rig.request(connection, vec![settle(subscription, &delivery, SettleKind::Ack)]).expect("no crash");
    }
}

fn credit(rig: &mut Rig, add: bool, messages: u16, bytes: u32) -> CreditGranted {
    let request = Request::Credit { subscription: 1, add, messages, bytes };
    match rig.request(CONNECTION, vec![request]).expect("no crash").remove(0).result {
        Ok(Response::Credit(granted)) => granted,
        other => panic!("credit is granted, not {other:?}"),
    }
}

#[test]
fn session_expires_at_group_timeout() {
    for session_ms in SESSIONS_MS {
        let (disk, mut rig, topic) = rig();
        let options = format!("{{\"session_ms\":{session_ms}}}");
        rig.request(CONNECTION, vec![join(topic, 1, GROUPS, &options)]).expect("no crash");
        let nearly = session_ms - 200;
        let words = [
            Request::Heartbeat { subscription: 1, leave: false },
            Request::Pull { subscription: 1, max_messages: 1, max_bytes: 0, min_bytes: 0, wait_ms: 0 },
        ];
        for word in words {
            rig.advance(nearly).expect("no crash");
            assert_eq!(members(&rig), 1, "{session_ms} ms are not over: {word:?} renews it");
            rig.request(CONNECTION, vec![word]).expect("no crash");
        }
        rig.advance(nearly).expect("no crash");
        assert_eq!(members(&rig), 1);
        // A request that does not count as a heartbeat does not renew the session.
        credit(&mut rig, false, 3, u32::MAX);
        rig.advance(300).expect("no crash");
        assert_eq!(members(&rig), 0, "it was silent for {session_ms} ms");
        let beat = Request::Heartbeat { subscription: 1, leave: false };
        let replies = rig.request(CONNECTION, vec![beat, join(topic, 2, GROUPS, "")]).expect("no crash");
        assert_eq!(replies[0].result.as_ref().expect_err("it is gone").code, ErrorCode::UnknownMember);
        // A restart gives every member a full session timeout, however much was left.
        rig.advance(nearly).expect("no crash");
        let now = rig.now;
        drop(rig);
        let options = RigOptions { now, ..RigOptions::default() };
        let mut rig = Rig::start(&disk.after_power_loss(1), options).expect("it recovers");
        rig.advance(nearly).expect("no crash");
        assert_eq!(members(&rig), 1, "a full {session_ms} ms again");
        rig.advance(300).expect("no crash");
        assert_eq!(members(&rig), 0);
    }
}

#[test]
fn p7_heartbeat_fails_once_expiry_is_proposed() {
    // Goal: after OK, a member has its full session timeout, during which no lease ends as `consumer_lost`. Method: the heartbeat
    // arrives while a slow journal is writing the session's expiry.
    let (_, mut rig, topic) = rig();
    rig.request(CONNECTION, vec![join(topic, 1, GROUPS, r#"{"session_ms":1500}"#)]).expect("no crash");
    rig.advance(1400).expect("no crash");
    rig.slow = true;
    rig.advance(300).expect("no crash");
    let beat = Request::Heartbeat { subscription: 1, leave: false };
    rig.node.handle_requests(rig.now, CONNECTION, vec![beat]);
    rig.advance(100).expect("no crash");
    assert_eq!(members(&rig), 1, "its end is not committed");
    assert!(rig.replies.get(&CONNECTION).is_none_or(Vec::is_empty), "neither is the answer known");
    rig.slow = false;
    rig.catch_up().expect("no crash");
    let replies = rig.replies.remove(&CONNECTION).expect("it is known now");
    assert_eq!(replies[0].result.as_ref().expect_err("it is gone").code, ErrorCode::UnknownMember);
    assert_eq!(members(&rig), 0);
}

#[test]
fn settle_does_not_renew_session() {
    // Only HEARTBEAT, SUB and PULL renew a session. Settles without heartbeats may come from a worker thread that is draining the
    // queue of an abandoned client.
    let (_, mut rig, topic) = rig();
    rig.request(CONNECTION, vec![join(topic, 1, GROUPS, r#"{"session_ms":1500}"#)]).expect("no crash");
    for number in 1..=4 {
        rig.request(CONNECTION, vec![crate::support::publish_one(topic, 9, number, number, b"")]).expect("no crash");
        rig.advance(400).expect("no crash");
        ack_all(&mut rig);
    }
    assert_eq!(members(&rig), 0);
}

#[test]
fn orphaned_member_expires() {
    // Goal: the session expires, but not early. Method: the journal is so slow that the join is answered before it is applied.
    for session_ms in SESSIONS_MS {
        let (_, mut rig, topic) = rig();
        rig.slow = true;
        let options = format!("{{\"session_ms\":{session_ms}}}");
        rig.request(CONNECTION, vec![join(topic, 1, GROUPS, &options)]).expect("no crash");
        rig.advance(6000).expect("no crash");
        let replies = rig.replies.remove(&CONNECTION).expect("it is answered by now");
        assert_eq!(replies[0].result.as_ref().expect_err("nobody knows").code, ErrorCode::QuorumLost);
        assert!(rig.node.shard().state().groups.is_empty());
        rig.slow = false;
        rig.catch_up().expect("no crash");
        assert_eq!(members(&rig), 1);
        rig.advance(session_ms - 200).expect("no crash");
        assert_eq!(members(&rig), 1, "{session_ms} ms are not over");
        rig.advance(400).expect("no crash");
        assert_eq!(members(&rig), 0);
    }
}

#[test]
fn windows_follow_group_unless_overridden() {
    // Goal: rule 8, for messages and for bytes. Method: use two-byte messages and odd byte windows. A message that does not fully
    // fit is not delivered while others are held.
    let (_, mut rig, topic) = rig();
    rig.request(CONNECTION, vec![join(topic, 1, GROUPS, r#"{"credit_count":4,"credit_bytes":11}"#)]).expect("no crash");
    rig.request(CONNECTION, vec![join(topic, 2, (3, 5), "")]).expect("no crash");
    rig.request(CONNECTION, vec![crate::support::publish_values(topic, 9, 1, 10..100)]).expect("no crash");
    assert_eq!(held(&rig), [(4, 8), (2, 4)], "four messages, and five bytes");
    // Settling one message makes room for one more.
    let first = rig.deliveries.iter().position(|(_, subscription, _)| *subscription == 1).expect("it has some");
    let (_, _, delivery) = rig.deliveries.remove(first);
    rig.request(CONNECTION, vec![settle(1, &delivery, SettleKind::Ack)]).expect("no crash");
    assert_eq!(held(&rig), [(4, 8), (2, 4)]);
    for (change, expected) in [
        (r#"{"credit_bytes":7}"#, (3, 6)),
        (r#"{"credit_bytes":1}"#, (1, 2)),
        (r#"{"credit_bytes":100,"credit_count":2}"#, (2, 4)),
        (r#"{"credit_count":6}"#, (6, 12)),
    ] {
        set_group(&mut rig, change);
        ack_all(&mut rig);
        assert_eq!(held(&rig), [expected, (2, 4)], "after {change}");
    }
}

#[test]
fn credit_changes_are_reported() {
    let (_, mut rig, topic) = rig();
    rig.request(CONNECTION, vec![join(topic, 1, (0, 0), r#"{"credit_count":4,"credit_bytes":101}"#)])
        .expect("no crash");
    rig.request(CONNECTION, vec![crate::support::publish_values(topic, 9, 1, 10..100)]).expect("no crash");
    assert_eq!(held(&rig), [(0, 0)]);
    let reported = |granted: &CreditGranted| {
        (granted.window_messages, granted.window_bytes, granted.held_messages, granted.held_bytes, granted.credit_epoch)
    };
    // The response reports what the member held at the time of the request, and more deliveries follow at once.
    assert_eq!(reported(&credit(&mut rig, false, 2, u32::MAX)), (2, 101, 0, 0, 1));
    assert_eq!(held(&rig), [(2, 4)]);
    assert_eq!(reported(&credit(&mut rig, true, 1, 0)), (3, 101, 2, 4, 2));
    assert_eq!(held(&rig), [(3, 6)]);
    // A window that was added to becomes the member's own. One inherited from the group follows the group's setting.
    set_group(&mut rig, r#"{"credit_count":9,"credit_bytes":8}"#);
    assert_eq!(held(&rig), [(3, 6)]);
    assert_eq!(reported(&credit(&mut rig, false, u16::MAX, 7)), (9, 7, 3, 6, 3));
    set_group(&mut rig, r#"{"credit_count":8,"credit_bytes":100}"#);
    assert_eq!(
        reported(&credit(&mut rig, true, 0, 0)),
        (8, 7, 3, 6, 4),
        "its messages followed, its bytes are its own"
    );
    assert_eq!(reported(&credit(&mut rig, false, 4, u32::MAX)), (4, 100, 3, 6, 5));
    set_group(&mut rig, r#"{"credit_count":20,"credit_bytes":9}"#);
    assert_eq!(
        reported(&credit(&mut rig, true, 0, 0)),
        (4, 9, 4, 8, 6),
        "its bytes followed, its messages are its own"
    );
    // Adding the group's window adds its current size once.
    assert_eq!(reported(&credit(&mut rig, true, u16::MAX, u32::MAX)), (24, 18, 4, 8, 7));
    set_group(&mut rig, r#"{"credit_count":30,"credit_bytes":1000}"#);
    assert_eq!(reported(&credit(&mut rig, true, 0, 0)), (24, 18, 9, 18, 8), "and takes over neither");
    // The sentinel values for the group's window are never reported as a window.
    let most = (u16::MAX - 1, u32::MAX - 1);
    let granted = credit(&mut rig, false, most.0, most.1);
    assert_eq!((granted.window_messages, granted.window_bytes), most);
    let granted = credit(&mut rig, true, most.0, most.1);
    assert_eq!((granted.window_messages, granted.window_bytes), most);
}
