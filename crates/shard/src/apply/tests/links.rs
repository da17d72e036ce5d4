//! Tests of links at the limits, which the model's histories do not reach.

use super::catalog::{change, create, groups};
use super::{Bench, TOPIC};
use crate::command::{BatchBuilder, Command, CreateQueue, Feed, IndexRange, NewLink, PublishRunBuilder};
use crate::defaults::{DefaultKey, DefaultsPatch};
use crate::outcome::{LinkError, Outcome, Refusal};
use crate::record::NewRecord;
use crate::state::links::Link;
use crate::state::{GROUP_PARTITIONS_MAX, GROUPS_MAX};
use mortarmq_delivery::MessageMeta;
use mortarmq_types::{ClusterTime, Epoch, KeyHash, Partition, ProducerId, ProducerSeq, TopicIncarnation};

const MIB: u32 = 1 << 20;
/// The first topic after [`TOPIC`].
const OTHER: TopicIncarnation = TopicIncarnation::new(2);
/// A delay with intervals of 20 ms.
const DELAY_MS: u64 = 20 * 16_384;

impl Bench {
    fn first_link(&self) -> &Link {
        let state = self.shard.state();
        &state.links[state.topics[&TOPIC].children[0]]
    }

    /// Publishes messages of `size_bytes` to the parent. It skips the invariant check, which is slow in long loops.
    fn publish_sized(&mut self, count: usize, size_bytes: u32) {
        let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
        let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: b"v" };
        let (mut run, mut builder) = (PublishRunBuilder::default(), BatchBuilder::default());
        (0..count).for_each(|_| run.add(TOPIC, Partition::ANY, size_bytes, 1, &record));
        builder.add_run(&run.take().expect("at least one"));
        let stamp = crate::BatchTime { time: ClusterTime::new(self.time_ms), ..Default::default() };
        let outcomes = self.shard.apply(builder.close(stamp), Epoch::new(1)).expect("it decodes").outcomes;
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Published(_))), "{outcomes:?}");
    }

    /// Feeds every link in one batch, and returns the number of copies that each made.
    fn feed_all(&mut self, range: Option<&IndexRange>) -> Vec<u32> {
        let feed = |link: &_| Command::Feed(Feed { link: *link, max_messages: u32::MAX, range: range.cloned() });
        let feeds: Vec<_> = self.shard.state().topics[&TOPIC].children.iter().map(feed).collect();
        let copied = |outcome| match outcome {
            Outcome::Fed { copied, is_blocked: false } => copied,
            other => panic!("a feed is answered with {other:?}"),
        };
        self.run(&feeds).outcomes.into_iter().map(copied).collect()
    }

    /// Publishes a message every `step_ms` for twice the delay, without a feed. Checks that no message is due early,
    /// or later than `late_ms`, and returns the largest number of due marks.
    fn wait_twice_the_delay(&mut self, step_ms: u64, late_ms: u64) -> u64 {
        let mut most = 0;
        for _ in 0..2 * DELAY_MS / step_ms {
            self.time_ms += step_ms;
            self.publish_sized(1, 1);
            let (state, link) = (self.shard.state(), self.first_link());
            let due = link.due_below(&state.topics[&TOPIC], 0, state.now(&state.topics[&TOPIC]).delay).get() - 1;
            let older_than = |ms| self.time_ms.saturating_sub(ms) / step_ms;
            let allowed = older_than(DELAY_MS + late_ms)..=older_than(DELAY_MS);
            assert!(allowed.contains(&due), "{due} messages are due at {}, expected {allowed:?}", self.time_ms);
            most = most.max(link.marks());
        }
        self.shard.check();
        self.assert_restores();
        most
    }
}

fn link(delay_ms: u64) -> NewLink {
    NewLink { parent: TOPIC, delay_ms, equal_schemas: 0 }
}

/// Creates a child of the first topic, with one partition.
fn child(number: usize, delay_ms: u64) -> Command {
    let Command::CreateQueue(create) = create(&format!("c{number}"), 1, 0) else { panic!("a creation") };
    Command::CreateQueue(CreateQueue { link: Some(link(delay_ms)), ..create })
}

fn attach() -> Command {
    Command::Attach { child: OTHER, link: link(0) }
}

fn detach(child: u64) -> Command {
    Command::Detach { parent: TOPIC, child: TopicIncarnation::new(child) }
}

#[test]
fn the_feeds_of_a_batch_copy_8_mib_together_and_the_next_batch_continues() {
    let mut bench = Bench::upgraded();
    bench.accepts([child(0, 0), child(1, 0)]);
    bench.publish_sized(10, MIB);
    assert_eq!([(); 4].map(|()| bench.feed_all(None)), [[8, 0], [2, 6], [0, 4], [0, 0]]);
    bench.publish_sized(1, 9 * MIB);
    assert_eq!([(); 2].map(|()| bench.feed_all(None)), [[1, 0], [0, 1]], "a larger message is copied by itself");
}

#[test]
fn a_feed_copies_1024_messages_and_empty_ones_count_toward_the_batch_limit() {
    let mut bench = Bench::upgraded();
    bench.accepts((0..33).map(|number| child(number, 0)));
    bench.publish_sized(1025, 0);
    assert_eq!(bench.feed_all(None), [vec![1024; 32], vec![0]].concat());
    assert_eq!(bench.feed_all(None), [vec![1; 32], vec![1024]].concat());
}

#[test]
fn p2_a_parent_has_at_most_108_children() {
    let mut bench = Bench::upgraded();
    bench.accepts([create("other", 1, 0)].into_iter().chain((0..108).map(|number| child(number, 0))));
    bench.assert_restores();
    bench.rejects(child(108, 0), LinkError::TooManyChildren.into());
    bench.rejects(attach(), LinkError::TooManyChildren.into());
    bench.accepts([detach(3), attach()]);
    bench.publish_sized(1, 1);
    assert_eq!(bench.feed_all(None), [1; 108]);
}

#[test]
#[ignore = "slow"]
fn a_paused_delay_link_keeps_one_mark_per_interval_of_its_delay_and_then_copies_everything() {
    let mut bench = Bench::upgraded();
    bench.accepts([child(0, DELAY_MS)]);
    // Besides the whole intervals, one has begun, and one mark covers everything that is due.
    let most = bench.wait_twice_the_delay(4, 20);
    assert!((16_384..=16_386).contains(&most), "{most} marks");
    bench.time_ms += DELAY_MS;
    let facts = vec![MessageMeta { key_hash: KeyHash::NONE, size_bytes: 1, expires_at_ms: 0 }; 1024];
    for _ in 0..160 {
        let first = bench.first_link().partitions[0].position;
        let range = IndexRange { partition: Partition::ZERO, first, facts: facts.clone() };
        assert_eq!(bench.feed_all(Some(&range)), [1024]);
    }
    assert_eq!((bench.first_link().copied, bench.first_link().marks()), (2 * DELAY_MS / 4, 0));
}

#[test]
fn at_the_entry_limit_a_delay_link_uses_16_intervals_and_no_publish_is_rejected() {
    let mut bench = Bench::upgraded();
    let limit = DefaultsPatch { values: vec![(DefaultKey::StateEntriesMax, 1000)] };
    bench.accepts([Command::ChangeDefaults(limit), child(0, DELAY_MS)]);
    let most = bench.wait_twice_the_delay(40, DELAY_MS / 16);
    assert!((1000..=1000 + 16 + 2).contains(&most), "{most} marks");
}

#[test]
#[ignore = "slow"]
fn p2_a_link_counts_toward_the_group_limit() {
    let mut bench = Bench::upgraded();
    bench.accepts(groups(GROUPS_MAX - 4).chain([create("other", 1, 0), create("last", 1, 0)]));
    let full = || Refusal::CatalogQuota { what: "groups", limit: GROUPS_MAX };
    bench.rejects(child(0, 0), full());
    bench.accepts([Command::Attach { child: OTHER.next(), link: link(0) }]);
    bench.rejects(attach(), full());
    bench.rejects(create("jobs", 1, 0), full());
    bench.accepts([detach(3), attach()]);
}

#[test]
#[ignore = "slow"]
fn p2_a_link_counts_its_parents_partitions_toward_the_group_partition_limit() {
    // With the queue and the link, the parent has 256 readers. The child's queue takes one more partition.
    let mut bench = Bench::upgraded();
    bench.accepts(groups(253).chain([create("other", 1, 0), attach(), change(1023, 0, 1)]));
    let full = || Refusal::CatalogQuota { what: "group partitions", limit: GROUP_PARTITIONS_MAX };
    bench.rejects(change(1024, 1, 1), full());
    bench.rejects(child(0, 0), full());
    bench.accepts([detach(2), change(1024, 1, 1), create("last", 1, 0)]);
    bench.rejects(Command::Attach { child: OTHER.next(), link: link(0) }, full());
}

#[test]
fn p2_the_schemas_of_each_child_count_toward_the_cluster_limit() {
    const BYTES: usize = 3 << 20;
    let mut bench = Bench::upgraded();
    bench.accepts([create("other", 1, 0), change(1, 0, BYTES)].into_iter().chain((0..4).map(|it| child(it, 0))));
    let full = || Refusal::SchemaQuota { what: "bytes of schemas in the shard", limit: 16 << 20 };
    bench.rejects(attach(), full());
    bench.rejects(child(4, 0), full());
    // Five topics share the last MiB.
    bench.rejects(change(2, 1, (1 << 20) / 5 + 1), full());
    bench.accepts([change(2, 1, (1 << 20) / 5)]);
    bench.assert_restores();
    bench.accepts([detach(3)]);
    bench.rejects(attach(), full());
    bench.accepts([Command::DeleteIncarnation { topic: OTHER.next() }, attach()]);
}
