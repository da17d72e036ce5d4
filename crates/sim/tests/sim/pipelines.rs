//! Subscriptions that outlive their streams (docs/internals/pipelines.md).

use mortarmq_node::{ErrorCode, Request};
use mortarmq_sim::plan::Shape;
use mortarmq_sim::script::Script;

use crate::support::{followers, idle, message, subscribe, transfer};

#[test]
fn p12_subscription_survives_20_failovers() {
    let (mut sim, topic, leader) = idle(Script::settings(1), 3);
    let [origin, _] = followers(leader);
    let connection = sim.connect(origin);
    sim.send(connection, subscribe(topic, 7, 100));
    sim.replies(connection, 1);

    for round in 1..=20 {
        let mut leader = sim.wait_for_leader();
        if leader == origin {
            leader = transfer(&mut sim, leader);
        }
        sim.send(connection, Request::Publish(message(topic, 1, round)));
        sim.run_for(round % 5);

        sim.kill(leader);
        sim.wait_for_leader();
        sim.start(leader);
        sim.send(connection, Request::Publish(message(topic, 1, round)));
        sim.replies(connection, 2).remove(1).result.expect("the retry is confirmed");
        sim.run_for(200);
    }

    let first_deliveries = sim.inbox(connection).deliveries.iter().filter(|delivery| delivery.previous.get() == 0);
    assert_eq!(first_deliveries.count(), 20);
}

#[test]
fn automatic_resume_renews_no_session() {
    let (mut sim, topic, leader) = idle(Script::settings(2), 1);
    let [origin, _] = followers(leader);
    let connection = sim.connect(origin);
    sim.send(connection, subscribe(topic, 7, 100));
    sim.replies(connection, 1);

    // The session lasts 3 s.
    sim.cut(Shape::Alone, origin);
    sim.run_for(1500);
    sim.heal();
    sim.run_for(1700);
    assert_eq!((sim.leader(), sim.reached("resumed automatically")), (Some(leader), 1));

    sim.send(connection, Request::Heartbeat { subscription: 1, leave: false });
    assert_eq!(sim.replies(connection, 1).remove(0).result.unwrap_err().code, ErrorCode::UnknownMember);
}
