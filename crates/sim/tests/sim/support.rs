//! Set-ups and requests that the scripted tests share.

use std::path::{Path, PathBuf};

use mortarmq_node::{AdminOperation, CatalogChange, DiskState, Node, PeerState, Request, Subscribe};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{NewLink, PublishRun, PublishRunBuilder, StartPolicy};
use mortarmq_sim::plan::{FaultKind, Settings, Shape};
use mortarmq_sim::script::{Load, Script, WORKER_OPTIONS};
use mortarmq_storage::Disk;
use mortarmq_types::{MemberId, NodeId, Partition, ProducerId, ProducerSeq, TopicIncarnation};

/// Crashes after which the node restarts by itself.
pub(crate) const KILL: FaultKind = FaultKind::Kill { down_ms: 20 };
pub(crate) const POWER_LOSS: FaultKind = FaultKind::Power { down_ms: 20, is_new_boot: true };

/// Keeps little log in memory and in the journal, so a node that is away for a second needs a snapshot.
pub(crate) fn short_log(seed: u64) -> Settings {
    Settings { peer_lag_bytes: 20_000, journal_keep_bytes: 0, ..Script::settings(seed) }
}

/// A cluster without clients, its topic `orders`, and its leader.
pub(crate) fn idle(settings: Settings, partitions: u16) -> (Script, TopicIncarnation, usize) {
    let mut sim = Script::new(settings);
    let topic = sim.declare("orders", partitions);
    let leader = sim.wait_for_leader();
    (sim, topic, leader)
}

/// A cluster in which two producers and a consumer have worked for `ms`, its leader, and the next node.
pub(crate) fn loaded(settings: Settings, ms: u64) -> (Script, usize, usize) {
    let (mut sim, topic, leader) = idle(settings, 2);
    sim.add_producer(topic, 4000);
    sim.add_producer(topic, 4000);
    sim.add_consumer(topic);
    sim.run_for(ms);

    assert_eq!(sim.leader(), Some(leader));
    let follower = (leader + 1) % sim.nodes().len();
    (sim, leader, follower)
}

/// Adds a consumer, and a producer on each node. The first has no producer id.
pub(crate) fn add_clients(sim: &mut Script, topic: TopicIncarnation, every_us: u64) {
    for node in sim.nodes() {
        sim.add_load(topic, Load { is_plain: node == 0, ..Load::at(node, every_us) });
    }
    sim.add_consumer(topic);
}

/// Runs for `ms`, and returns the number of publishes that were confirmed meanwhile.
pub(crate) fn confirmed_in(sim: &mut Script, ms: u64) -> u64 {
    let before = sim.confirmed();
    sim.run_for(ms);
    sim.confirmed() - before
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId::new(node.try_into().unwrap())
}

/// The other nodes of a cluster of three.
pub(crate) fn followers(leader: usize) -> [usize; 2] {
    [(leader + 1) % 3, (leader + 2) % 3]
}

pub(crate) fn peer_state(sim: &Script, leader: usize, node: usize) -> PeerState {
    sim.node(leader).peers().iter().find(|peer| peer.node_id == node_id(node)).unwrap().state
}

pub(crate) fn commit_index(sim: &Script, node: usize) -> u64 {
    sim.node(node).position().commit_index.get()
}

/// The number of snapshots that a node has installed since its start.
pub(crate) fn installed(sim: &Script, node: usize) -> u64 {
    if sim.is_up(node) { sim.node(node).installed_snapshots() } else { 0 }
}

/// Transfers leadership within a second, and returns the new leader.
pub(crate) fn transfer(sim: &mut Script, leader: usize) -> usize {
    let transferee = sim.with_node(leader, |node, now| node.handle_transfer(now, None)).unwrap().get().into();
    sim.expect_within(1000, |sim| sim.leader() == Some(transferee));
    transferee
}

pub(crate) fn isolate_all(sim: &mut Script) {
    for node in sim.nodes() {
        sim.cut(Shape::Alone, node);
    }
}

/// Kills all nodes, and starts them after `down_ms`.
pub(crate) fn restart_all(sim: &mut Script, down_ms: u64) {
    for node in sim.nodes() {
        sim.kill(node);
    }
    sim.run_for(down_ms);
    for node in sim.nodes() {
        sim.start(node);
    }
}

pub(crate) fn checkpoint(sim: &mut Script, node: usize) {
    sim.with_node(node, Node::handle_checkpoint_request);
    sim.run_for(50);
}

pub(crate) fn checkpoint_all(sim: &mut Script) {
    for node in sim.nodes() {
        sim.with_node(node, Node::handle_checkpoint_request);
    }
    sim.run_for(300);
}

pub(crate) fn set_disk_low(sim: &mut Script, node: usize, is_low: bool) {
    let free_bytes = if is_low { 1 << 20 } else { 1 << 40 };
    sim.with_node(node, |node, now| node.handle_disk(now, DiskState { is_low, free_bytes, ..DiskState::default() }));
}

/// The first file with this suffix in a topic's first partition.
pub(crate) fn first_file(sim: &Script, node: usize, topic: TopicIncarnation, suffix: &str) -> PathBuf {
    sim.files(node, &format!("topics/{}/0", topic.to_hex()), suffix).remove(0)
}

/// Durably flips every bit in a range of a file. A second call undoes it.
pub(crate) fn corrupt(sim: &mut Script, node: usize, path: &Path, offset: u64, length: usize) {
    let file = sim.damage(node, path).open(path).unwrap();
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).unwrap();

    let flipped: Vec<u8> = bytes.iter().map(|byte| !byte).collect();
    file.write_all_at(&flipped, offset).unwrap();
    file.sync_data().unwrap();
}

/// The offset of a record in a topic's first segment, according to its index.
pub(crate) fn record_offset(sim: &Script, node: usize, topic: TopicIncarnation, seq: u64) -> u64 {
    let index = sim.disk(node).open(&first_file(sim, node, topic, ".index")).unwrap();
    let mut offset = [0; 4];
    index.read_exact_at(&mut offset, 32 + (seq - 1) * 24 + 12).unwrap();
    u32::from_le_bytes(offset).into()
}

pub(crate) fn corrupt_record(sim: &mut Script, node: usize, topic: TopicIncarnation, seq: u64) {
    let path = first_file(sim, node, topic, ".segment");
    let offset = record_offset(sim, node, topic, seq) + 60;
    corrupt(sim, node, &path, offset, 8);
}

/// The publish of one small message. Producer 0 has no sequence numbers.
pub(crate) fn message(topic: TopicIncarnation, producer: u64, seq: u64) -> PublishRun {
    message_with(topic, producer, seq, b"7")
}

pub(crate) fn message_with(topic: TopicIncarnation, producer: u64, seq: u64, value: &[u8]) -> PublishRun {
    // An empty key and the value, each after its length. The encoder of `wire` would refuse an oversized value.
    let bytes = u32::try_from(value.len()).unwrap();
    let body = [&[0, 0][..], &bytes.to_be_bytes(), value].concat();
    let producer_id = ProducerId::new(producer);
    let producer_seq = ProducerSeq::new(if producer == 0 { 0 } else { seq });
    let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: &body };

    let mut run = PublishRunBuilder::default();
    run.add(topic, Partition::ANY, bytes, bytes, &record);
    run.take().unwrap()
}

/// Joins the group `workers` as subscription 1. A member without credit pulls.
pub(crate) fn subscribe(topic: TopicIncarnation, member: u64, credit: u16) -> Request {
    Request::Subscribe(Subscribe {
        is_exclusive: false,
        topic,
        group: "workers".to_owned(),
        start: StartPolicy::Earliest,
        credit_messages: credit,
        credit_bytes: u32::MAX,
        options: format!("{{{WORKER_OPTIONS}}}"),
        subscription: 1,
        member: MemberId::new(member),
        secret: member,
    })
}

/// As [`subscribe`], but creates the group without key order.
pub(crate) fn subscribe_unordered(topic: TopicIncarnation, credit: u16) -> Request {
    let Request::Subscribe(ordered) = subscribe(topic, 1, credit) else { unreachable!() };
    Request::Subscribe(Subscribe { options: format!(r#"{{{WORKER_OPTIONS},"order":"none"}}"#), ..ordered })
}

/// Creates a topic, and attaches it to a parent.
pub(crate) fn add_child(sim: &mut Script, parent: TopicIncarnation, name: &str, delay_ms: u64) -> TopicIncarnation {
    let child = sim.declare(name, 1);
    let link = NewLink { parent, delay_ms, equal_schemas: 0 };
    let leader = sim.wait_for_leader();
    let id = sim.admin(leader, AdminOperation::Catalog(CatalogChange::Attach { child, link }));
    sim.response(id, 100).result.unwrap();
    child
}
