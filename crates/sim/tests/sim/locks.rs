//! Exclusive queues across failovers and crashes.

use mortarmq_node::{
    AdminOperation, CatalogChange, ErrorCode, MemberAction, MemberRequest, NewQueue, QueueOperation, Request,
};
use mortarmq_sim::script::Script;
use mortarmq_types::{ConnectionId, MemberId, Mutant, mutants};

use crate::support::{followers, idle, transfer};

/// A cluster with an exclusive queue, the follower that holds it, and its connection.
fn locked() -> (Script, usize, ConnectionId) {
    let (mut sim, _, leader) = idle(Script::settings(1), 1);
    let [origin, _] = followers(leader);
    let connection = sim.connect(origin);

    let settings = [("session_ms".to_owned(), 3000.into())].into_iter().collect();
    let action = MemberAction::Lock(NewQueue { settings, ..NewQueue::default() });
    let request =
        MemberRequest { topic: "mine".to_owned(), subscription: 1, member: MemberId::new(7), secret: 1, action };
    sim.send(connection, Request::Member(Box::new(request)));
    sim.replies(connection, 1).remove(0).result.expect("the name is free");

    (sim, origin, connection)
}

/// The final error of a declare from another connection.
fn declare_elsewhere(sim: &mut Script) -> ErrorCode {
    for _ in 0..100 {
        let leader = sim.wait_for_leader();
        let operation = QueueOperation::Status("mine".to_owned());
        let id = sim.admin(leader, AdminOperation::Catalog(CatalogChange::Queue { secret: 2, operation }));

        match sim.response(id, 1000).result.unwrap_err().code {
            ErrorCode::Backpressure => sim.run_for(50),
            code => return code,
        }
    }
    panic!("the declare still waits after the session's timeout");
}

fn declare_after_failovers(count: usize) -> Vec<ErrorCode> {
    let (mut sim, origin, connection) = locked();

    let mut codes = Vec::new();
    for _ in 0..count {
        let mut leader = sim.wait_for_leader();
        if leader == origin {
            leader = transfer(&mut sim, leader);
        }
        sim.kill(leader);
        codes.push(declare_elsewhere(&mut sim));

        sim.start(leader);
        sim.send(connection, Request::Heartbeat { subscription: 1, leave: false });
        sim.run_for(500);
    }
    codes
}

#[test]
fn p12_exclusive_queue_survives_failovers() {
    assert_eq!(declare_after_failovers(20), [ErrorCode::QueueLocked; 20]);

    if mutants::choose(Some(Mutant::LockLostOnFailover)) {
        assert_eq!(declare_after_failovers(1), [ErrorCode::UnknownTopic]);
    }
}

#[test]
fn client_of_crashed_node_is_not_locked_out() {
    let (mut sim, origin, _) = locked();
    assert_eq!(declare_elsewhere(&mut sim), ErrorCode::QueueLocked);

    sim.kill(origin);
    assert_eq!(declare_elsewhere(&mut sim), ErrorCode::UnknownTopic);
}
