//! Calls: routing through any node, retries across a change of leader, and waiting receives.

use mortarmq_node::{
    Call, CallReply, CallResponse, Candidate, GroupName, Node, Outcome, Output, Query, QueryResponse, Receive,
    Received, Settlement,
};
use mortarmq_shard::{LeaseStyle, SettleKind};
use mortarmq_sim::plan::Shape;
use mortarmq_sim::script::Script;
use mortarmq_types::{Cause, MemberId, Mutant, TopicIncarnation, mutants};

use crate::support::{commit_index, idle, message};

/// A cluster with one topic, its leader, and a follower.
struct Cluster {
    sim: Script,
    topic: TopicIncarnation,
    leader: usize,
    follower: usize,
    last_holder: u64,
    /// The topics that each receive chooses among, if any.
    among: Vec<Candidate>,
}

impl Cluster {
    fn new() -> Self {
        let (sim, topic, leader) = idle(Script::settings(70), 1);
        let mut cluster = Self { sim, topic, leader, follower: (leader + 1) % 3, last_holder: 0, among: Vec::new() };
        // The first receive creates the group.
        assert_eq!(cluster.receive_now(leader).messages.len(), 0);
        cluster
    }

    fn reply(&mut self, id: u64) -> CallReply {
        self.sim.reply(id, 30_000)
    }

    fn publish(&mut self, node: usize, producer: u64) -> u64 {
        self.sim.call(node, Call::Publish(message(self.topic, producer, 1)))
    }

    fn store(&mut self) {
        let id = self.publish(self.leader, 0);
        assert!(self.reply(id).result.is_ok());
    }

    fn receive(&mut self, node: usize, wait_ms: u64, lease_ms: Option<u32>) -> u64 {
        self.last_holder += 1;
        let receive = Receive {
            group: GroupName { topic: self.topic, name: "default".to_owned() },
            holder: MemberId::new(self.last_holder),
            max_messages: 1,
            max_bytes: 0,
            wait_ms,
            lease_ms,
            partition: None,
            keeps_order: false,
            style: LeaseStyle::Plain,
            worker: Some(Box::default()),
            among: self.among.clone(),
            is_one_group: false,
        };
        self.sim.call(node, Call::Receive(receive))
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
        self.sim.call(node, Call::Settle { group: group.clone(), items, renewer: None })
    }

    fn settled(&mut self, id: u64) -> Vec<Settlement> {
        match self.reply(id).result {
            Ok(CallResponse::Settled(results)) => results,
            other => panic!("{other:?}"),
        }
    }

    /// Lets the leader commit the follower's next call, and kills it before the follower hears the reply.
    fn lose_reply(&mut self, call: impl FnOnce(&mut Self) -> u64) -> u64 {
        let leader = self.leader;
        let before = commit_index(&self.sim, leader);
        self.sim.intercept(move |node, output| node != leader || !matches!(output, Output::SendCalls { .. }));

        let id = call(self);
        self.sim.expect_within(150, |sim| commit_index(sim, leader) > before);
        self.sim.kill(leader);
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
        cluster.sim.run_for(pause_ms);
        let id = cluster.sim.call(cluster.follower, Call::Query(Query::Groups { topic: "orders".to_owned() }));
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
fn p6_ack_survives_lost_reply() {
    let mut cluster = Cluster::new();
    cluster.store();
    let received = cluster.receive_now(cluster.follower);
    let id = cluster.lose_reply(|cluster| cluster.ack(cluster.follower, &received));
    assert_eq!(cluster.settled(id), [Settlement::Retried]);
}

#[test]
fn p5_retried_receive_gets_first_lease() {
    let mut cluster = Cluster::new();
    cluster.store();
    cluster.store();

    let id = cluster.lose_reply(|cluster| cluster.receive(cluster.follower, 0, None));
    let first = cluster.received(id).messages.remove(0);
    let second = cluster.receive_now(cluster.follower).messages.remove(0);
    assert_eq!(
        [first, second].map(|message| (message.seq.get(), message.cause)),
        [(1, Cause::First), (2, Cause::First)]
    );
}

#[test]
fn p5_retried_choice_gets_first_lease() {
    let mut cluster = Cluster::new();
    let other = cluster.sim.declare("other", 1);
    cluster.among = vec![
        Candidate { topic: cluster.topic, running: 1, ahead: 0 },
        Candidate { topic: other, running: 0, ahead: 0 },
    ];
    cluster.receive_now(cluster.leader);
    cluster.store();
    let id = cluster.sim.call(cluster.leader, Call::Publish(message(other, 0, 1)));
    assert!(cluster.reply(id).result.is_ok());

    let id = cluster.lose_reply(|cluster| cluster.receive(cluster.follower, 0, None));
    let Received { group, messages, .. } = cluster.received(id);
    assert_eq!((group.topic, messages[0].cause), (other, Cause::First));
}

#[test]
#[should_panic(expected = "is leased to a receive, but is missing from its reply")]
fn p5_choice_that_forgets_its_leases_is_caught() {
    mutants::choose(Some(Mutant::ChoiceForgetsLeases));
    p5_retried_choice_gets_first_lease();
}

#[test]
fn p3_publish_retry_needs_identity() {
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
fn p2_leaderless_call_is_refused() {
    let mut cluster = Cluster::new();
    cluster.sim.cut(Shape::Alone, cluster.follower);
    cluster.sim.run_for(2000);
    let id = cluster.publish(cluster.follower, 0);
    assert_eq!(cluster.reply(id).result.unwrap_err().outcome, Outcome::Refused);

    cluster.sim.heal();
    cluster.sim.run_for(1000);
    assert_eq!(cluster.receive_now(cluster.follower).messages.len(), 0);
}

#[test]
fn p12_transfer_fails_no_publish() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader;
    cluster.sim.with_node(leader, Node::handle_begin_shutdown);

    // The first round is in flight when the transfer begins, and the second waits for the next leader.
    for _ in 0..2 {
        let ids: Vec<u64> = (0..3).map(|node| cluster.publish(node, 0)).collect();
        for id in ids {
            assert!(cluster.reply(id).result.is_ok());
        }
    }
    assert_ne!(cluster.sim.leader(), Some(leader));
}

#[test]
fn one_message_costs_one_take() {
    let mut cluster = Cluster::new();
    let waiting: Vec<u64> = (0..100).map(|_| cluster.receive(cluster.follower, 1000, None)).collect();
    cluster.sim.run_for(100);
    let before = commit_index(&cluster.sim, cluster.leader);
    cluster.store();
    let counts: Vec<usize> = waiting.into_iter().map(|id| cluster.received(id).messages.len()).collect();
    assert_eq!((counts[0], counts.iter().sum::<usize>()), (1, 1), "the longest waiting receive gets it");
    assert_eq!(commit_index(&cluster.sim, cluster.leader) - before, 2);
}

#[test]
fn abandoned_receive_holds_nothing() {
    for is_stored_first in [false, true] {
        let mut cluster = Cluster::new();
        if is_stored_first {
            cluster.store();
        }

        cluster.sim.run_for(100);

        // The leader proposes its take before it learns that the call is abandoned.
        let follower = cluster.follower;
        let replies = cluster.sim.count(move |node, output| node == follower && matches!(output, Output::Call { .. }));
        let writes = cluster.sim.count(|_, output| matches!(output, Output::Journal { .. }));
        let id = cluster.receive(follower, 10_000, None);
        cluster.sim.run_until(5, |_| writes.get() > 0);
        cluster.sim.abandon(id);
        cluster.sim.run_for(200);
        if !is_stored_first {
            cluster.store();
        }

        let message = cluster.receive_now(cluster.leader).messages.remove(0);
        let cause = if is_stored_first { Cause::Released } else { Cause::First };
        assert_eq!((message.attempt.get(), message.cause), (1, cause));
        assert_eq!(replies.get(), 0);
    }
}

#[test]
fn dead_followers_receives_end() {
    let mut cluster = Cluster::new();
    cluster.receive(cluster.follower, 10_000, None);
    cluster.sim.run_for(100);
    cluster.sim.kill(cluster.follower);
    cluster.sim.run_for(1500);
    cluster.store();
    assert_eq!(cluster.receive_now(cluster.leader).messages.len(), 1);
}

#[test]
fn zero_lease_ends_at_once() {
    let mut cluster = Cluster::new();
    cluster.store();
    let id = cluster.receive(cluster.follower, 0, Some(0));
    assert_eq!(cluster.received(id).messages.len(), 1);
    assert_eq!(cluster.receive_now(cluster.follower).messages[0].cause, Cause::LeaseExpired);
}
