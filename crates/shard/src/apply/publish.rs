//! `Publish` and `PublishBatch`: deduplicate, choose a partition and assign a sequence. Publishing visits no group: a group's
//! backlog is derived from the partition's last sequence.

use super::capacity::{self, IDLE_LEAST_MS};
use crate::command::{Publish, PublishBatch, PublishRecord, PublishRun, Room, Times};
use crate::effect::{AppendEffect, Effect};
use crate::idempotency::{Digest, FirstUse, IdempotencyKey, KEEP_LEAST_MS};
use crate::outcome::{LinkError, Outcome, Published, Refusal};
use crate::producer::{Remembered, Standing, StreamKey};
use crate::retention::marked_time;
use crate::rule::Rule;
use crate::settings::{Defaults, Setting};
use crate::state::entries::Entries;
use crate::state::group_partitions::PartitionSet;
use crate::state::groups::Groups;
use crate::state::marks::MarkSteps;
use crate::state::ready::{Queues, Stored, Volume};
use crate::state::timers::ByTopic;
use crate::state::{State, Topic, topic_of};
use mortarmq_delivery::{DuePosition, MessageMeta, Now};
use mortarmq_types::{CommitIndex, Mutant, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation, mutant};
use std::collections::{BTreeMap, BTreeSet};

// This is the hot path. Its second caller, the move task, would otherwise keep it from being inlined.
#[inline(always)]
pub(super) fn apply(state: &mut State, publish: Publish, effects: &mut Vec<Effect>) -> Outcome {
    capacity::make(state, ENTRIES_PER_RECORD);
    let mut admission = match Admission::open(state, publish.topic, publish.requested, publish.producer_id) {
        Ok(admission) => admission,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    match admission.look(&publish.record) {
        Err(refusal) => Outcome::Refused(refusal),
        Ok(Some(known)) => Outcome::Published(answer_again(known)),
        Ok(None) => match admission.check_room(std::slice::from_ref(&publish.record)) {
            Err(refusal) => Outcome::Refused(refusal),
            Ok(()) => Outcome::Published(admission.store_once(publish.record, effects)),
        },
    }
}

/// Stores all records or none: every record is validated before the first is stored. A batch may overlap the deduplication
/// window; the duplicates get their original results.
pub(super) fn apply_batch(state: &mut State, mut batch: PublishBatch, effects: &mut Vec<Effect>) -> Outcome {
    if Mutant::WrongRecordStored.is_on()
        && let [first, .., last] = &mut batch.records[..]
    {
        last.record = first.record.clone();
    }

    capacity::make(state, ENTRIES_PER_RECORD * batch.records.len() as u64);
    let mut admission = match Admission::open(state, batch.topic, batch.requested, batch.producer_id) {
        Ok(admission) => admission,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    let known = match admission.look_at_all(&batch.records) {
        Ok(known) => known,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    // Records with known sequence numbers come first, and all later ones are new.
    let new_from = known.iter().take_while(|known| known.is_some()).count();
    if let Err(refusal) = admission.check_room(&batch.records[new_from..]) {
        return Outcome::Refused(refusal);
    }
    let answer = |(record, known): (PublishRecord, Option<Remembered>)| match known {
        Some(known) => answer_again(known),
        None => admission.store_once(record, effects),
    };
    Outcome::PublishedBatch(batch.records.into_iter().zip(known).map(answer).collect())
}

/// Validates the batch of a transaction, and returns its original results if it is a repeat. It must be all new or all known.
pub(super) fn find_whole(state: &mut State, batch: &PublishBatch) -> Result<Option<Vec<Published>>, Refusal> {
    capacity::make(state, ENTRIES_PER_RECORD * batch.records.len() as u64);
    let known = Admission::open(state, batch.topic, batch.requested, batch.producer_id)?.look_at_all(&batch.records)?;
    match known.iter().flatten().count() {
        0 => Ok(None),
        count if count == known.len() => Ok(Some(known.into_iter().flatten().map(answer_again).collect())),
        _ => Err(Refusal::SeqReused { found: batch.records[0].producer_seq }),
    }
}

/// Checks the capacity for a batch that [`find_whole`] found to be new.
pub(super) fn check_room(state: &mut State, batch: &PublishBatch) -> Result<(), Refusal> {
    Admission::open(state, batch.topic, batch.requested, batch.producer_id)?.check_room(&batch.records)
}

/// Stores a batch that has passed [`check_room`].
pub(super) fn store_all(state: &mut State, batch: PublishBatch, effects: &mut Vec<Effect>) -> Vec<Published> {
    let admission = Admission::open(state, batch.topic, batch.requested, batch.producer_id);
    let mut admission = admission.expect("the topic was checked, and acks remove none");
    batch.records.into_iter().map(|record| admission.store_once(record, effects)).collect()
}

/// Stores a copy of a routed message, whose plan has checked the topic and the capacity.
pub(super) fn store_checked(
    state: &mut State,
    topic: TopicIncarnation,
    record: PublishRecord,
    effects: &mut Vec<Effect>,
) -> Published {
    let admission = Admission::open(state, topic, Partition::ANY, ProducerId::ZERO);
    admission.expect("the topic was checked").store(record, effects)
}

fn answer_again(known: Remembered) -> Published {
    Published { partition: known.partition, seq: known.seq, deduplicated: true }
}

impl Topic {
    /// Rejects a topic that only the broker writes to.
    #[inline]
    pub(super) fn check_publishable(&self) -> Result<(), Refusal> {
        if self.holds_dead_letters() {
            return Err(Refusal::DeadLetterTopic);
        }
        if self.is_delay_child { Err(LinkError::PublishToDelayChild.into()) } else { Ok(()) }
    }

    /// Rejects a value that is too large, or that was not validated against the current schema.
    #[inline]
    pub(super) fn check_value(&self, value_bytes: u32, schema_version: u32) -> Result<(), Refusal> {
        if schema_version != self.schema_version {
            return Err(Refusal::SchemaVersion { found: schema_version, current: self.schema_version });
        }

        let limit = self.settings.get(Setting::MaxMessageBytes);
        if u64::from(value_bytes) > limit { Err(Refusal::TooLarge { found: value_bytes, limit }) } else { Ok(()) }
    }

    /// The partitions that these publishes would go to if they were applied next and none was rejected or deduplicated.
    /// Every route is taken to reach this topic.
    pub fn expected_partitions<'a>(&self, runs: impl Iterator<Item = &'a PublishRun>) -> PartitionSet {
        let mut round_robin = self.round_robin;
        let mut expected = PartitionSet::default();
        let records = |run: &PublishRun| {
            if !run.is_routes() {
                return run.records();
            }
            run.routes().map(|route| (Partition::ANY, self.routed_record(&route))).collect()
        };

        for (requested, record) in runs.flat_map(records) {
            let number = self.place(requested, &record, &mut round_robin).index();
            if number < self.partitions.len() {
                expected.insert(number);
            }
        }
        expected
    }

    /// Chooses the partition: the requested one, else priority 0, else by key, else by idempotency key, else round-robin.
    pub(super) fn place(&self, requested: Partition, record: &PublishRecord, round_robin: &mut u64) -> Partition {
        let mut requested = record.partition.unwrap_or(requested);
        mutant!(PartitionIgnored, requested = Partition::ANY);
        if requested != Partition::ANY {
            return requested;
        }
        if self.has_priorities() {
            return Partition::ZERO;
        }
        let partitions = self.partitions.len() as u64;
        let number = match record.idempotency_key {
            _ if record.key_hash.is_some() => self.partition_of_key(record.key_hash) as u64,
            Some(key) => key.placing() % partitions,
            None => {
                *round_robin = (*round_robin + 1) % partitions;
                *round_robin
            }
        };
        Partition::new(u16::try_from(number).expect("less than 1024 partitions"))
    }
}

/// One request's view of its topic and its producer stream.
struct Admission<'a> {
    topic: &'a mut Topic,
    producer_entries: &'a mut u64,
    delayed: &'a mut u64,
    delays: &'a mut ByTopic<Partition>,
    entries: &'a mut Entries,
    groups: &'a mut Groups,
    room: &'a BTreeMap<TopicIncarnation, Room>,
    incarnation: TopicIncarnation,
    requested: Partition,
    producer_id: ProducerId,
    limits: &'a Defaults,
    now: Now,
    commit_index: CommitIndex,
    /// The number of messages that this command has stored with an idempotency key.
    keyed: u16,
    mark_steps: MarkSteps,
}

impl<'a> Admission<'a> {
    fn open(
        state: &'a mut State,
        incarnation: TopicIncarnation,
        requested: Partition,
        producer_id: ProducerId,
    ) -> Result<Self, Refusal> {
        let Some(found) = state.topics.get(&incarnation) else { return Err(Refusal::UnknownTopic) };
        let mark_steps = state.mark_steps(found);
        let now = state.now(found);
        let topic = topic_of(&mut state.topics, incarnation).expect("looked up above");
        topic.check_publishable()?;
        Ok(Self {
            topic,
            producer_entries: &mut state.producer_entries,
            delayed: &mut state.delayed,
            delays: &mut state.delays,
            entries: &mut state.entries,
            groups: &mut state.groups,
            room: &state.room,
            incarnation,
            requested,
            producer_id,
            limits: state.defaults.as_ref().unwrap_or(&Defaults::BUILD),
            now,
            commit_index: state.commit_index,
            keyed: 0,
            mark_steps,
        })
    }

    /// The number of entries that count toward the shard's limit.
    fn kept(&self) -> u64 {
        *self.producer_entries + *self.delayed + self.entries.keys + self.entries.facts + self.entries.groups
    }

    /// Whether a record is new (`None`), has an already stored sequence number, or is rejected. Changes nothing.
    fn look(&mut self, record: &PublishRecord) -> Result<Option<Remembered>, Refusal> {
        self.check_target(record)?;
        let Some(key) = self.line(record.producer_seq)? else { return Ok(None) };
        let number = record.producer_seq;
        match self.topic.producers.standing(key, number, record.content_hash) {
            Standing::Next => self.check_producer(key).map(|()| None),
            standing => judge(standing, number),
        }
    }

    fn look_at_all(&mut self, records: &[PublishRecord]) -> Result<Vec<Option<Remembered>>, Refusal> {
        let mut answers = Vec::with_capacity(records.len());
        let mut first_new = None;
        for (place, record) in records.iter().enumerate() {
            if place > 0 {
                let before = records[place - 1].producer_seq;
                let follows = before.get().checked_add(1) == Some(record.producer_seq.get());
                if !(follows || before == ProducerSeq::ZERO && record.producer_seq == ProducerSeq::ZERO) {
                    return Err(Refusal::SeqInvalid);
                }
            }
            // Sequence numbers are consecutive, so once one record is the next expected, so is each later one.
            let answer =
                if first_new.is_some() { self.check_target(record).map(|()| None)? } else { self.look(record)? };
            if answer.is_none() {
                first_new.get_or_insert(place);
            }
            answers.push(answer);
        }
        Ok(answers)
    }

    /// The first publish with the record's idempotency key or its alternate, if it is within the window.
    fn first_use(&self, record: &PublishRecord) -> Option<FirstUse> {
        let find = |key| self.topic.keys.find(key, self.now.cluster, self.limits.idempotency_window_ms);
        let own = find(record.idempotency_key?);
        let alternate = record.alternate_key.as_deref().copied().and_then(find);
        own.into_iter().chain(alternate).min_by_key(|first| first.commit_index)
    }

    /// Whether a record repeats a stored one, or one of the `earlier` records of its batch, which it otherwise joins.
    fn is_repeat<'r>(
        &self,
        record: &'r PublishRecord,
        earlier: &mut BTreeMap<IdempotencyKey, &'r PublishRecord>,
    ) -> Result<bool, Refusal> {
        let Some(key) = record.idempotency_key else { return Ok(false) };
        let window_ms = self.limits.idempotency_window_ms;
        if self.topic.keys.find_repeat(key, self.now.cluster, window_ms, || self.digest(record))?.is_some()
            || (record.alternate_key.is_some() && self.first_use(record).is_some())
        {
            return Ok(true);
        }

        match earlier.insert(key, record) {
            Some(first) if self.digest(first) != self.digest(record) => Err(Refusal::KeyReused),
            first => Ok(first.is_some()),
        }
    }

    /// SQS ignores the content of a repeat. Only its deduplication ids have an alternate.
    fn digest(&self, record: &PublishRecord) -> Digest {
        let is_of_sqs = self.topic.keys.is_strict || record.alternate_key.is_some();
        if is_of_sqs { Digest::ANY } else { Digest::of(record, self.limits) }
    }

    fn check_target(&self, record: &PublishRecord) -> Result<(), Refusal> {
        // The command's partition names the producer stream, so it must exist even if the record has its own.
        self.check_partition(self.requested)?;
        if let Some(own) = record.partition {
            self.check_partition(own)?;
        }
        self.topic.check_value(record.value_bytes, record.schema_version)
    }

    fn check_partition(&self, requested: Partition) -> Result<(), Refusal> {
        if requested == Partition::ANY || usize::from(requested.get()) < self.topic.partitions.len() {
            return Ok(());
        }
        let partitions = u16::try_from(self.topic.partitions.len()).expect("at most 1024 partitions");
        Err(Refusal::UnknownPartition { requested, partitions })
    }

    /// The producer stream of a sequence number; `None` if the publish is not idempotent.
    fn line(&self, number: ProducerSeq) -> Result<Option<StreamKey>, Refusal> {
        match (self.producer_id == ProducerId::ZERO, number == ProducerSeq::ZERO) {
            (true, true) => Ok(None),
            (false, false) => Ok(Some((self.requested, self.producer_id))),
            _ => Err(Refusal::SeqInvalid),
        }
    }

    /// Checks that there is capacity for a new producer. Eviction has already run.
    fn check_producer(&self, key: StreamKey) -> Result<(), Refusal> {
        let limit = self.limits.state_entries_max;
        if self.topic.producers.knows(key) || self.kept() < limit {
            return Ok(());
        }
        Err(Refusal::ProducerQuota { limit })
    }

    /// Checks capacity for the records that will be stored, in order: for their idempotency keys and, if delayed, in their
    /// partitions' schedules. Due messages have already left the schedule or are waiting for a group.
    fn check_room(&self, records: &[PublishRecord]) -> Result<(), Refusal> {
        if self.topic.limits_ready() {
            self.check_ready_room(records)?;
        }

        let is_plain = |record: &PublishRecord| record.times.delay_ms == 0 && record.idempotency_key.is_none();
        if records.iter().all(is_plain) {
            return Ok(());
        }
        let mut round_robin = self.topic.round_robin;
        let mut added: BTreeMap<Partition, u64> = BTreeMap::new();
        let (mut keys, mut delayed) = (BTreeMap::new(), 0);
        for record in records {
            if self.is_repeat(record, &mut keys)? {
                continue;
            }
            let partition = self.topic.place(self.requested, record, &mut round_robin);
            if record.times.delay_ms == 0 {
                continue;
            }
            delayed += 1;
            let count = added.entry(partition).or_default();
            *count += 1;
            let more = (partition.index(), *count);
            if !self.topic.has_delay_room(self.groups, self.limits, self.kept(), more, self.now.cluster) {
                return Err(Refusal::DelayedFull { partition, limit: self.limits.max_delayed_per_partition });
            }
        }
        let limit = self.limits.state_entries_max;
        let kept = self.kept();
        if !keys.is_empty() && kept + keys.len() as u64 > limit {
            return Err(Refusal::KeyQuota { limit });
        }
        let is_full = delayed > 0 && kept + keys.len() as u64 + delayed > limit;
        if is_full { Err(Refusal::DelayQuota { limit }) } else { Ok(()) }
    }

    /// Checks the limits of the queue. Like any refusal, this leaves the sequence numbers unused, so the client reassigns them.
    #[cold]
    fn check_ready_room(&self, records: &[PublishRecord]) -> Result<(), Refusal> {
        let mut keys = BTreeSet::new();
        let apply_version = self.limits.apply_version;
        let mut added = Volume::default();
        for record in records {
            let is_new = self.first_use(record).is_none() && record.idempotency_key.is_none_or(|key| keys.insert(key));
            if is_new && record.times.delay_ms == 0 {
                added = added.plus(Volume::one(self.topic.counted_bytes(record.sizes(), apply_version)));
            }
        }

        let room = self.room.get(&self.incarnation).copied().unwrap_or_default();
        self.topic.check_ready_room(Queues { groups: self.groups, apply_version, now: self.now.delay, room }, added)
    }

    /// Stores a record, or returns the original result if its idempotency key was used within the window. Either way, the
    /// record's sequence number is consumed.
    fn store_once(&mut self, record: PublishRecord, effects: &mut Vec<Effect>) -> Published {
        if let Some(first) = self.first_use(&record) {
            self.remember(&record, first.partition, first.seq);
            return Published { partition: first.partition, seq: first.seq, deduplicated: true };
        }
        self.store(record, effects)
    }

    // As for `apply`: routes are a second caller.
    #[inline(always)]
    fn store(&mut self, record: PublishRecord, effects: &mut Vec<Effect>) -> Published {
        let mut round_robin = self.topic.round_robin;
        let partition = self.topic.place(self.requested, &record, &mut round_robin);
        self.topic.round_robin = round_robin;
        // At the shard's limit, no index entry is kept: it can be read again.
        let has_readers = self.topic.needs_index(self.limits.apply_version);
        let wanted = has_readers && self.kept() < self.limits.state_entries_max;
        let expires_at_ms = self.expiry(record.times);
        let state = self.topic.partition_mut(partition.index()).expect("routed to an existing partition");
        let seq = state.last_seq.next();
        state.last_seq = seq;
        let is_delayed = record.times.delay_ms != 0;
        let start = if is_delayed {
            marked_time(self.now.cluster, record.times.delay_ms, self.limits.apply_version)
        } else {
            self.now.cluster
        };
        state.kept.note(seq, state.bytes, start, self.mark_steps);
        if self.limits.has(Rule::PartitionsTrackExpiry) {
            state.kept.note_expiry(seq, expires_at_ms, self.now.cluster);
        }
        if self.limits.has(Rule::ExpiredMessagesFreeLimits) {
            state.kept.expiry_order.note(seq, expires_at_ms, self.now.cluster);
        }
        state.bytes += record.record.len() as u64;
        let mut fact = MessageMeta { key_hash: record.key_hash, size_bytes: record.payload_bytes, expires_at_ms };
        mutant!(KeyNotIndexed, fact.key_hash = mortarmq_types::KeyHash::NONE);
        let facts_before = state.facts.len();
        state.facts.push(seq, fact, wanted);
        let facts = state.facts.len();
        self.entries.count_facts((self.incarnation, partition), facts_before, facts);
        if is_delayed {
            let mut due = self.now.delay.after_ms(record.times.delay_ms);
            mutant!(DelayHalved, due = self.now.cluster.after_ms(record.times.delay_ms.div_ceil(2)));
            state.schedule.add(DuePosition { due, seq }, fact);
            let next_due = state.schedule.next_due();
            self.delays.set(self.incarnation, partition, self.topic.clock.delay_timer(next_due));
            *self.delayed += 1;
            self.topic.delayed += 1;
        }
        self.topic.facts = self.topic.facts - facts_before as u64 + facts as u64;
        if self.limits.has(Rule::TopicsTrackMessages) {
            let stored = Stored { partition, fact, value_bytes: record.value_bytes, is_delayed };
            self.topic.note_stored(self.groups, self.limits.apply_version, stored);
        }
        if record.key_hash.is_some() && self.limits.has(Rule::MessagesStateUniqueness) {
            let uniqueness = self.topic.stated_uniqueness(&record.record);
            self.topic.note_uniqueness(self.groups, partition, uniqueness);
        }
        self.remember(&record, partition, seq);
        self.remember_key(&record, partition, seq);
        effects.push(Effect::Append(AppendEffect {
            topic: self.incarnation,
            partition,
            seq,
            commit_index: self.commit_index,
            key_hash: record.key_hash,
            payload_bytes: record.payload_bytes,
            expires_at_ms,
            record: record.record,
        }));
        Published { partition, seq, deduplicated: false }
    }

    /// The expiry time of a message stored now. 0 means never, and is also used for times too large for the index.
    fn expiry(&self, times: Times) -> u64 {
        let ttl_ms = match (times.ttl_ms, self.topic.settings.get(Setting::TtlMs)) {
            (0, ms @ 1..) if self.limits.has(Rule::TopicTtlFollowsDelay) => ms.saturating_add(times.delay_ms),
            (0, ms) | (ms, _) => ms,
        };
        let expires_at_ms = self.now.cluster.after_ms(ttl_ms).get();
        if ttl_ms == 0 || expires_at_ms > EXPIRY_MAX_MS { 0 } else { expires_at_ms }
    }

    fn remember(&mut self, record: &PublishRecord, partition: Partition, seq: Seq) {
        if self.producer_id == ProducerId::ZERO {
            return;
        }
        // At the shard's limit, producer streams are capped at a small window to keep the state bounded (failure rule 9).
        let is_full = self.kept() >= self.limits.state_entries_max;
        let mut window = if is_full { WINDOW_AT_LIMIT } else { self.limits.producer_window as usize };
        mutant!(ProducerWindowShort, window -= 1);

        let producers = &mut self.topic.producers;
        let before = producers.entries();
        let oldest = producers.oldest_filed();
        let what = Remembered { partition, seq, content_hash: record.content_hash };
        producers.remember((self.requested, self.producer_id), record.producer_seq, what, window, self.now.cluster);
        // Evict only after the update: before it, the stream in use could itself be the longest idle.
        producers.forget_idle(self.now.cluster, self.limits.producer_idle_ms.max(IDLE_LEAST_MS), 1);
        mutant!(
            ProducerForgottenEarly,
            producers.forget_idle(self.now.cluster, self.limits.producer_idle_ms / 100 * 99, 1)
        );
        *self.producer_entries = *self.producer_entries + producers.entries() - before;
        if producers.oldest_filed() != oldest {
            self.entries.age_producers(self.incarnation, self.topic);
        }
    }

    fn remember_key(&mut self, record: &PublishRecord, partition: Partition, seq: Seq) {
        let Some(key) = record.idempotency_key.map(|key| key.with(self.digest(record))) else { return };
        let keys = &mut self.topic.keys;
        let before = keys.len();
        // Evict up to two keys for each new one, so that expired keys do not accumulate.
        keys.forget(self.now.cluster, self.limits.idempotency_window_ms.max(KEEP_LEAST_MS), 2);
        let (commit_index, at, place) = (self.commit_index, self.now.cluster, self.keyed);
        keys.remember(key, FirstUse { partition, seq, commit_index, at, place });
        self.keyed += 1;
        self.entries.keys = self.entries.keys + keys.len() - before;
        self.entries.age_keys(self.incarnation, self.topic);
    }
}

/// A record may need one entry each for its sequence number, its idempotency key and its delay.
const ENTRIES_PER_RECORD: u64 = 3;
/// The index stores an expiry time in 48 bits.
pub(super) const EXPIRY_MAX_MS: u64 = (1 << 48) - 1;
/// The publishes remembered per producer stream when the shard is at its entry limit.
pub(super) const WINDOW_AT_LIMIT: usize = 64;

pub(super) fn judge(standing: Standing, found: ProducerSeq) -> Result<Option<Remembered>, Refusal> {
    match standing {
        Standing::Next => Ok(None),
        Standing::Known(known) => Ok(Some(known)),
        Standing::OtherContent => Err(Refusal::SeqReused { found }),
        Standing::Gap { expected } => Err(Refusal::SeqGap { expected, found }),
        Standing::Expired => Err(Refusal::SeqExpired { found }),
    }
}
