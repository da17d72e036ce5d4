//! What a user expects of any combination of queue settings and groups. Unlike the models, these properties repeat no rule of the
//! implementation. Apply version 3 breaks each of them.

mod begun;
mod fairness;
mod lifetime;
mod pauses;
mod second_group;
mod signals;
mod uniqueness;

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::{Death, DropReason, JobState};
use mortarmq_shard::command::{CreateTopic, Deliver, Evict, Forward, LookAhead, Settle};
use mortarmq_shard::ledger::{LedgerKind, TEXT_BYTES_MAX, VALUE_BYTES_MAX};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{
    Applied, BatchBuilder, ChangeGroup, ChangeJob, ChangeTopic, Command, DeadLetterCode, Defaults, Effect, Grant,
    JobAction, NewRoute, Outcome, RecordSizes, Route, RouteResult, Setting, SettingsPatch, SettleCode, SettleItem,
    SettleKind, Take, Times,
};
use mortarmq_types::{GroupId, MemberId, Partition, ProducerId, ProducerSeq, Seq};

use super::forwarding::hop;
use super::{History, TOPIC, create_group, removals};
use crate::contract::families::{assert_movable, restart};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Property {
    /// What one subscriber sets or does never changes what another receives.
    Independence,
    /// No redrive destroys a message.
    Recovery,
    /// A message that every consuming group has acked never becomes a dead letter.
    FinalAck,
    /// At depth 0, no limit on length or delays refuses a publish.
    EmptyQueue,
    /// Whatever waits progresses once its reason has gone.
    Progress,
    /// A job's history keeps the result of the ack that settled it, and of no other.
    Result,
    /// A job's history keeps the values that were saved under a live lease, whole, and no others.
    Saves,
}

/// The topic `jobs` with random settings, a `neighbor` that gets the same messages, and a `target` for dead letters.
struct World {
    history: History,
    /// The messages that each group with a consumer has acked.
    acked: BTreeMap<GroupId, BTreeSet<(Partition, Seq)>>,
    /// The messages with a confirmed save, from apply version 6 on.
    begun: BTreeSet<(GroupId, Partition, Seq)>,
    /// The last sequence number of the publisher's session.
    number: u64,
    keyed_delays: u64,
    broken: BTreeSet<Property>,
}

const SIZE_BYTES: u32 = 10;
const DELAYED_MAX: u64 = 6;

#[test]
#[expect(clippy::disallowed_methods, reason = "the environment selects the length of the search")]
#[ignore = "slow"]
fn properties_hold_for_all_queue_settings() {
    for seed in 0..if std::env::var_os("MORTARMQ_FULL").is_some() { 2000 } else { 300 } {
        for apply_version in [4, 5, 6] {
            assert_eq!(World::play(seed, apply_version), BTreeSet::new(), "seed {seed} at version {apply_version}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn version_3_breaks_each_property() {
    let broken: BTreeSet<_> = (0..100).flat_map(|seed| World::play(seed, 3)).collect();
    assert_eq!(broken.len(), 6, "only {broken:?}");
}

/// The details of the ledger events of one kind.
fn details(applied: &Applied, kind: LedgerKind) -> impl Iterator<Item = &String> {
    applied.effects.iter().filter_map(move |effect| match effect {
        Effect::Ledger(it) if it.event.kind == kind => Some(&it.event.detail),
        _ => None,
    })
}

impl World {
    /// Returns the properties that a random history breaks.
    fn play(seed: u64, apply_version: u32) -> BTreeSet<Property> {
        println!("seed {seed}");
        let mut world = Self::new(seed, apply_version);
        for _ in 0..60 {
            world.step();
            world.lead();
        }
        restart(&world.history.shard).unwrap();
        assert_movable(&world.history.shard);

        world.finish();
        world.broken
    }

    fn new(seed: u64, apply_version: u32) -> Self {
        let defaults = Defaults { apply_version, max_delayed_per_partition: DELAYED_MAX, ..Defaults::BUILD };
        let mut history = History::with_settings(seed, defaults, SettingsPatch::default());

        let ttl_ms = *history.rng.pick(&[0, 600]);
        let settings = SettingsPatch::of(vec![(Setting::TtlMs, ttl_ms), (Setting::RetentionBytes, 0)]);
        history.run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings }));
        if apply_version >= 4 && history.rng.coin() {
            let rng = &mut history.rng;
            let limits = [(Setting::MaxLeasesPerKey, rng.below(3)), (Setting::KeyIntervalMs, *rng.pick(&[0, 300]))];
            let settings = SettingsPatch::of([&[(Setting::Fair, 1)], &limits[..]].concat());
            history.run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings }));
        }
        for (name, limit) in [("neighbor", 1000), ("target", 2)] {
            let settings = SettingsPatch::of(vec![(Setting::MaxReady, limit), (Setting::Partitions, 64)]);
            history.run(&Command::CreateTopic(CreateTopic { name: name.to_owned(), settings }));
        }
        Self {
            history,
            acked: BTreeMap::new(),
            begun: BTreeSet::new(),
            number: 0,
            keyed_delays: 0,
            broken: BTreeSet::new(),
        }
    }

    fn step(&mut self) {
        let rng = &mut self.history.rng;
        let group = *rng.pick(&["mailers", "mailers", "mailers", "mailers", "default", "audit"]);
        let delay_ms = *rng.pick(&[0, 0, 0, 200, 1_000_000]);

        match rng.below(20) {
            0..9 => _ = self.publish(delay_ms),
            9..15 => self.work(group),
            15 => self.declare(group),
            16 | 17 => self.redrive(),
            _ => self.history.now = self.history.now.after_ms(400),
        }
    }

    /// Creates a group. In a fair topic, it may then keep only the latest messages.
    fn declare(&mut self, group: &str) {
        self.run(&create_group(group));
        if self.is_fair() {
            let settings = SettingsPatch::of(vec![(Setting::KeepLatest, self.history.rng.below(2))]);
            self.run(&Command::ChangeGroup(ChangeGroup { group: self.history.topic().groups[group], settings }));
        }
    }

    fn is_fair(&self) -> bool {
        self.history.topic().settings.get(Setting::Fair) != 0
    }

    /// A key's messages share a partition, so only a few have a delay. More would reach the neighbor's own limit.
    fn any_key(&mut self, delay_ms: u64) -> &'static [u8] {
        if !self.is_fair() || (delay_ms > 0 && self.keyed_delays + 1 == DELAYED_MAX) {
            return b"";
        }
        self.keyed_delays += u64::from(delay_ms > 0);
        self.history.rng.pick::<&[u8]>(&[b"", b"a", b"a", b"b"])
    }

    /// Publishes to both topics, as an AMQP channel does. Returns whether `jobs` took the message.
    fn publish(&mut self, delay_ms: u64) -> bool {
        let record = NewRecord {
            producer_id: ProducerId::new(1),
            producer_seq: ProducerSeq::new(self.number + 1),
            key: self.any_key(delay_ms),
            has_headers: false,
            body: b"",
        };
        let route = NewRoute {
            unresolved: Some(0),
            times: Times { delay_ms, ttl_ms: 0 },
            ..NewRoute::new("", &[b"jobs", b"neighbor"], record, RecordSizes::of_value(SIZE_BYTES))
        };

        let applied = self.run(&Command::Route(Route::new(&route).unwrap()));
        let result = if let Outcome::Routed(routed) = &applied.outcomes[0] { Some(routed.result) } else { None };
        self.number += u64::from(result.is_some());
        self.expect(Property::Independence, self.stored_in(&applied, "neighbor"));
        result == Some(RouteResult::Stored { copies: 2 })
    }

    /// Takes and settles a few messages.
    fn work(&mut self, group_name: &str) {
        self.run(&create_group(group_name));
        let group = self.history.topic().groups[group_name];
        self.acked.entry(group).or_default();

        self.history.leases.clear();
        let member = MemberId::new(self.history.shard.state().commit_index.get());
        let partition = self.history.any_partition();
        let range = Some(self.history.range(partition));
        self.run(&Command::Deliver(Deliver {
            group,
            member,
            grant: Grant::Take(Take::default()),
            max_messages: 3,
            range,
        }));

        for (partition, first_seq, first_delivery) in std::mem::take(&mut self.history.leases) {
            let kind = match self.history.rng.below(6) {
                0 => SettleKind::DeadLetter { error: String::new() },
                1 => SettleKind::Nack { delay_ms: 300, error: String::new() },
                _ => SettleKind::Ack,
            };
            let item = SettleItem { partition, first_seq, first_delivery, count: 1, kind };
            self.save(group, &item);
            self.settle(group, item.clone());
            let has_saved = self.save(group, &item);
            self.expect(Property::Saves, !has_saved);
        }
    }

    /// Tries to save two values under the lease of an item, and returns whether that is confirmed.
    fn save(&mut self, group: GroupId, item: &SettleItem) -> bool {
        if self.history.shard.state().defaults().apply_version < 5 {
            return false;
        }
        let values = vec!["a".to_owned(), "b".repeat(VALUE_BYTES_MAX)];
        let save = SettleItem { kind: SettleKind::Save { values: values.clone(), is_advanced: false }, ..item.clone() };
        let applied = self.run(&Command::Settle(Settle { group, items: vec![save] }));

        let is_done = applied.outcomes == [Outcome::Settled(vec![SettleCode::Done])];
        if is_done && self.history.shard.state().defaults().apply_version >= 6 {
            self.begun.insert((group, item.partition, item.first_seq));
        }
        let kept = details(&applied, LedgerKind::Saved);
        self.expect(Property::Saves, kept.eq(values.iter().filter(|_| is_done)));
        is_done
    }

    /// Settles a delivery, with a result if that is an ack, and then tries to ack it with another result.
    fn settle(&mut self, group: GroupId, mut item: SettleItem) {
        let result = "r".repeat(*self.history.rng.pick(&[1, TEXT_BYTES_MAX]));
        let rival = SettleItem { kind: SettleKind::AckWith { result: "rival".to_owned() }, ..item.clone() };
        let is_ack = item.kind == SettleKind::Ack;
        if is_ack && self.history.shard.state().defaults().apply_version >= 4 {
            item.kind = SettleKind::AckWith { result: result.clone() };
        }

        let at = (item.partition, item.first_seq);
        let first = self.run(&Command::Settle(Settle { group, items: vec![item] }));
        let is_done = first.outcomes == [Outcome::Settled(vec![SettleCode::Done])];
        // The ack is refused if the failure of an earlier message of its key has ended the lease.
        if is_ack && is_done {
            self.acked.entry(group).or_default().insert(at);
        }
        let second = self.run(&Command::Settle(Settle { group, items: vec![rival] }));

        let kept = details(&first, LedgerKind::Acked).chain(details(&second, LedgerKind::Acked));
        self.expect(Property::Result, kept.eq((is_ack && is_done).then_some(&result)));
    }

    fn redrive(&mut self) {
        let Some(redrive) = self.history.redrives.pop() else { return };
        if self.run(&Command::Redrive(redrive.clone())).outcomes == [Outcome::Letters(vec![DeadLetterCode::Full])] {
            self.history.redrives.push(redrive);
        }

        let is_overflow = |kind: &LedgerKind| {
            matches!(kind, LedgerKind::Dropped(DropReason::Overflow) | LedgerKind::Dead(Death::Overflow))
        };
        let has_evicted = self.evict().iter().any(|applied| removals(applied).values().any(is_overflow));
        self.expect(Property::Recovery, !has_evicted);
    }

    /// Does the leader's work: looks ahead, evicts, and forwards the dead letters. Most of them have no target, and stay.
    fn lead(&mut self) {
        for group in self.history.topic().groups.clone().into_values() {
            for (partition, _) in self.history.shard.state().lookahead_work(group) {
                self.run(&Command::LookAhead(LookAhead {
                    group,
                    partition,
                    range: Some(self.history.range(partition)),
                }));
            }
        }
        self.evict();

        for ((topic, partition), first) in self.history.shard.state().forwarding.clone() {
            let last = self.history.shard.state().topics[&topic].partitions[partition.index()].last_seq;
            for seq in (first.get()..=last.get()).map(Seq::new) {
                let hop = Some(hop(&[*self.history.rng.pick(&["target", "absent", "absent"])], "jobs"));
                self.run(&Command::Forward(Box::new(Forward { topic, partition, range: seq..seq.next(), hop })));
            }
        }
        self.expect(Property::Progress, self.history.shard.state().forwarding.is_empty());
    }

    fn evict(&mut self) -> Vec<Applied> {
        self.history.apply(BatchBuilder::default());
        let partitions = (0..self.history.topic().partitions.len()).map(Partition::from_index);
        let evict = Evict { topic: TOPIC, ranges: partitions.map(|partition| self.history.range(partition)).collect() };

        let mut all = vec![self.run(&Command::Evict(evict.clone()))];
        for group in self.history.topic().groups.clone().into_values() {
            all.push(self.run(&Command::EvictGroup { group, evict: evict.clone() }));
        }
        all
    }

    /// Lets every TTL end, empties the groups that have had a consumer, and publishes again.
    fn finish(&mut self) {
        let settings = self.history.topic().settings.clone();
        for _ in 0..2 {
            self.history.now = self.history.now.after_ms(2000);
            self.lead();
        }
        if settings.dead_letter_exchange().is_some() && settings.get(Setting::MaxPassedOver) > 100 {
            let has_expired = |(at, fact): (&(Partition, Seq), &mortarmq_delivery::MessageMeta)| {
                fact.has_expired(self.history.now.get().into()) && self.bound_groups().any(|id| self.waits(id, *at))
            };
            self.expect(Property::Progress, !self.history.stored.iter().any(has_expired));
        }

        for group in self.acked.keys().copied().collect::<Vec<_>>() {
            let group_name = self.history.shard.state().groups[&group].name.clone();
            for (partition, seq) in self.history.stored.clone().into_keys() {
                let action = JobAction::Cancel;
                self.run(&Command::ChangeJob(ChangeJob {
                    topic: TOPIC,
                    group: group_name.clone(),
                    partition,
                    seq,
                    action,
                    request_id: 0,
                }));
            }
            let state = self.history.shard.state();
            assert_eq!(state.counters(&state.groups[&group]).depth, 0);
        }

        if !self.acked.is_empty() && self.history.topic().can_hold(SIZE_BYTES) {
            let is_stored = self.publish(0) && (0..DELAYED_MAX).all(|_| self.publish(1_000_000));
            self.expect(Property::EmptyQueue, is_stored);
        }
    }

    /// The groups to which the queue settings are promised to apply.
    fn bound_groups(&self) -> impl Iterator<Item = GroupId> {
        let works_alone = self.history.shard.state().defaults().apply_version >= 5;
        let queue = self.history.topic().groups.get("default").filter(|id| works_alone && self.acked.contains_key(id));
        self.acked.keys().copied().filter(move |id| queue.is_none_or(|queue| queue == id))
    }

    /// Whether a message is ready in a group, and has neither begun nor been redriven, which would have ended its TTL.
    fn waits(&self, id: GroupId, (partition, seq): (Partition, Seq)) -> bool {
        let state = self.history.shard.state();
        let group = &state.groups[&id];
        let job = state.job(TOPIC, &group.name, partition, seq, self.history.now).unwrap();
        let is_redriven = group.partitions[partition.index()].source_of(seq).is_some();
        job.state == JobState::Ready && !is_redriven && !self.begun.contains(&(id, partition, seq))
    }

    fn run(&mut self, command: &Command) -> Applied {
        let mut batch = BatchBuilder::default();
        batch.add(command);
        let applied = self.history.apply(batch);

        for effect in &applied.effects {
            if let Effect::Copy(copy) = effect {
                let at = (copy.envelope.partition, copy.envelope.seq);
                let is_finished = !self.acked.is_empty() && self.acked.values().all(|acked| acked.contains(&at));
                self.expect(Property::FinalAck, !is_finished);
            }
        }
        applied
    }

    fn stored_in(&self, applied: &Applied, topic: &str) -> bool {
        let (id, _) = self.history.shard.state().topic_by_name(topic).unwrap();
        applied.effects.iter().any(|effect| matches!(effect, Effect::Append(append) if append.topic == id))
    }

    fn expect(&mut self, property: Property, holds: bool) {
        if !holds {
            self.broken.insert(property);
        }
    }
}
