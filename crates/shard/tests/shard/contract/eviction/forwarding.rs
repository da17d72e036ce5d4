//! Model of the forwarder, in the histories that evict. Its commands come late, twice and out of order, between redrives, purges
//! and trims of the dead letters.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::JobState;
use mortarmq_shard::command::{CreateTopic, Forward, Hop};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{Command, Effect, NewRoute, RecordSizes, Route, SeekTarget, Setting, SettingsPatch, Trim};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation};

use super::{History, TOPIC};
use crate::contract::families::{assert_movable, restart};

/// The messages that the topic `narrow` takes. `wide` has no limit, and `absent` does not exist.
const NARROW_MAX: u64 = 3;

struct Model {
    history: History,
    /// The number of dead letters that the forwarder has passed in each partition.
    passed: BTreeMap<Partition, u64>,
    narrow: u64,
}

#[test]
#[ignore = "slow"]
fn p4_each_dead_letter_is_forwarded_once() {
    let mut reached = BTreeSet::new();
    for seed in 0..60 {
        println!("seed {seed}");
        let mut model = Model::new(seed);
        for _ in 0..40 {
            model.step();
            assert_movable(&model.history.shard);
        }

        restart(&model.history.shard).unwrap();
        reached.append(&mut model.history.reached);
    }

    for case in ["stale", "settled", "no target", "full target", "forwarded"] {
        assert!(reached.contains(case), "no history reached {case}");
    }
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut history = History::new(seed);
        for (name, limit) in [("narrow", NARROW_MAX), ("wide", 1000)] {
            let settings = SettingsPatch::of(vec![(Setting::MaxReady, limit)]);
            history.run(&Command::CreateTopic(CreateTopic { name: name.to_owned(), settings }));
        }
        Self { history, passed: BTreeMap::new(), narrow: 0 }
    }

    fn step(&mut self) {
        let history = &mut self.history;
        history.publish();
        let command = history.any_command();
        history.run(&command);
        history.now = history.now.after_ms(100);
        history.evict();

        let state = history.shard.state();
        let has_exchange = history.topic().settings.dead_letter_exchange().is_some();
        assert!(has_exchange || state.forwarding.is_empty());
        let (Some(topic), true) = (state.dead_letters_of(TOPIC), has_exchange) else { return };

        let group = state.topics[&topic].groups["default"];
        let partition = history.any_partition();
        match history.rng.below(20) {
            0 => drop(history.run(&Command::PurgeGroup { group })),
            1 => drop(history.run(&Command::SeekGroup { group, target: SeekTarget::Earliest })),
            2..6 => drop(history.run(&Command::Trim(Trim { topic, partition, below: Seq::MAX }))),
            _ => self.forward(topic, partition),
        }

        let state = self.history.shard.state();
        let stored = &state.topics[&topic].partitions[partition.index()];
        let next = self.next(partition);
        assert_eq!(state.forwarding.get(&(topic, partition)), (next <= stored.last_seq).then_some(&next));
        assert!(stored.kept.first_seq <= next, "P4: retention has passed the forwarder");
    }

    fn forward(&mut self, topic: TopicIncarnation, partition: Partition) {
        let next = self.next(partition);
        let last = self.history.shard.state().topics[&topic].partitions[partition.index()].last_seq;

        let rng = &mut self.history.rng;
        let seq = if rng.one_in(4) { Seq::new(rng.below(next.get() + 2)) } else { next };
        let range = seq..seq.plus(*rng.pick(&[0, 1, 1, 1, 3]));
        let keys: Vec<_> = ["absent", "narrow", "wide"].into_iter().filter(|_| rng.coin()).collect();
        let skipped = *rng.pick(&["narrow", "wide", "jobs", "jobs"]);
        let mut targets: Vec<_> = keys.iter().copied().filter(|key| !["absent", skipped].contains(key)).collect();

        let waits_for_room = self.history.shard.state().defaults().apply_version < 4;
        let was_pending = self.is_pending(topic, partition, seq);
        let case = match () {
            () if seq != next || seq > last || range.is_empty() => "stale",
            () if !was_pending => "settled",
            () if targets.is_empty() => "no target",
            () if targets.contains(&"narrow") && self.narrow == NARROW_MAX && waits_for_room => "full target",
            () => "forwarded",
        };
        if !["stale", "full target"].contains(&case) {
            self.passed.insert(partition, last.get().min(range.end.get() - 1));
        }
        if case != "forwarded" {
            targets.clear();
        }
        self.narrow += u64::from(targets.contains(&"narrow"));
        self.history.reached.insert(case);

        let hop = (!keys.is_empty()).then(|| hop(&keys, skipped));
        let applied = self.history.run(&Command::Forward(Box::new(Forward { topic, partition, range, hop })));
        let stored = applied.effects.iter().filter_map(|effect| match effect {
            Effect::Append(append) => Some(self.history.shard.state().topics[&append.topic].name.as_str()),
            _ => None,
        });
        assert_eq!(stored.collect::<Vec<_>>(), targets, "P4: {case}");
        assert_eq!(self.is_pending(topic, partition, seq), was_pending && targets.is_empty(), "P4: {case}");
    }

    fn next(&self, partition: Partition) -> Seq {
        Seq::FIRST.plus(self.passed.get(&partition).copied().unwrap_or(0))
    }

    fn is_pending(&self, topic: TopicIncarnation, partition: Partition, seq: Seq) -> bool {
        let job = self.history.shard.state().job(topic, "default", partition, seq, self.history.now);
        job.into_iter().any(|job| job.state == JobState::Ready)
    }
}

pub(super) fn hop(keys: &[&str], skipped: &str) -> Hop {
    let keys: Vec<_> = keys.iter().map(|key| key.as_bytes()).collect();
    let record = NewRecord {
        producer_id: ProducerId::ZERO,
        producer_seq: ProducerSeq::ZERO,
        key: b"",
        has_headers: false,
        body: b"",
    };

    Hop {
        route: Route::new(&NewRoute::new("", &keys, record, RecordSizes::of_value(1))).unwrap(),
        skipped: vec![skipped.to_owned()],
    }
}
