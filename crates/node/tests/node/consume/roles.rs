//! Members with roles, and the temporary queues that end with them.

use std::assert_matches;
use std::path::Path;

use mortarmq_admin_api::WorkerName;
use mortarmq_node::{
    AdminOperation, Call, CatalogChange, ErrorCode, GroupName, MemberAction, MemberRequest, NewQueue, Query,
    QueryResponse, QueueOperation, Receive, Request, Response,
};
use mortarmq_shard::{DeleteIf, Departure, LeaseStyle, MemberTerms, Role, SettleKind};
use mortarmq_storage::{Disk, MemoryDisk};
use mortarmq_types::{Cause, MemberId, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, settle, subscribe};

const SECRET: u64 = 77;

fn start() -> Rig {
    let options = RigOptions { checkpoint_after_bytes: u64::MAX, ..RigOptions::default() };
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    rig
}

fn queue(settings: &str) -> (Rig, TopicIncarnation) {
    let mut rig = start();
    let topic = rig.declare_with("orders", 1, &format!(r#"{{"preset":"amqp"{settings}}}"#)).expect("no crash");
    (rig, topic)
}

fn send(rig: &mut Rig, request: Request) -> Result<Response, ErrorCode> {
    rig.request(CONNECTION, vec![request]).expect("no crash").remove(0).result.map_err(|failure| failure.code)
}

fn member(subscription: u16, action: MemberAction) -> Request {
    let member = MemberId::new(subscription.into());
    Request::Member(Box::new(MemberRequest {
        topic: "orders".to_owned(),
        subscription,
        member,
        secret: SECRET,
        action,
    }))
}

fn join(subscription: u16, role: Role, credit_messages: u16) -> Request {
    let client = WorkerName { protocol: "amqp".to_owned(), ..WorkerName::default() };
    let terms = MemberTerms { role, lease_ms: 0, is_exempt: true };
    member(subscription, MemberAction::Join { terms, credit_messages, client, priority: 0 })
}

fn lock(rig: &mut Rig) -> TopicIncarnation {
    let settings = [("preset".to_owned(), "amqp".into())].into_iter().collect();
    match send(rig, member(100, MemberAction::Lock(NewQueue { settings, ..NewQueue::default() }))) {
        Ok(Response::Joined { topic, .. }) => topic,
        other => panic!("{other:?}"),
    }
}

fn operate(rig: &mut Rig, secret: u64, operation: QueueOperation) -> Result<u64, ErrorCode> {
    match rig.admin(AdminOperation::Catalog(CatalogChange::Queue { secret, operation })).expect("no crash").result {
        Ok(QueryResponse::QueueStatus(status)) => Ok(status.ready),
        Ok(QueryResponse::Repositioned(moved)) => Ok(moved.dropped),
        other => Err(other.unwrap_err().code),
    }
}

fn status(rig: &mut Rig, secret: u64) -> Result<u64, ErrorCode> {
    operate(rig, secret, QueueOperation::Status("orders".to_owned()))
}

fn receive(rig: &mut Rig, topic: TopicIncarnation, wait_ms: u64) {
    let group = GroupName { topic, name: "default".to_owned() };
    let receive = Receive {
        group,
        holder: MemberId::new(999),
        max_messages: 1,
        max_bytes: 0,
        wait_ms,
        lease_ms: None,
        partition: None,
        style: LeaseStyle::Plain,
        keeps_order: false,
        worker: None,
        among: Vec::new(),
        is_one_group: false,
    };
    rig.node.handle_call(rig.now, 1, Call::Receive(receive));
    rig.pump().expect("no crash");
}

fn recipients(rig: &mut Rig) -> Vec<u16> {
    rig.deliveries.drain(..).map(|(_, subscription, _)| subscription).collect()
}

fn exists(rig: &Rig) -> bool {
    rig.node.shard().state().topic_by_name("orders").is_some()
}

fn directories(rig: &Rig) -> usize {
    rig.disk.list(Path::new("data/topics")).expect("it exists").len()
}

#[test]
fn consumers_take_turns_in_join_order() {
    let (mut rig, topic) = queue("");
    for (subscription, credit) in [(3, 1000), (1, 2), (2, 1000)] {
        send(&mut rig, join(subscription, Role::Consumer, credit)).unwrap();
    }

    for numbers in [1..2, 2..6, 6..11] {
        send(&mut rig, publish(topic, 9, numbers, b"")).unwrap();
    }
    assert_eq!(recipients(&mut rig), [3, 1, 2, 3, 1, 2, 3, 2, 3, 2]);

    send(&mut rig, publish(topic, 9, 11..312, b"")).unwrap();
    assert_eq!(recipients(&mut rig), [vec![3; 150], vec![2; 150], vec![3]].concat());
}

#[test]
fn single_active_passes_to_next_oldest() {
    let (mut rig, topic) = queue(r#","single_active":true"#);
    for subscription in [3, 2, 1] {
        send(&mut rig, join(subscription, Role::Consumer, 1)).unwrap();
    }
    send(&mut rig, publish(topic, 9, 1..4, b"")).unwrap();
    let held = rig.deliveries[0].2.clone();
    assert_eq!(recipients(&mut rig), [3]);

    send(&mut rig, member(3, MemberAction::Cancel)).unwrap();
    send(&mut rig, settle(3, &held, SettleKind::Ack)).unwrap();
    assert_eq!(recipients(&mut rig), [2]);

    send(&mut rig, member(2, MemberAction::Leave(Departure::Nack))).unwrap();
    assert_eq!(recipients(&mut rig), [1]);
    assert_eq!(status(&mut rig, SECRET), Ok(1), "the canceled consumer's ack counts");
}

#[test]
fn p7_departures_keep_position_and_name_cause() {
    let (mut rig, topic) = queue("");
    send(&mut rig, publish(topic, 9, 1..5, b"")).unwrap();
    send(&mut rig, join(1, Role::Consumer, 2)).unwrap();

    let departures = [(Departure::Lost, Cause::ConsumerLost), (Departure::Nack, Cause::Nacked)];
    for (id, (departure, cause)) in (1..).zip(departures.repeat(3)) {
        rig.take_deliveries();
        send(&mut rig, member(id, MemberAction::Leave(departure))).unwrap();
        send(&mut rig, join(id + 1, Role::Consumer, 2)).unwrap();

        let found: Vec<_> = rig.take_deliveries().iter().map(|it| (number_of(it), it.cause)).collect();
        assert_eq!(found, [(1, cause), (2, cause)], "after {id} departures");
    }
}

#[test]
fn repeated_join_resends_leases() {
    let (mut rig, topic) = queue("");
    send(&mut rig, publish(topic, 9, 1..3, b"")).unwrap();
    send(&mut rig, join(1, Role::Sole, 1)).unwrap();
    rig.node.handle_disconnected(rig.now, CONNECTION);
    rig.connect(CONNECTION);
    assert_eq!(send(&mut rig, join(2, Role::Consumer, 1)).unwrap_err(), ErrorCode::Backpressure);

    send(&mut rig, join(1, Role::Sole, 1)).unwrap();
    assert_matches!(&rig.take_deliveries()[..], [first, again] if first.delivery_id == again.delivery_id);
    assert_eq!(send(&mut rig, join(2, Role::Consumer, 1)).unwrap_err(), ErrorCode::ConsumerConflict);
}

#[test]
fn lock_refuses_every_protocol() {
    let mut rig = start();
    let topic = lock(&mut rig);
    send(&mut rig, publish(topic, 9, 1..3, b"")).unwrap();

    assert_eq!((status(&mut rig, SECRET), status(&mut rig, 1)), (Ok(2), Err(ErrorCode::QueueLocked)));
    for group in ["default", "other"] {
        assert_eq!(send(&mut rig, subscribe(topic, group, 1, 1, 1)).unwrap_err(), ErrorCode::QueueLocked);
    }
    receive(&mut rig, topic, 0);
    assert_eq!(rig.calls[&1].result.as_ref().unwrap_err().code, ErrorCode::QueueLocked);
}

#[test]
fn status_has_all_settings() {
    let (mut rig, _) = queue(r#","single_active":true,"max_ready":5"#);
    let operation = QueueOperation::Status("orders".to_owned());
    let reply = rig.admin(AdminOperation::Catalog(CatalogChange::Queue { secret: 1, operation })).unwrap();
    let Ok(QueryResponse::QueueStatus(status)) = reply.result else { panic!("{reply:?}") };

    for (key, value) in [("preset", "\"amqp\""), ("max_priority", "0"), ("single_active", "true"), ("max_ready", "5")] {
        assert_eq!(status.settings[key].to_string(), value, "{key}");
    }
}

#[test]
fn views_show_only_consumers() {
    let mut rig = start();
    lock(&mut rig);
    send(&mut rig, join(1, Role::Passive, 0)).unwrap();
    send(&mut rig, join(2, Role::Consumer, 1)).unwrap();

    let reply = rig.query(Query::Groups { topic: "orders".to_owned() }).unwrap();
    let Ok(QueryResponse::Groups(view)) = reply.result else { panic!("{reply:?}") };
    let group = &view.groups[0];
    assert_eq!((group.stats.consumers, group.members.len()), (1, 1));
    assert_matches!(&group.workers[..], [worker] if worker.name.protocol == "amqp" && worker.count == 1);
}

#[test]
fn purge_spares_leases_and_delete_notifies() {
    let (mut rig, topic) = queue("");
    send(&mut rig, join(1, Role::Consumer, 1)).unwrap();
    send(&mut rig, publish(topic, 9, 1..4, b"")).unwrap();
    let delete = |unused, empty| QueueOperation::Delete(topic, DeleteIf { unused, empty });
    assert_eq!(operate(&mut rig, 1, delete(false, true)), Err(ErrorCode::QueueInUse));

    assert_eq!(operate(&mut rig, 1, QueueOperation::Purge(topic)), Ok(2));
    assert_eq!(operate(&mut rig, 1, delete(true, true)), Err(ErrorCode::QueueInUse));

    let held = rig.take_deliveries().remove(0);
    send(&mut rig, member(1, MemberAction::Cancel)).unwrap();
    send(&mut rig, settle(1, &held, SettleKind::Release)).unwrap();
    assert_eq!(operate(&mut rig, 1, delete(true, false)), Ok(1));
    assert_matches!(&rig.pulls[..], [(_, 1, Err(failure))] if failure.code == ErrorCode::UnknownTopic);
}

#[test]
fn auto_delete_follows_wire_consumers() {
    let (mut rig, topic) = queue(r#","auto_delete":true"#);
    send(&mut rig, subscribe(topic, "other", 2, 2, 1)).unwrap();
    send(&mut rig, join(1, Role::Consumer, 1)).unwrap();
    send(&mut rig, member(1, MemberAction::Cancel)).unwrap();
    assert!(exists(&rig));

    send(&mut rig, Request::Heartbeat { subscription: 2, leave: true }).unwrap();
    assert!(!exists(&rig));
}

#[test]
fn declares_postpone_expiry_with_few_commands() {
    let (mut rig, _) = queue(r#","delete_idle_ms":4000"#);
    let before = rig.node.shard().state().commit_index.get();
    for _ in 0..100 {
        rig.advance(50).unwrap();
        assert_eq!(status(&mut rig, 1), Ok(0));
    }
    assert!(rig.node.shard().state().commit_index.get() - before <= 10);

    rig.advance(3999).unwrap();
    assert!(exists(&rig));
    rig.advance(700).unwrap();
    assert!(!exists(&rig));
}

#[test]
fn long_poll_postpones_expiry() {
    let (mut rig, topic) = queue(r#","delete_idle_ms":1000"#);
    receive(&mut rig, topic, 3500);

    rig.advance(4499).unwrap();
    assert!(exists(&rig));
    rig.advance(1000).unwrap();
    assert!(!exists(&rig));
}

#[test]
#[ignore = "slow"]
fn temporary_queues_leave_nothing_behind() {
    let mut rig = start();
    for _ in 0..1000 {
        use_temporary_queue(&mut rig);
    }
    rig.advance(50).unwrap();
    assert_eq!((directories(&rig), rig.checkpoints), (0, 1));

    let size = format!("{:?}", rig.node).len();
    for _ in 0..300 {
        use_temporary_queue(&mut rig);
    }
    assert_eq!(directories(&rig), 300);
    rig.advance(11_000).unwrap();
    assert_eq!(directories(&rig), 0);

    let grown = format!("{:?}", rig.node).len().saturating_sub(size);
    assert!(grown < 1500, "the node keeps something of each queue: its debug output grew by {grown} bytes");
}

#[test]
fn restart_removes_files_of_deleted_queue() {
    let mut rig = start();
    use_temporary_queue(&mut rig);

    let mut rig =
        Rig::start(&rig.disk, RigOptions { now: rig.now, checkpoint_after_bytes: u64::MAX, ..RigOptions::default() })
            .unwrap();
    rig.advance(61_000).unwrap();
    assert_eq!(directories(&rig), 0);
}

fn use_temporary_queue(rig: &mut Rig) {
    let topic = lock(rig);
    rig.request(CONNECTION, vec![join(1, Role::Consumer, 1), publish(topic, 9, 1..2, b"")]).unwrap();
    assert_eq!(recipients(rig), [1]);
    send(rig, member(100, MemberAction::Leave(Departure::Release))).unwrap();
}
