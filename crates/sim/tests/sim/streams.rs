//! Streams from a follower to the leader: order, breaks and flow control.

use std::cell::Cell;
use std::rc::Rc;

use mortarmq_node::{AdminOperation, ErrorCode, Node, Outcome, Output, Request, Response, Source, Subscribe};
use mortarmq_shard::{SettleItem, SettleKind};
use mortarmq_sim::plan::{Settings, Shape};
use mortarmq_sim::script::{Load, Script};
use mortarmq_types::{ConnectionId, DeliveryId, GroupId, Partition, Seq, TopicIncarnation};
use mortarmq_util::testing::{Sample, is_full_search};

use crate::support::{followers, idle, message, message_with, node_id, subscribe};

const UNKNOWN: Option<(ErrorCode, Outcome)> = Some((ErrorCode::QuorumLost, Outcome::Unknown));
const LEADERLESS: Option<(ErrorCode, Outcome)> = Some((ErrorCode::ReadOnlyDegraded, Outcome::Refused));
const SHED: Option<(ErrorCode, Outcome)> = Some((ErrorCode::Backpressure, Outcome::Refused));

/// A cluster with one topic, and a connection to a follower.
struct Cluster {
    sim: Script,
    topic: TopicIncarnation,
    leader: usize,
    origin: usize,
    connection: ConnectionId,
}

impl Cluster {
    fn new(settings: Settings) -> Self {
        let (mut sim, topic, leader) = idle(settings, 1);
        let origin = followers(leader)[0];
        let connection = sim.connect(origin);
        Self { sim, topic, leader, origin, connection }
    }

    /// As [`Self::new`], with a stream that has reached the leader.
    fn bound(settings: Settings) -> Self {
        let mut cluster = Self::new(settings);
        cluster.send(Request::Metadata { names: Vec::new() });
        assert_eq!(cluster.errors(1), [None]);
        cluster
    }

    fn send(&mut self, request: Request) {
        self.sim.send(self.connection, request);
    }

    fn publish(&mut self, bytes: usize) {
        self.send(Request::Publish(message_with(self.topic, 0, 0, &vec![b'7'; bytes])));
    }

    fn errors(&mut self, count: usize) -> Vec<Option<(ErrorCode, Outcome)>> {
        let replies = self.sim.replies(self.connection, count);
        replies.into_iter().map(|reply| reply.result.err().map(|failure| (failure.code, failure.outcome))).collect()
    }

    /// Connects a consumer with ample credit and a group of its own to the origin.
    fn add_consumer(&mut self, member: u64) -> ConnectionId {
        let Request::Subscribe(request) = subscribe(self.topic, member, 1000) else { unreachable!() };
        let request =
            Subscribe { group: format!("g{member}"), credit_bytes: 1 << 30, options: String::new(), ..request };

        let connection = self.sim.connect(self.origin);
        self.sim.send(connection, Request::Subscribe(request));
        self.sim.replies(connection, 1).remove(0).result.unwrap();
        connection
    }

    fn leased(&self) -> u64 {
        self.sim.node(self.leader).shard().state().last_delivery.get()
    }

    /// Drops a node's call frames until the returned flag is set. Raft is unaffected.
    fn mute_link(&mut self, node: usize) -> Rc<Cell<bool>> {
        let is_healed = Rc::new(Cell::new(false));
        let flag = Rc::clone(&is_healed);
        self.sim
            .intercept(move |from, output| flag.get() || from != node || !matches!(output, Output::SendCalls { .. }));
        is_healed
    }
}

/// A cluster with a consumer, and on each node one producer with an id and one without.
fn loaded_everywhere(settings: Settings) -> Script {
    let (mut sim, topic, _) = idle(settings, 2);
    for node in sim.nodes() {
        for is_plain in [true, false] {
            sim.add_load(topic, Load { is_pinned: true, is_plain, ..Load::at(node, 2000) });
        }
    }
    sim.add_consumer(topic);
    sim
}

#[test]
fn p12_planned_transfers_fail_no_publish() {
    let mut sim = loaded_everywhere(Script::settings(50));
    for _ in 0..if is_full_search() { 9 } else { 3 } {
        sim.run_for(301);
        let leader = sim.wait_for_leader();
        let id = sim.admin(leader, AdminOperation::Transfer { to: node_id(followers(leader)[0]) });
        sim.response(id, 100).result.unwrap();
    }

    let leader = sim.wait_for_leader();
    sim.run_for(100);
    sim.with_node(leader, Node::handle_begin_shutdown);
    sim.run_for(200);
    assert_ne!(sim.wait_for_leader(), leader);

    assert!(sim.confirmed() > 2000, "{} publishes", sim.confirmed());
    assert_eq!([sim.reached("publish refused"), sim.reached("publish unknown")], [0, 0]);
    sim.end();
}

#[test]
fn p3_lossy_link_repeats_nothing() {
    for seed in Sample::one_in(3).of(51..54) {
        let mut sim = loaded_everywhere(Script::settings(seed));
        sim.settings_mut().peer_lost_permille = 50;
        sim.settings_mut().peer_doubled_permille = 200;
        sim.settings_mut().peer_late_permille = 20;

        for _ in 0..4 {
            sim.run_for(700);
            let leader = sim.wait_for_leader();
            let _ = sim.with_node(leader, |node, now| node.handle_transfer(now, None));
        }
        assert!(sim.confirmed() > 200, "{} publishes", sim.confirmed());
        sim.end();
    }
}

#[test]
fn replies_keep_request_order() {
    let Cluster { mut sim, topic, leader, connection, .. } = Cluster::new(Script::settings(55));
    let declare = |partitions| Request::Declare { name: "t".into(), partitions, options: String::new() };
    let publish = |seq| Request::Publish(message(topic, 7, seq));
    let metadata = Request::Metadata { names: Vec::new() };
    for request in [declare(3), declare(3), Request::Ping, declare(2), publish(1), publish(3), metadata] {
        sim.send(connection, request);
    }

    let replies = sim.replies(connection, 7);
    assert!(replies.is_sorted_by_key(|reply| reply.position), "P10: {replies:?}");
    let results: Vec<_> = replies.into_iter().map(|reply| reply.result.map_err(|failure| failure.code)).collect();
    let [
        Ok(Response::Declared { partitions: 3, existed: false, .. }),
        Ok(Response::Declared { existed: true, .. }),
        Ok(Response::Pong),
        Err(ErrorCode::TopicExistsMismatch),
        Ok(Response::Published(_)),
        Err(ErrorCode::SeqGap),
        Ok(Response::Metadata(view)),
    ] = &results[..]
    else {
        panic!("{results:?}")
    };
    assert_eq!(view.leader, node_id(leader));
}

#[test]
fn rule_6_leader_loss_makes_writes_unknown() {
    let mut cluster = Cluster::bound(Script::settings(56));
    cluster.sim.cut(Shape::Mute, cluster.leader);
    cluster.publish(1);
    cluster.send(Request::Publish(message(cluster.topic, 7, 1)));
    cluster.send(Request::Metadata { names: Vec::new() });

    cluster.sim.run_for(100);
    cluster.sim.kill(cluster.leader);
    assert_eq!(cluster.errors(3), [UNKNOWN, UNKNOWN, None]);
}

#[test]
fn p2_cut_off_origin_refuses_and_isolates() {
    let mut cluster = Cluster::bound(Script::settings(57));
    let consumer = cluster.add_consumer(1);
    cluster.sim.cut(Shape::Alone, cluster.origin);

    for (within_ms, error) in [(1000, UNKNOWN), (1100, LEADERLESS)] {
        cluster.publish(1);
        cluster.sim.expect_within(within_ms, |sim| !sim.inbox(cluster.connection).replies.is_empty());
        assert_eq!(cluster.errors(1), [error]);
    }
    cluster.send(Request::Ping);
    assert_eq!(cluster.errors(1), [None]);

    assert!(!cluster.sim.run_until(1800, |sim| sim.inbox(consumer).is_closed));
    cluster.sim.expect_within(500, |sim| sim.inbox(consumer).is_closed);
}

#[test]
fn dead_link_breaks_under_one_leader() {
    for mutes_leader in [true, false] {
        let mut cluster = Cluster::bound(Script::settings(58));
        let is_healed = cluster.mute_link(if mutes_leader { cluster.leader } else { cluster.origin });
        for error in [UNKNOWN, LEADERLESS, None] {
            is_healed.set(error.is_none());
            cluster.publish(1);
            assert_eq!(cluster.errors(1), [error]);
        }
        assert_eq!(cluster.sim.leader(), Some(cluster.leader));
    }
}

#[test]
fn rule_9_slow_client_delays_no_other() {
    let mut cluster = Cluster::new(Script::settings(59));
    let slow = cluster.add_consumer(1);
    let fast = cluster.add_consumer(2);
    cluster.sim.with_node(cluster.origin, |node, now| node.handle_congestion(now, slow, true));

    // The congestion outlives the stream.
    for count in 1..=3 {
        cluster.publish(1);
        cluster.sim.expect_within(20, |sim| sim.inbox(fast).deliveries.len() == count);
        assert_eq!(cluster.leased(), count as u64);

        let next = followers(cluster.leader)[1];
        cluster.sim.admin(cluster.leader, AdminOperation::Transfer { to: node_id(next) });
        cluster.sim.run_for(100);
        cluster.leader = next;
    }

    cluster.sim.with_node(cluster.origin, |node, now| node.handle_congestion(now, slow, false));
    cluster.sim.expect_within(20, |sim| sim.inbox(slow).deliveries.len() == 3);
}

#[test]
fn rule_9_stalled_link_gets_no_leases() {
    // One stream stops at 4 MiB, and eight at the link's 16 MiB.
    for (count, leases) in [(1, 16), (8, 64)] {
        let mut cluster = Cluster::new(Script::settings(60));
        let consumers: Vec<_> = (1..=count).map(|member| cluster.add_consumer(member)).collect();
        cluster.connection = cluster.sim.connect(cluster.leader);

        let is_healed = cluster.mute_link(cluster.leader);
        for _ in 0..20 {
            cluster.publish(256 << 10);
            assert_eq!(cluster.errors(1), [None]);
        }
        assert_eq!(cluster.leased(), leases);

        is_healed.set(true);
        cluster.sim.expect_within(1000, |sim| consumers.iter().all(|id| sim.inbox(*id).deliveries.len() == 20));
    }
}

#[test]
fn rule_9_stalled_link_sheds_publishes() {
    let mut cluster = Cluster::bound(Settings { max_pending_bytes: 100_000, ..Script::settings(61) });
    // The leader stores each publish at once, but the origin gets no acknowledgment.
    let is_healed = cluster.mute_link(cluster.leader);
    for _ in 0..4 {
        cluster.publish(60_000);
        cluster.sim.run_for(20);
    }
    cluster.send(Request::Ping);
    cluster.sim.run_for(20);

    is_healed.set(true);
    assert_eq!(cluster.errors(5), [None, None, SHED, SHED, None]);
}

#[test]
fn p11_undecodable_settles_are_refused() {
    let mut cluster = Cluster::new(Script::settings(55));
    cluster.connection = cluster.sim.connect(cluster.leader);
    let group = GroupId::new(1);
    let first_delivery = DeliveryId::new(1);

    for (count, kind) in [(1025, SettleKind::Ack), (1, SettleKind::Hide { for_ms: u32::MAX })] {
        let items = vec![SettleItem { partition: Partition::ZERO, first_seq: Seq::FIRST, first_delivery, count, kind }];
        let run = message(cluster.topic, 7, 1);
        cluster.send(Request::Transaction { source: Source::Group(group), acks: items.clone(), run });
        cluster.send(Request::SettleGroup { group, items });
        assert_eq!(cluster.errors(2), [Some((ErrorCode::MalformedPayload, Outcome::Refused)); 2]);
    }
}
