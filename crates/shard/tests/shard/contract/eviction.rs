//! Model of the limits on a queue, in random histories. It recounts the ready messages one by one, from their sizes at the publish
//! and the status of each job, which the main model covers.

mod forwarding;
mod job_queue;
mod limits;
mod properties;

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::{Comparison, Death, DropReason, Front, JobState, MessageMeta};
use mortarmq_shard::command::{ComparedKeys, CreateTopic, Deliver, Evict, Settle};
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::settings::{Preset, UNSET};
use mortarmq_shard::{
    Applied, BatchBuilder, BatchTime, ChangeJob, ChangeTopic, Command, CreateGroup, DeadLetter, Defaults, Effect,
    Grant, IndexRange, JobAction, Outcome, PublishRunBuilder, RecordSizes, Redrive, Refusal, SeekTarget, Setting,
    SettingsPatch, SettleItem, SettleKind, Shard, StartPolicy, Take, Times, Topic, Trim,
};
use mortarmq_types::{
    ClusterTime, DeliveryId, Epoch, GroupId, MemberId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation,
    TopicTime, WallTime,
};
use mortarmq_util::Rng;

use crate::contract::families::{assert_movable, restart};

const TOPIC: TopicIncarnation = TopicIncarnation::new(1);
const QUEUE: GroupId = GroupId::new(1);

type Messages = BTreeMap<(Partition, Seq), MessageMeta>;

struct History {
    shard: Shard,
    rng: Rng,
    now: ClusterTime,
    stored: Messages,
    leases: Vec<(Partition, Seq, DeliveryId)>,
    redrives: Vec<Redrive>,
    replayed: BTreeSet<(Partition, Seq)>,
    reached: BTreeSet<&'static str>,
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the environment selects the length of the search")]
#[ignore = "slow"]
fn p4_limits_hold_in_random_histories() {
    let mut reached = BTreeSet::new();
    for seed in 0..if std::env::var_os("MORTARMQ_FULL").is_some() { 1000 } else { 200 } {
        println!("seed {seed}");
        let mut history = History::new(seed);
        for _ in 0..40 {
            history.publish();
            for _ in 0..history.rng.below(4) {
                let command = history.any_command();
                history.run(&command);
            }
            history.now = history.now.after_ms(*history.rng.pick(&[0, 1, 100, 400]));
            history.evict();
        }

        restart(&history.shard).unwrap();
        assert_movable(&history.shard);
        reached.append(&mut history.reached);
    }

    for case in ["full", "dead letter", "redriven", "overflow", "ttl", "retention", "canceled", "seek"] {
        assert!(reached.contains(case), "no history reached {case}");
    }
}

impl History {
    /// A history with the group `default`. Half of them replay the rules of apply version 3, and a quarter are fair.
    /// Most of the other half count only values.
    fn new(seed: u64) -> Self {
        let defaults = Defaults { apply_version: 3 + (seed % 2) as u32, ..Defaults::BUILD };
        let preset = (seed % 2 == 1 && !seed.is_multiple_of(3)).then_some((Setting::Preset, Preset::Amqp as u64));

        let mut history = Self::with_settings(seed, defaults, SettingsPatch::of(Vec::from_iter(preset)));
        history.run(&create_group("default"));
        if seed % 4 == 3 {
            let settings = SettingsPatch::of(vec![(Setting::Fair, 1)]);
            history.run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings }));
        }
        history
    }

    /// A history without a group, whose topic has these settings and random limits.
    fn with_settings(seed: u64, defaults: Defaults, mut settings: SettingsPatch) -> Self {
        let mut rng = Rng::new(seed);
        settings.add(*rng.pick(&[Setting::Partitions, Setting::MaxPriority]), rng.between(1, 2));
        settings.add(Setting::Overflow, u64::from(!rng.one_in(3)));
        settings.add(Setting::MaxReady, *rng.pick(&[0, 3, 8, 100]));
        settings.add(Setting::Order, rng.below(2));
        settings.add(Setting::MaxPassedOver, *rng.pick(&[2, 6, 1000]));
        settings.add(Setting::RetentionBytes, *rng.pick(&[0, 300]));
        settings.add(Setting::RetryBackoffBaseMs, *rng.pick(&[0, 300]));
        settings.add(Setting::LeaseMs, 1000);
        if rng.coin() {
            settings.add(Setting::MaxReadyBytes, *rng.pick(&[0, 60, 200]));
        }
        if rng.coin() {
            settings.add_text(Setting::DeadLetterExchange, "Failed");
        }

        let mut history = Self { rng, ..Self::empty(seed, defaults) };
        history.run(&Command::CreateTopic(CreateTopic { name: "jobs".to_owned(), settings }));
        history
    }

    /// A history without a topic.
    fn empty(seed: u64, defaults: Defaults) -> Self {
        let (shard, stored, leases, redrives, replayed, reached) = Default::default();
        let (rng, now) = (Rng::new(seed), ClusterTime::new(1));
        let mut history = Self { shard, rng, now, stored, leases, redrives, replayed, reached };
        history.run(&Command::SetDefaults(Box::new(defaults)));
        history
    }

    /// Publishes to any partition.
    fn publish_one(&mut self, key: &[u8], size: u32, times: Times) -> Outcome {
        let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
        let record = NewRecord { producer_id, producer_seq, key, has_headers: false, body: b"body" };
        let sizes = RecordSizes { payload_bytes: size, value_bytes: value_bytes(size) };
        let mut run = PublishRunBuilder::default();
        run.add_timed(TOPIC, self.any_partition(), sizes, &record, times);

        let mut batch = BatchBuilder::default();
        batch.add_run(&run.take().unwrap());
        self.apply(batch).outcomes.remove(0)
    }

    /// Publishes a few messages. Exactly those that would exceed a rejecting limit are refused.
    fn publish(&mut self) {
        for _ in 0..self.rng.below(4) {
            let key = *self.rng.pick(&[&b""[..], b"a", b"a", b"b"]);
            let size = self.rng.below(40) as u32 + 1;
            let times =
                Times { delay_ms: *self.rng.pick(&[0, 0, 0, 150, 900]), ttl_ms: *self.rng.pick(&[0, 0, 1, 700]) };

            let ready = self.ready();
            let is_counted = self.has_passed_due();
            let is_over = self.is_over(ready.len() + 1, bytes_of(&ready) + u64::from(self.counted_bytes(size)));

            let is_refused = matches!(self.publish_one(key, size, times), Outcome::Refused(Refusal::QueueFull { .. }));
            let must_refuse = is_over && times.delay_ms == 0 && !self.topic().evicts_overflow();
            assert!(is_refused == must_refuse || (must_refuse && !is_counted), "refused: {is_refused} at {ready:?}");
            if is_refused {
                self.reached.insert("full");
            }
        }
    }

    fn any_command(&mut self) -> Command {
        let partition = self.any_partition();
        let last_seq = self.topic().partitions[partition.index()].last_seq;
        let recent = Seq::new(last_seq.get().saturating_sub(self.rng.below(5)).max(1));

        match self.rng.below(30) {
            0 if self.rng.coin() => Command::PurgeGroup { group: QUEUE },
            0 | 1 => Command::SeekGroup {
                group: QUEUE,
                target: self.rng.pick(&[SeekTarget::Latest, SeekTarget::Earliest]).clone(),
            },
            2 => {
                let settings = SettingsPatch::of(vec![
                    (Setting::Order, self.rng.below(2)),
                    (Setting::MaxReady, self.rng.below(20)),
                ]);
                Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings })
            }
            3 | 4 => Command::Trim(Trim { topic: TOPIC, partition, below: Seq::MAX }),
            5..10 => {
                let delay_ms = *self.rng.pick(&[0, 300]);
                let action = *self.rng.pick(&[JobAction::Cancel, JobAction::Reschedule { delay_ms }]);
                Command::ChangeJob(ChangeJob {
                    topic: TOPIC,
                    group: "default".to_owned(),
                    partition,
                    seq: recent,
                    action,
                    request_id: 0,
                })
            }
            10..13 if let Some(redrive) = self.redrives.pop() => Command::Redrive(redrive),
            13..22 if let Some((partition, first_seq, first_delivery)) = self.leases.pop() => {
                let kinds = [
                    SettleKind::Ack,
                    SettleKind::Release,
                    SettleKind::Nack { delay_ms: 0, error: String::new() },
                    SettleKind::Hold { error: String::new() },
                    SettleKind::Postpone { delay_ms: 200 },
                    SettleKind::Hide { for_ms: 200 },
                ];
                let kind = self.rng.pick(&kinds).clone();
                Command::Settle(Settle {
                    group: QUEUE,
                    items: vec![SettleItem { partition, first_seq, first_delivery, count: 1, kind }],
                })
            }
            _ => Command::Deliver(Deliver {
                group: QUEUE,
                member: MemberId::new(self.shard.state().commit_index.get()),
                grant: Grant::Take(Take::default()),
                max_messages: 2,
                range: Some(self.range(partition)),
            }),
        }
    }

    /// Evicts, and checks that exactly the right messages have gone.
    fn evict(&mut self) {
        self.apply(BatchBuilder::default());
        let before = self.ready();
        let had_delays = !self.has_passed_due();
        let ranges =
            (0..self.topic().partitions.len()).map(|number| self.range(Partition::from_index(number))).collect();
        let applied = self.run(&Command::Evict(Evict { topic: TOPIC, ranges }));
        let after = self.ready();

        let removed = removals(&applied);
        let gone = before.keys().filter(|at| !after.contains_key(at));
        assert!(gone.eq(removed.keys()), "P4: {removed:?} are not the ready messages that have gone");

        let mut evicted = Messages::new();
        for (at, kind) in removed {
            if matches!(kind, LedgerKind::Dropped(DropReason::Ttl) | LedgerKind::Dead(Death::Expired)) {
                assert!(before[&at].has_expired(self.now.get().into()), "P4: {at:?} has not expired");
            } else {
                evicted.insert(at, before[&at]);
            }
        }
        self.check_counts(&after);
        if !applied.effects.contains(&Effect::GroupProgressed(QUEUE)) {
            self.check_idle();
        }
        if evicted.is_empty() {
            return;
        }

        let expired: Messages = before
            .iter()
            .filter(|(at, _)| !after.contains_key(at) && !evicted.contains_key(at))
            .map(|(at, fact)| (*at, *fact))
            .collect();
        let largest = evicted.values().map(|fact| u64::from(fact.size_bytes)).max().unwrap();
        let was_needed = self.is_over(after.len() + expired.len() + 1, bytes_of(&after) + bytes_of(&expired) + largest);
        assert!(was_needed && self.topic().evicts_overflow(), "P4: {evicted:?} were within the limits");

        // Delayed and requeued messages have other places than their sequences.
        let has_place = |&(partition, seq): &(Partition, Seq)| {
            let entry = self.shard.state().groups[&QUEUE].partitions[partition.index()].lease_of(seq);
            !had_delays && entry.is_none_or(|entry| entry.requeued().is_none() && entry.fell_due() == TopicTime::ZERO)
        };
        for (gone, kept) in evicted.keys().flat_map(|gone| after.keys().map(move |kept| (gone, kept))) {
            let is_ordered = if gone.0 == kept.0 { has_place(kept) } else { self.topic().has_priorities() };
            assert!(gone < kept || !is_ordered, "{gone:?} was evicted before {kept:?}");
        }
    }

    fn check_counts(&self, ready: &Messages) {
        let state = self.shard.state();
        assert_eq!(state.ready_messages(self.topic()), ready.len() as u64, "{ready:?}");
        let queue = &state.groups[&QUEUE];
        assert!(state.overflow(queue).is_zero(), "{ready:?}");
        if self.has_passed_due() {
            let has_sizes = self.topic().settings.get(Setting::MaxReadyBytes) != UNSET;
            assert!(!has_sizes || state.ready(queue).bytes == bytes_of(ready), "{ready:?}");
            assert!(!self.topic().evicts_overflow() || !self.is_over(ready.len(), bytes_of(ready)), "{ready:?}");
        }
    }

    /// Checks that the leader would propose no further command.
    fn check_idle(&self) {
        let state = self.shard.state();
        for (_, front) in state.fronts(&state.groups[&QUEUE]) {
            let has_expired = matches!(front, Front::Ready { expires_at_ms: at @ 1.., .. } if at <= self.now.get());
            assert!(front != Front::Obstructed && !has_expired, "{front:?}");
        }
    }

    /// The ready messages, each with its counted size.
    fn ready(&self) -> Messages {
        let mut ready = self.stored.clone();
        ready.retain(|(partition, seq), _| {
            self.shard.state().job(TOPIC, "default", *partition, *seq, self.now).unwrap().state == JobState::Ready
        });
        ready.values_mut().for_each(|fact| fact.size_bytes = self.counted_bytes(fact.size_bytes));
        ready
    }

    /// The part of a message's size that counts toward the byte limit.
    fn counted_bytes(&self, size_bytes: u32) -> u32 {
        if self.topic().settings.preset() == Preset::Amqp { value_bytes(size_bytes) } else { size_bytes }
    }

    /// Whether no due message waits for an entry. Its bytes count only afterward.
    fn has_passed_due(&self) -> bool {
        let mut partitions = self.shard.state().groups[&QUEUE].partitions_of(self.topic());
        partitions.all(|(own, stored)| {
            stored.schedule.next_after(own.due_position()).is_none_or(|next| next.at.due.get() > self.now.get())
        })
    }

    fn is_over(&self, messages: usize, bytes: u64) -> bool {
        let settings = &self.topic().settings;
        messages as u64 > settings.get(Setting::MaxReady) || bytes > settings.get(Setting::MaxReadyBytes)
    }

    fn run(&mut self, command: &Command) -> Applied {
        let mut batch = BatchBuilder::default();
        batch.add(command);
        let applied = self.apply(batch);
        if matches!(command, Command::Trim(_)) {
            return applied;
        }

        for (at, kind) in removals(&applied) {
            // From apply version 4 on, a replay is no work that a dead letter would have to report.
            if self.replayed.contains(&at) && matches!(kind, LedgerKind::Dropped(_)) {
                continue;
            }
            let is_its_copy = |effect: &Effect| matches!(effect, Effect::Copy(copy) if (copy.envelope.partition, copy.envelope.seq) == at);
            let has_exchange = self.topic().settings.dead_letter_exchange().is_some();
            assert_eq!(matches!(kind, LedgerKind::Dead(_)), has_exchange, "P4: {at:?} is {kind:?}");
            assert_eq!(applied.effects.iter().any(is_its_copy), has_exchange, "P4: the dead letter of {at:?}");
        }
        applied
    }

    /// Applies a batch, and then the comparisons that the leader would add. No keys of these histories collide.
    fn apply(&mut self, batch: BatchBuilder) -> Applied {
        let mut applied = self.apply_alone(batch);
        applied.effects.append(&mut self.compare_keys(|_, _| true).effects);
        applied
    }

    fn compare_keys(&mut self, is_same: impl Fn(Seq, Seq) -> bool) -> Applied {
        let (state, mut batch) = (self.shard.state(), BatchBuilder::default());
        for &group in state.topics.values().flat_map(|topic| topic.groups.values()) {
            for partition in state.awaited_comparisons(group) {
                let pairs = state.groups[&group].partitions[partition.index()].uncompared_pairs();
                let compare = |(earlier, later)| Comparison { earlier, later, is_same: is_same(earlier, later) };
                batch.add(&Command::ComparedKeys(ComparedKeys {
                    group,
                    partition,
                    comparisons: pairs.map(compare).collect(),
                }));
            }
        }
        if batch.is_empty() { Applied::default() } else { self.apply_alone(batch) }
    }

    fn apply_alone(&mut self, mut batch: BatchBuilder) -> Applied {
        let stamp = BatchTime { time: self.now, gap_ms: 0, wall: WallTime::new(1) };
        let applied = self.shard.apply(batch.close(stamp), Epoch::new(1)).unwrap();
        self.shard.check();

        for effect in &applied.effects {
            self.observe(effect);
        }
        applied
    }

    fn observe(&mut self, effect: &Effect) {
        if let Effect::Append(append) = effect
            && append.topic == TOPIC
        {
            let fact = MessageMeta {
                key_hash: append.key_hash,
                size_bytes: append.payload_bytes,
                expires_at_ms: append.expires_at_ms,
            };
            self.stored.insert((append.partition, append.seq), fact);
        } else if let Effect::Deliver(deliver) = effect {
            self.leases.extend(deliver.leases.iter().map(|lease| (deliver.partition, lease.seq, lease.delivery_id)));
        } else if let Effect::Copy(copy) = effect {
            let MessageMeta { key_hash, size_bytes, .. } = self.stored[&(copy.to.partition, copy.envelope.seq)];
            let letter = DeadLetter {
                seq: copy.to.seq,
                group: copy.envelope.group_id,
                origin: copy.envelope.seq,
                delivery: copy.envelope.delivery,
                key_hash,
                size_bytes,
                metadata_bytes: size_bytes - self.counted_bytes(size_bytes),
            };
            self.redrives.push(Redrive { topic: copy.to.topic, partition: copy.to.partition, letters: vec![letter] });
            self.reached.insert("dead letter");
        } else if let Effect::Ledger(ledger) = effect
            && let LedgerKind::Dropped(reason) = ledger.event.kind
        {
            self.reached.insert(reason.word());
        } else if let Effect::Ledger(ledger) = effect
            && ledger.event.kind == LedgerKind::Replayed
            && self.shard.state().defaults().apply_version >= 4
        {
            let seqs = (0..ledger.event.count).map(|offset| ledger.event.first_seq.plus(offset.into()));
            self.replayed.extend(seqs.map(|seq| (ledger.partition, seq)));
        }
    }

    fn range(&self, partition: Partition) -> IndexRange {
        let facts = self.stored.range((partition, Seq::ZERO)..(partition, Seq::MAX)).map(|(_, fact)| *fact).collect();
        IndexRange { partition, first: Seq::FIRST, facts }
    }

    fn any_partition(&mut self) -> Partition {
        let count = self.topic().partitions.len() as u64;
        Partition::from_index(self.rng.below(count) as usize)
    }

    fn topic(&self) -> &Topic {
        &self.shard.state().topics[&TOPIC]
    }
}

fn create_group(name: &str) -> Command {
    let settings = SettingsPatch::default();
    Command::CreateGroup(CreateGroup { topic: TOPIC, group: name.to_owned(), settings, start: StartPolicy::Earliest })
}

/// The messages that have expired or were evicted.
fn removals(applied: &Applied) -> BTreeMap<(Partition, Seq), LedgerKind> {
    let mut removed = BTreeMap::new();
    for effect in &applied.effects {
        if let Effect::Ledger(ledger) = effect
            && let kind @ (LedgerKind::Dropped(DropReason::Ttl | DropReason::Overflow)
            | LedgerKind::Dead(Death::Expired | Death::Overflow)) = ledger.event.kind
        {
            let seqs = (0..ledger.event.count).map(|offset| ledger.event.first_seq.plus(offset.into()));
            removed.extend(seqs.map(|seq| ((ledger.partition, seq), kind)));
        }
    }
    removed
}

/// Large messages have a small value, so that no estimate of their headers fits all.
const fn value_bytes(size_bytes: u32) -> u32 {
    if size_bytes > 30 { 1 } else { size_bytes - size_bytes % 3 }
}

fn bytes_of(messages: &Messages) -> u64 {
    messages.values().map(|fact| u64::from(fact.size_bytes)).sum()
}
