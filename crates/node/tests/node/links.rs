//! Links on one node: copies from memory and from disk, delays, retention, a full disk, restarts and traces.

use mortarmq_admin_api::LinkBalance;
use mortarmq_node::{AdminOperation, CatalogChange, DiskState, Query, QueryResponse};
use mortarmq_shard::{NewLink, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, publish_timed, subscribe, trace_of};

const FROM_DISK: RigOptions = RigOptions { recent_bytes: 0, ..RigOptions::DEFAULT };
const FULL: DiskState =
    DiskState { is_low: true, free_bytes: 0, missing_bytes: 0, low_bytes: 0, segment_room_bytes: None };

pub(crate) fn attach(parent: TopicIncarnation, child: TopicIncarnation, delay_ms: u64) -> AdminOperation {
    AdminOperation::Catalog(CatalogChange::Attach { child, link: NewLink { parent, delay_ms, equal_schemas: 0 } })
}

/// A node with the topic `orders` and its child `audit`.
struct Linked {
    rig: Rig,
    parent: TopicIncarnation,
    child: TopicIncarnation,
}

impl Linked {
    fn new(options: RigOptions, parent_settings: &str, child_partitions: u16, delay_ms: u64) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), options).unwrap();
        rig.connect(CONNECTION);
        let parent = rig.declare_with("orders", 1, parent_settings).unwrap();
        let child = rig.declare("audit", child_partitions).unwrap();
        rig.admin(attach(parent, child, delay_ms)).unwrap().result.unwrap();
        Self { rig, parent, child }
    }

    fn publish(&mut self, numbers: std::ops::Range<u64>) {
        let replies = self.rig.request(CONNECTION, vec![publish(self.parent, 0, numbers, b"")]).unwrap();
        assert!(replies.iter().all(|reply| reply.result.is_ok()));
    }

    fn counters(&mut self) -> LinkBalance {
        match self.rig.query(Query::Balance { topic: Some("audit".to_owned()) }).unwrap().result {
            Ok(QueryResponse::Balance(mut view)) => view.links.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// The values in the child's first partition.
    fn copies(&mut self) -> Vec<u64> {
        let mut values = Vec::new();
        loop {
            let from = Seq::new(values.len() as u64 + 1);
            let peek = Query::Peek { topic: "audit".to_owned(), partition: Partition::ZERO, from, max: 1000 };
            let Ok(QueryResponse::Peek(page)) = self.rig.query(peek).unwrap().result else { panic!("no page") };
            if page.messages.is_empty() {
                return values;
            }
            values.extend(page.messages.iter().map(|it| str::from_utf8(&it.value).unwrap().parse::<u64>().unwrap()));
        }
    }

    fn set_disk(&mut self, disk: DiskState) {
        self.rig.node.handle_disk(self.rig.now, disk);
        self.rig.pump().unwrap();
    }

    fn first_retained(&self) -> u64 {
        self.rig.node.shard().state().topics[&self.parent].partitions[0].kept.first_seq.get()
    }
}

#[test]
fn one_journal_write_covers_a_publish_its_copy_and_the_lease_in_the_child() {
    let Linked { mut rig, parent, child } = Linked::new(RigOptions::DEFAULT, "", 1, 0);
    rig.request(CONNECTION, vec![subscribe(child, "billing", 1, 1, 10)]).unwrap();
    rig.slow = true;
    rig.request(CONNECTION, vec![publish(parent, 0, 1..4, b"")]).unwrap();
    assert!(rig.finish_journal().unwrap());
    rig.pump().unwrap();
    assert_eq!(rig.take_deliveries().iter().map(number_of).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!((rig.record_reads, rig.index_reads), (0, 0));
}

#[test]
#[ignore = "slow"]
fn p4_a_delay_link_copies_nothing_early_and_everything_once_also_across_restarts() {
    for checkpoint_after_bytes in [1 << 30, 1] {
        let options = RigOptions { checkpoint_after_bytes, ..FROM_DISK };
        let mut linked = Linked::new(options, "", 1, 5000);
        linked.publish(1..10_001);
        linked.rig.advance(2000).unwrap();
        linked.publish(10_001..10_011);
        for (ms, copied) in [(2999, 0), (1, 10_000), (1999, 10_000), (1, 10_010), (9000, 10_010)] {
            let (disk, now) = (linked.rig.disk.clone(), linked.rig.now);
            linked.rig = Rig::start(&disk, RigOptions { now, ..options }).unwrap();
            linked.rig.advance(ms).unwrap();
            assert_eq!(linked.copies(), (1..=copied).collect::<Vec<_>>());
        }
    }
}

#[test]
fn rule_8_full_disk_pauses_link_and_retains_source() {
    let mut linked = Linked::new(FROM_DISK, r#"{"retention_bytes":1024}"#, 1, 1000);
    linked.publish(1..3001);
    linked.set_disk(FULL);
    linked.rig.advance(10_000).unwrap();
    let paused = linked.counters();
    assert_eq!((paused.copied, paused.lag, paused.due, linked.first_retained()), (0, 3000, 3000, 1));
    linked.set_disk(DiskState::default());
    linked.rig.advance(5000).unwrap();
    assert_eq!(linked.copies(), (1..3001).collect::<Vec<_>>());
    assert!(linked.first_retained() > 2000, "retention continues after the copy");
}

#[test]
fn a_link_waits_for_a_full_schedule_without_spinning_and_does_not_hold_up_its_sibling() {
    let mut linked = Linked::new(RigOptions { max_delayed_per_partition: 1, ..RigOptions::DEFAULT }, "", 1, 0);
    let sibling = linked.rig.declare("search", 1).unwrap();
    linked.rig.admin(attach(linked.parent, sibling, 0)).unwrap().result.unwrap();
    let delayed =
        |topic, number, delay_ms| publish_timed(topic, 0, number..number + 1, b"", Times { delay_ms, ttl_ms: 0 });
    linked.rig.request(CONNECTION, vec![delayed(linked.child, 1, 60_000), delayed(linked.parent, 2, 10_000)]).unwrap();
    linked.publish(3..5);
    let before = linked.rig.node.position().commit_index.get();
    linked.rig.advance(9000).unwrap();
    assert!(linked.rig.node.position().commit_index.get() - before <= 9000 / 250);
    assert_eq!(linked.copies(), [1]);
    assert_eq!(linked.rig.node.shard().state().topics[&sibling].partitions[0].last_seq.get(), 3);
    linked.rig.advance(1500).unwrap();
    assert_eq!(linked.copies(), [1, 2, 3, 4], "once due, the message needs no schedule");
}

/// Publishes messages with these TTLs and inverts some bytes of the second index entry. Returns what the parent and the child
/// deliver after 3 s.
fn delivered_despite_corrupt_index(ttls_ms: [u64; 4], bytes: std::ops::Range<u64>) -> [Vec<u64>; 2] {
    let mut linked = Linked::new(FROM_DISK, "", 1, 1000);
    for (number, ttl_ms) in (1..).zip(ttls_ms) {
        let request = publish_timed(linked.parent, 0, number..number + 1, b"", Times { ttl_ms, ..Times::default() });
        linked.rig.request(CONNECTION, vec![request]).unwrap();
    }

    let index = format!("data/topics/{}/0/{:020}.index", linked.parent.to_hex(), 1);
    for byte in bytes {
        (0..8).for_each(|bit| linked.rig.disk.flip_bit(index.as_ref(), 32 + 24 + byte, bit).unwrap());
    }
    linked.rig.advance(3000).unwrap();
    assert_eq!(linked.counters().copied, 4);

    [(1, linked.parent), (2, linked.child)].map(|(id, topic)| {
        linked.rig.request(CONNECTION, vec![subscribe(topic, "billing", id, id.into(), 10)]).unwrap();
        linked.rig.take_deliveries().iter().map(number_of).collect()
    })
}

#[test]
#[ignore = "slow"]
fn corrupt_index_byte_changes_no_expiry() {
    for byte in 0..24 {
        for (ttl_ms, expected) in [(2900, &[4][..]), (3100, &[2, 4]), (0, &[2, 4])] {
            let delivered = delivered_despite_corrupt_index([2000, ttl_ms, 2000, 0], byte..byte + 1);
            assert_eq!(delivered, [expected; 2], "byte {byte}, TTL {ttl_ms}");
        }
    }
}

#[test]
fn lost_index_entry_expires_with_the_longest_ttl() {
    assert_eq!(delivered_despite_corrupt_index([0, 2000, 2500, 2000], 0..24), [[1]; 2]);
    for ttl_ms in [0, 3100] {
        assert_eq!(delivered_despite_corrupt_index([2000, ttl_ms, 2000, 2000], 0..24), [[2]; 2], "never early");
    }
}

#[test]
fn p7_a_trace_leads_to_the_copy_and_back_and_shows_what_a_detach_dropped() {
    let mut linked = Linked::new(RigOptions::DEFAULT, "", 2, 1000);
    linked.publish(1..5);
    linked.rig.advance(1000).unwrap();
    linked.publish(5..7);
    let step = |rig: &mut Rig, topic, seq| {
        let event = trace_of(rig, topic, seq).events.last().unwrap();
        let other = event.counterpart.as_ref().map(|it| (it.topic.as_str(), it.partition, it.sequence));
        (event.path.as_str(), event.stage.as_str(), other)
    };
    // Keyless messages go round-robin, starting with partition 1.
    assert_eq!(step(&mut linked.rig, "orders", 4), ("orders->audit", "copied", Some(("audit", 0, 2))));
    assert_eq!(step(&mut linked.rig, "audit", 2), ("orders->audit", "copied", Some(("orders", 0, 4))));
    let status = [4, 5].map(|seq| trace_of(&mut linked.rig, "orders", seq).standing[0].standing.as_ref());
    assert_eq!(status, ["copied", "delayed"]);

    let detach = CatalogChange::Detach { parent: linked.parent, child: linked.child };
    linked.rig.admin(AdminOperation::Catalog(detach)).unwrap().result.unwrap();
    assert_eq!(step(&mut linked.rig, "orders", 6), ("orders->audit", "dropped", None));
    let LinkBalance { attached, enqueued, copied, dropped, lag, .. } = linked.counters();
    assert_eq!((attached, enqueued, copied, dropped, lag), (false, 6, 4, 2, 0));
}
