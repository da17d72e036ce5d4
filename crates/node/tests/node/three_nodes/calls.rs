//! Calls: routing through any node, retries across a change of leader, and waiting receives.

use mortarmq_node::{
    Call, CallReply, CallResponse, ErrorCode, GroupName, Outcome, Query, QueryResponse, Receive, Received, Settlement,
};
use mortarmq_shard::{LeaseStyle, SettleKind};
use mortarmq_types::{Cause, MemberId, TopicIncarnation};

use super::rig::net::Shape;
use super::rig::setup::OPTIONS;
use super::rig::world::World;
use crate::support::run_of;

/// A cluster with one topic, its leader, and a follower.
struct Cluster {
    world: World,
    topic: TopicIncarnation,
    leader: usize,
    follower: usize,
    last_holder: u64,
}

impl Cluster {
    fn new() -> Self {
        let mut world = World::new(70, OPTIONS);
        let topic = world.declare("orders", 1);
        assert!(world.run_until(2000, |world| (0..3).all(|node| world.node(node).unwrap().supports_calls())));
        let leader = world.wait_for_leader();
        let mut cluster = Self { world, topic, leader, follower: (leader + 1) % 3, last_holder: 0 };
        // The first receive creates the group.
        assert_eq!(cluster.receive_now(leader).messages.len(), 0);
        cluster
    }

    fn reply(&mut self, id: u64) -> CallReply {
        assert!(self.world.run_until(30_000, |world| world.replies.contains_key(&id)), "call {id} has no reply");
        self.world.replies.remove(&id).unwrap()
    }

    fn publish(&mut self, node: usize, producer: u64) -> u64 {
        self.world.call(node, Call::Publish(run_of(self.topic, producer, 1, b"7", b"")))
    }

    fn store(&mut self) {
        let id = self.publish(self.leader, 0);
        assert!(self.reply(id).result.is_ok());
    }

    fn receive(&mut self, node: usize, wait_ms: u64, lease_ms: Option<u32>) -> u64 {
        self.last_holder += 1;
        let (group, holder) =
            (GroupName { topic: self.topic, name: "default".to_owned() }, MemberId::new(self.last_holder));
        let receive = Receive {
            group,
            holder,
            max_messages: 1,
            max_bytes: 0,
            wait_ms,
            lease_ms,
            partition: None,
            keeps_order: false,
            style: LeaseStyle::Plain,
            worker: Some(Box::default()),
        };
        self.world.call(node, Call::Receive(receive))
    }

    fn received(&mut self, id: u64) -> Received {
        match self.reply(id).result {
            Ok(CallResponse::Received(received)) => received,
            other => panic!("{other:?}"),
        }
    }

    fn receive_now(&mut self, node: usize) -> Received {
        let id = self.receive(node, 0, None);
        self.received(id)
    }

    fn ack(&mut self, node: usize, Received { group, messages, .. }: &Received) -> u64 {
        let items = vec![(group.receipt(&messages[0]), SettleKind::Ack)];
        self.world.call(node, Call::Settle { group: group.clone(), items })
    }

    fn settled(&mut self, id: u64) -> Vec<Settlement> {
        match self.reply(id).result {
            Ok(CallResponse::Settled(results)) => results,
            other => panic!("{other:?}"),
        }
    }

    fn commit_index(&self) -> u64 {
        self.world.node(self.leader).unwrap().position().commit_index.get()
    }

    /// Lets the leader commit the follower's next call, and kills it before the follower hears the reply.
    fn lose_reply(&mut self, call: impl FnOnce(&mut Self) -> u64) -> u64 {
        let (leader, before) = (self.leader, self.commit_index());
        self.world.drops_calls_from = Some(leader);
        let id = call(self);
        assert!(self.world.run_until(150, |world| world.node(leader).unwrap().position().commit_index.get() > before));
        self.world.kill(leader);
        id
    }
}

#[test]
fn worker_counts_until_lease_ends() {
    let mut cluster = Cluster::new();
    cluster.store();
    let id = cluster.receive(cluster.follower, 0, Some(40_000));
    assert_eq!(cluster.received(id).messages.len(), 1);

    for (pause_ms, workers, state) in [(35_000, 1, "active"), (10_000, 0, "empty")] {
        cluster.world.run_until(pause_ms, |_| false);
        let id = cluster.world.call(cluster.follower, Call::Query(Query::Groups { topic: "orders".to_owned() }));
        let Ok(CallResponse::Query(response)) = cluster.reply(id).result else { panic!("the query failed") };
        let QueryResponse::Groups(view) = *response else { panic!("another response") };
        assert_eq!((view.groups[0].workers.len(), &*view.groups[0].stats.state), (workers, state));
    }
}

#[test]
fn p6_repeated_ack_is_reported_as_duplicate() {
    let mut cluster = Cluster::new();
    cluster.store();
    let received = cluster.receive_now(cluster.follower);
    for expected in [Settlement::Done, Settlement::Duplicate] {
        let id = cluster.ack((cluster.leader + 2) % 3, &received);
        assert_eq!(cluster.settled(id), [expected]);
    }
    let group = GroupName { name: "other".to_owned(), ..received.group.clone() };
    let id = cluster.ack(cluster.leader, &Received { group, ..received });
    assert_eq!(cluster.settled(id), [Settlement::Gone]);
}

#[test]
fn p6_an_ack_whose_reply_was_lost_with_its_leader_is_reported_as_done() {
    let mut cluster = Cluster::new();
    cluster.store();
    let received = cluster.receive_now(cluster.follower);
    let id = cluster.lose_reply(|cluster| cluster.ack(cluster.follower, &received));
    assert_eq!(cluster.settled(id), [Settlement::Retried]);
}

#[test]
fn p5_a_retried_receive_gets_the_lease_of_its_first_attempt() {
    let mut cluster = Cluster::new();
    (0..2).for_each(|_| cluster.store());
    let id = cluster.lose_reply(|cluster| cluster.receive(cluster.follower, 0, None));
    let first = cluster.received(id).messages.remove(0);
    let second = cluster.receive_now(cluster.follower).messages.remove(0);
    assert_eq!(
        [first, second].map(|message| (message.seq.get(), message.cause)),
        [(1, Cause::First), (2, Cause::First)]
    );
}

#[test]
fn p2_p3_only_a_publish_with_an_identity_is_retried_after_its_reply_was_lost() {
    for producer in [0, 9] {
        let mut cluster = Cluster::new();
        let id = cluster.lose_reply(|cluster| cluster.publish(cluster.follower, producer));
        match cluster.reply(id).result {
            Ok(CallResponse::Published(published)) => assert!(producer != 0 && published[0].deduplicated),
            other => assert_eq!((producer, other.unwrap_err().outcome), (0, Outcome::Unknown)),
        }
        let counts = [(); 2].map(|()| cluster.receive_now(cluster.follower).messages.len());
        assert_eq!(counts, [1, 0], "producer {producer}");
    }
}

#[test]
fn p2_a_call_that_finds_no_leader_is_refused_and_never_stored() {
    let mut cluster = Cluster::new();
    cluster.world.net.cut(Shape::Alone(cluster.follower));
    cluster.world.run_for(2000);
    let id = cluster.publish(cluster.follower, 0);
    assert_eq!(cluster.reply(id).result.unwrap_err().outcome, Outcome::Refused);
    cluster.world.net.heal();
    cluster.world.run_for(1000);
    assert_eq!(cluster.receive_now(cluster.follower).messages.len(), 0);
}

#[test]
fn p12_a_transfer_of_leadership_fails_no_publish() {
    let mut cluster = Cluster::new();
    let (leader, now) = (cluster.leader, cluster.world.now(cluster.leader));
    cluster.world.node_mut(leader).unwrap().handle_begin_shutdown(now);
    // The first round is in flight when the transfer begins, and the second waits for the next leader.
    for _ in 0..2 {
        let ids: Vec<u64> = (0..3).map(|node| cluster.publish(node, 0)).collect();
        for id in ids {
            assert!(cluster.reply(id).result.is_ok());
        }
    }
    assert_ne!(cluster.world.leader(), Some(leader));
}

#[test]
fn one_message_costs_one_take_however_many_receives_wait() {
    let mut cluster = Cluster::new();
    let waiting: Vec<u64> = (0..100).map(|_| cluster.receive(cluster.follower, 1000, None)).collect();
    cluster.world.run_for(100);
    let before = cluster.commit_index();
    cluster.store();
    let counts: Vec<usize> = waiting.into_iter().map(|id| cluster.received(id).messages.len()).collect();
    assert_eq!((counts[0], counts.iter().sum::<usize>()), (1, 1), "the longest waiting receive gets it");
    assert_eq!(cluster.commit_index() - before, 2);
}

#[test]
fn an_abandoned_receive_holds_no_message_whether_it_waited_or_was_already_served() {
    for is_stored_first in [false, true] {
        let mut cluster = Cluster::new();
        is_stored_first.then(|| cluster.store());
        let (follower, id) = (cluster.follower, cluster.receive(cluster.follower, 10_000, None));
        let now = cluster.world.now(follower);
        // The call is on its way to the leader, which proposes its take before it learns of this.
        cluster.world.node_mut(follower).unwrap().handle_call_abandoned(now, id);
        cluster.world.run_for(200);
        (!is_stored_first).then(|| cluster.store());
        let message = cluster.receive_now(cluster.leader).messages.remove(0);
        let cause = if is_stored_first { Cause::Released } else { Cause::First };
        assert_eq!((message.attempt.get(), message.cause), (1, cause));
        assert!(!cluster.world.replies.contains_key(&id));
    }
}

#[test]
fn the_receives_of_a_dead_follower_stop_waiting() {
    let mut cluster = Cluster::new();
    cluster.receive(cluster.follower, 10_000, None);
    cluster.world.run_for(100);
    cluster.world.kill(cluster.follower);
    cluster.world.run_for(1500);
    cluster.store();
    assert_eq!(cluster.receive_now(cluster.leader).messages.len(), 1);
}

#[test]
fn a_lease_of_zero_is_sent_and_is_over_at_once() {
    let mut cluster = Cluster::new();
    cluster.store();
    let id = cluster.receive(cluster.follower, 0, Some(0));
    assert_eq!(cluster.received(id).messages.len(), 1);
    assert_eq!(cluster.receive_now(cluster.follower).messages[0].cause, Cause::LeaseExpired);
}

#[test]
fn no_call_is_sent_to_a_leader_that_may_be_too_old_for_it() {
    let mut world = World::with_apply_version(71, OPTIONS, 1);
    let topic = world.declare("orders", 1);
    let follower = (world.wait_for_leader() + 1) % 3;
    let id = world.call(follower, Call::Publish(run_of(topic, 0, 0, b"7", b"")));
    assert!(world.run_until(6000, |world| world.replies.contains_key(&id)));
    let failure = world.replies.remove(&id).unwrap().result.unwrap_err();
    assert_eq!((failure.code, failure.outcome, world.call_frames), (ErrorCode::UpgradeRequired, Outcome::Refused, 0));
}
