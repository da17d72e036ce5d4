//! Routes and commits that enter at a follower.

use mortarmq_node::{
    AdminOperation, Call, CatalogChange, Delivery, GroupName, GroupSettles, Request, Response, SingleSettle, fold,
};
use mortarmq_shard::exchange::{Binding, Destination, ExchangeDefinition};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{ExchangeCommand, NewRoute, PublishRun, PublishRunBuilder, RecordSizes, SettleKind};
use mortarmq_sim::script::Script;

use crate::support::{followers, idle, subscribe, transfer};

#[test]
fn p3_interrupted_commit_takes_effect_once() {
    let (mut sim, topic, leader) = idle(Script::settings(1), 1);
    let [origin, other] = followers(leader);
    let name = sim.node(leader).shard().state().topics[&topic].name.clone();
    let binding = Binding::new(Destination::Topic(name), "key");
    for call in [creation(), change(ExchangeCommand::Bind { source: "events".into(), binding, owner: None })] {
        let id = sim.call(other, call);
        sim.reply(id, 1000).result.unwrap();
    }

    let connection = sim.connect(origin);
    sim.send(connection, subscribe(topic, 7, 100));
    sim.send(connection, Request::Publish(route(1)));
    sim.replies(connection, 2);

    let mut were_repeats = Vec::new();
    for round in 0..10 {
        let mut leader = sim.wait_for_leader();
        if leader == origin {
            leader = transfer(&mut sim, leader);
        }
        sim.run_for(100);

        // Each commit acks the message of the one before it.
        let request = commit(sim.inbox(connection).deliveries.last().unwrap(), round + 2);
        sim.send(connection, request.clone());
        sim.run_for(round % 5);
        sim.kill(leader);
        sim.wait_for_leader();
        sim.start(leader);

        sim.send(connection, request);
        let result = sim.replies(connection, 2).remove(1).result;
        let Ok(Response::Committed(routed)) = result else { panic!("round {round}: {result:?}") };
        were_repeats.push(routed[0].deduplicated);
        sim.run_for(100);
    }

    let state = sim.node(origin).shard().state();
    let counters = state.counters(&state.groups[&state.topics[&topic].groups["workers"]]);
    assert_eq!((counters.produced, counters.delivered), (11, 10));
    assert!(were_repeats.contains(&true) && were_repeats.contains(&false), "{were_repeats:?}");
}

pub(super) fn creation() -> Call {
    change(ExchangeCommand::Create(ExchangeDefinition { name: "events".into(), ..ExchangeDefinition::default() }))
}

pub(super) fn change(command: ExchangeCommand) -> Call {
    Call::Admin(AdminOperation::Catalog(CatalogChange::Exchange(command.into())))
}

pub(super) fn route(number: u64) -> PublishRun {
    let record =
        NewRecord { producer_id: 1.into(), producer_seq: number.into(), key: b"", has_headers: false, body: &[0; 6] };

    let mut run = PublishRunBuilder::default();
    run.add_route(&NewRoute {
        unresolved: Some(0),
        ..NewRoute::new("events", &[b"key"], record, RecordSizes::of_value(0))
    })
    .unwrap();
    run.take().unwrap()
}

fn commit(delivery: &Delivery, number: u64) -> Request {
    let Delivery { topic, partition, seq, delivery_id, .. } = *delivery;
    let items = fold([SingleSettle { partition, seq, delivery_id, kind: SettleKind::Ack }]);
    let settles = vec![GroupSettles { group: GroupName { topic, name: "workers".into() }, items }];
    Request::Commit { settles, run: Some(route(number)) }
}
