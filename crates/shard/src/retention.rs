//! Retention policy: how long messages are kept, and which can be removed.
//!
//! A topic keeps each message for `retention_ms`, and the newest `retention_bytes` of each partition. A `Trim` removes messages
//! beyond either limit, settled or not. With `keep_settled: false`, it also removes messages that every group has settled. A
//! dead-letter topic uses the retention of its source. No limit removes a message that a link or the forwarder still needs. From apply
//! version 2 on, a delayed message ages from its due time, and from version 3 on only if somebody can receive it (`delays`).
//! A `retention_ms` that nobody has set keeps unfinished work (`unfinished`), and an outcome ages from the job's end (`ends`).
//!
//! Apply evaluates these rules itself when the command is applied: a `Trim` gives only an upper bound.
//!
//! # Invariants
//! 1. A partition's first retained sequence is at most the next sequence to be assigned, and never decreases (P10).
//! 2. No delayed message and no group's retention bound is below the first retained sequence.
//! 3. The marks lie between the first retained sequence and the last message. Their byte counts, and the count of removed bytes,
//!    do not exceed the partition's total.
//! 4. The retained history starts at or below the first retained sequence.

pub(crate) mod ages;
pub(crate) mod delays;
mod ends;
pub mod holds;
pub(crate) mod late_ends;
pub(crate) mod unfinished;

use crate::dead_letter::DEAD_LETTER_GROUP;
use crate::names::{name_key, source_name};
use crate::rule::Rule;
use crate::settings::{Defaults, Preset, Setting, Source, TopicSettings, UNSET};
use crate::state::expiry::ExpiryOrder;
use crate::state::marks::{Mark, MarkSteps, Marks};
use crate::state::queues::deleted::DeletedGroup;
use crate::state::returned::Returned;
use crate::state::{Group, PartitionState, State, Topic};
use ages::AgeStarts;
use delays::has_expired_in_delay;
use late_ends::LateEnds;
use mortarmq_delivery::{Delayed, Now};
use mortarmq_types::{ClusterTime, Partition, Seq, TopicIncarnation, TopicTime};
use unfinished::{TtlRun, first_unsettled};

/// A topic's retention settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The minimum time that a message is kept, in milliseconds of cluster time; 0 = forever.
    pub ms: u64,
    /// The minimum bytes of records kept per partition; 0 = no limit.
    pub bytes: u64,
    /// Whether messages that every group has settled are kept as long as the others.
    pub keep_settled: bool,
}

/// How soon the newest messages of a fully settled partition are trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimPace {
    /// Once the partition is idle, so that a busy one does not need a command for every message.
    Normal,
    /// At once, from apply version 2 on.
    Urgent,
}

/// The retention state of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The first retained message. In every group, each earlier message is settled or under its last lease.
    pub first_seq: Seq,
    /// The first message whose history is retained. It falls again if an earlier one is redriven or ends.
    pub history_from: Seq,
    /// The bytes of trimmed records, counted up to the last mark at or below `first_seq`.
    pub gone_bytes: u64,
    /// When the last message was stored; 0 before the first. Under apply version 2, no earlier than any due time.
    pub stored_at: TopicTime,
    /// A sparse index of the age and cumulative size of the messages.
    pub marks: Marks,
    /// When the messages that have left the schedule fell due.
    pub(crate) due_times: AgeStarts,
    /// When messages have ended, except those in `late_ends`.
    pub(crate) end_times: AgeStarts,
    pub(crate) late_ends: LateEnds,
    /// The delayed messages below this sequence were dropped with the topic's last group.
    pub(crate) abandoned_below: Seq,
    /// The topic's last working group had settled the messages below this sequence when it was deleted.
    pub(crate) finished_below: Seq,
    /// The deleted groups that had retained messages, oldest first.
    pub(crate) deleted_groups: Vec<DeletedGroup>,
    /// From this sequence on, the forwarder has left only dead letters that were evicted for overflow; 0 if that is not known.
    pub(crate) evicted_from: Seq,
    /// The retained messages that came from another queue.
    pub(crate) returned: Returned,
    /// The newest messages, if they all have a TTL.
    pub(crate) ttl_run: Option<TtlRun>,
    pub(crate) expiry_order: ExpiryOrder,
    /// Whether a dead letter was ever stored here, from apply version 3 on.
    pub(crate) has_dead_letters: bool,
}

/// Where a search for the first message that must stay has stopped.
#[derive(Clone, Copy, Debug)]
enum Stop {
    /// At such a message.
    Found(Seq),
    /// After [`SCAN_MAX`] others. Once they are trimmed, the next search gets further.
    Limit(Seq),
}

impl Stop {
    /// Searches ascending sequences, each with whether it must stay.
    fn find(messages: impl Iterator<Item = (Seq, bool)>) -> Option<Self> {
        let (_, (seq, stays)) = messages.enumerate().find(|(count, (_, stays))| *stays || *count == SCAN_MAX)?;
        Some(if stays { Self::Found(seq) } else { Self::Limit(seq) })
    }

    const fn seq(self) -> Seq {
        match self {
            Self::Found(seq) | Self::Limit(seq) => seq,
        }
    }
}

impl Default for Kept {
    fn default() -> Self {
        Self {
            first_seq: Seq::FIRST,
            history_from: Seq::FIRST,
            gone_bytes: 0,
            stored_at: TopicTime::ZERO,
            marks: Marks::default(),
            due_times: AgeStarts::default(),
            end_times: AgeStarts::default(),
            late_ends: LateEnds::default(),
            abandoned_below: Seq::ZERO,
            finished_below: Seq::ZERO,
            deleted_groups: Vec::new(),
            evicted_from: Seq::ZERO,
            returned: Returned::default(),
            ttl_run: None,
            expiry_order: ExpiryOrder::default(),
            has_dead_letters: false,
        }
    }
}

impl Kept {
    /// Records a message that follows `bytes_before` bytes of records, and that ages from `start` on.
    #[inline]
    pub(crate) fn note(&mut self, seq: Seq, bytes_before: u64, start: TopicTime, steps: MarkSteps) {
        let start = start.max(self.stored_at);
        self.marks.note(Mark { seq, before: self.stored_at, bytes_before }, start, steps);
        self.stored_at = start;
    }

    /// Lets the messages from `seq` on age no earlier than from `start`.
    pub(crate) fn postpone(&mut self, seq: Seq, start: TopicTime) {
        self.marks.postpone(seq, start);
        self.stored_at = self.stored_at.max(start);
    }

    /// Lets every message age no later than from `start`.
    pub(crate) fn cap(&mut self, start: TopicTime) {
        self.marks.cap(start);
        self.stored_at = self.stored_at.min(start);
    }

    /// Raises the first retained sequence. `last_seq` and `bytes` are the partition's totals.
    pub(crate) fn raise_to(&mut self, first_seq: Seq, last_seq: Seq, bytes: u64) {
        assert!(
            first_seq >= self.first_seq,
            "invariant 1, P10: first retained sequence {} goes back to {first_seq}",
            self.first_seq
        );
        self.first_seq = first_seq;
        let below = self.marks.at_or_below(first_seq).map(|mark| mark.bytes_before);
        let gone = if first_seq > last_seq { Some(bytes) } else { below };
        self.gone_bytes = self.gone_bytes.max(gone.unwrap_or(0));
        self.marks.trim(first_seq);
        self.deleted_groups.retain(|deleted| deleted.end > first_seq);
        self.returned.forget_below(first_seq);
    }

    /// Asserts invariants 1, 3 and 4.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self, last_seq: Seq, bytes: u64) {
        let first_seq = self.first_seq;
        let is_in_place = Seq::FIRST <= first_seq && first_seq <= last_seq.next();
        assert!(is_in_place, "invariant 1: retention starts at {first_seq}, but the last message is {last_seq}");
        assert!(self.marks.is_between(first_seq, last_seq), "invariant 3: a mark outside of {first_seq}..={last_seq}");
        let marked = self.marks.last().map_or(self.gone_bytes, |mark| mark.bytes_before);
        assert!(self.gone_bytes <= marked && marked <= bytes, "invariant 3: {marked} bytes before the last mark");
        assert!(self.history_from <= first_seq, "invariant 4: the history starts after {first_seq}");
    }
}

impl Retention {
    /// The spacing of a partition's marks: close enough that messages are removed soon after they could be, with only a few
    /// marks per segment.
    #[must_use]
    pub fn mark_steps(&self, segment_max_bytes: u64) -> MarkSteps {
        let of_segment = (segment_max_bytes / MARKS_PER_SEGMENT).max(MARK_LEAST_BYTES);
        let bytes = match self.bytes {
            0 => of_segment,
            bytes => (bytes / MARKS_PER_LIMIT).clamp(MARK_LEAST_BYTES, of_segment),
        };
        MarkSteps { ms: self.step_ms(), bytes }
    }

    /// The precision with which ages are recorded; 0 without an age limit.
    fn step_ms(&self) -> u64 {
        if self.ms == 0 { 0 } else { (self.ms / MARKS_PER_LIMIT).max(1) }
    }

    /// The sequence below which a partition's messages exceed the age limit; `None` if no retained message does.
    fn beyond_age(&self, partition: &PartitionState, now: TopicTime) -> Option<Seq> {
        if self.ms == 0 {
            return None;
        }
        partition.older_than(self.ms, now).filter(|below| *below > partition.kept.first_seq)
    }

    /// The sequence below which a partition's messages exceed the size limit; `None` if no message does.
    pub(crate) fn beyond_bytes(&self, partition: &PartitionState) -> Option<Seq> {
        if self.bytes == 0 {
            return None;
        }
        partition.kept.marks.beyond_bytes(partition.bytes, self.bytes)
    }
}

impl PartitionState {
    /// The bytes of retained records. This includes trimmed records in the same mark interval as the first retained one.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        self.bytes - self.kept.gone_bytes
    }

    /// A sequence below which every message is at least `age_ms` old, as the marks count it.
    fn older_than(&self, age_ms: u64, now: TopicTime) -> Option<Seq> {
        let time = TopicTime::new(now.get().checked_sub(age_ms)?);
        if self.kept.stored_at <= time { Some(self.last_seq.next()) } else { self.kept.marks.stored_by(time) }
    }
}

impl State {
    /// The value of a topic's setting. A dead-letter topic takes its retention settings from its source.
    #[must_use]
    pub fn topic_setting(&self, topic: &Topic, setting: Setting) -> u64 {
        let (settings, setting) = self.deciding_setting(topic, setting);
        settings.get(setting)
    }

    /// The origin of that value.
    #[must_use]
    pub fn topic_setting_source(&self, topic: &Topic, setting: Setting) -> Source {
        let (settings, setting) = self.deciding_setting(topic, setting);
        settings.source(setting)
    }

    /// The setting that decides one of a topic: its own, or one of its source.
    fn deciding_setting<'a>(&'a self, topic: &'a Topic, setting: Setting) -> (&'a TopicSettings, Setting) {
        let is_retention = matches!(setting, Setting::RetentionMs | Setting::RetentionBytes | Setting::KeepSettled);
        if !is_retention || !topic.holds_dead_letters() {
            return (&topic.settings, setting);
        }

        let source = &self.retention_source(topic).settings;
        let is_replaced = setting == Setting::RetentionMs && source.get(Setting::DeadLetterRetentionMs) != UNSET;
        (source, if is_replaced { Setting::DeadLetterRetentionMs } else { setting })
    }

    /// Whether the topic's age limit is the one that spares unfinished work.
    #[must_use]
    pub fn has_default_retention(&self, topic: &Topic) -> bool {
        let (settings, age) = self.deciding_setting(topic, Setting::RetentionMs);
        age == Setting::RetentionMs && settings.has_default_retention()
    }

    /// The topic whose retention settings apply to this one.
    fn retention_source<'a>(&'a self, topic: &'a Topic) -> &'a Topic {
        let source = source_name(&topic.name).and_then(|name| self.names.get(&name_key(name)));
        source.map_or(topic, |source| &self.topics[source])
    }

    /// How long a topic keeps its messages.
    #[must_use]
    pub fn retention(&self, topic: &Topic) -> Retention {
        let (settings, age) = self.deciding_setting(topic, Setting::RetentionMs);
        Retention {
            ms: settings.get(age),
            bytes: settings.get(Setting::RetentionBytes),
            keep_settled: settings.get(Setting::KeepSettled) != 0,
        }
    }

    /// The spacing of marks in a topic's partitions.
    pub(crate) fn mark_steps(&self, topic: &Topic) -> MarkSteps {
        let defaults = self.defaults.as_ref().unwrap_or(&Defaults::BUILD);
        self.retention(topic).mark_steps(defaults.segment_max_bytes)
    }

    /// The sequence below which a partition's messages may be trimmed at `time`; `None` if there is nothing new to trim.
    #[must_use]
    pub fn trim_target(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        time: ClusterTime,
        pace: TrimPace,
    ) -> Option<Seq> {
        let found = self.topics.get(&topic)?;
        let retention = self.retention(found);
        let number = partition.index();
        let state = found.partitions.get(number)?;
        let now = self.now_at(found, time);

        let beyond = self.age_target(found, number, now).max(retention.beyond_bytes(state));
        let settled = || self.settled_target(found, number, now, pace).max(self.evicted_target(found, number));
        let settled = (!retention.keep_settled).then(settled).flatten();
        let uncopied = self.links_from(found).map(|link| link.partitions[number].position);
        let uncopied = uncopied.chain(self.forwarding.get(&(topic, partition)).copied());
        beyond.max(settled).map(|below| uncopied.fold(below, Seq::min)).filter(|below| *below > state.kept.first_seq)
    }

    /// The target of a `Trim` of a partition at `time`; `None` if it would change nothing. A group's purge or seek must
    /// finish first.
    #[must_use]
    pub fn trimmable(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        time: ClusterTime,
        pace: TrimPace,
    ) -> Option<Seq> {
        let Some(below) = self.trim_target(topic, partition, time, pace) else {
            let found = self.topics.get(&topic)?;
            let stored = found.partitions.get(partition.index())?;
            return Some(self.history_target(topic, partition.index(), time))
                .filter(|below| *below > stored.kept.history_from);
        };
        let (found, number) = (&self.topics[&topic], partition.index());
        let mut lowest = below;
        for id in found.groups.values() {
            let group = &self.groups[id].partitions[number];
            if group.kept_from() < below && !group.is_repositioning() {
                return Some(below);
            }
            lowest = lowest.min(group.kept_from());
        }
        (lowest > found.partitions[number].kept.first_seq).then_some(below)
    }

    /// The lowest sequence of a partition whose record is still needed: the first retained message, or a lower one that
    /// is under its last lease in some group or is pinned as the source of a redriven message. Such a message outlasts
    /// retention until its lease or pin ends.
    #[must_use]
    pub fn needed_from(&self, topic: TopicIncarnation, partition: Partition) -> Option<Seq> {
        let found = self.topics.get(&topic)?;
        let state = found.partitions.get(partition.index())?;
        let kept = state.lowest_pin().into_iter().fold(state.kept.first_seq, Seq::min);
        let groups = found.groups.values().filter_map(|id| self.groups.get(id)?.partitions.get(partition.index()));
        Some(groups.filter_map(|group| group.lowest_offered()).fold(kept, Seq::min))
    }

    /// The sequence below which messages may be trimmed for their age.
    fn age_target(&self, topic: &Topic, number: usize, now: Now) -> Option<Seq> {
        let mut below = self.retention(topic).beyond_age(&topic.partitions[number], now.cluster)?;
        if self.has(Rule::RetentionFollowsSchedule) {
            below = self.bound_by_delays(topic, number, below, now);
        }
        if self.has(Rule::DefaultsKeepUnfinishedWork) {
            below = self.unfinished(topic, number, now).iter().map(|(_, stop)| stop.seq()).fold(below, Seq::min);
        }
        if self.keeps_jobs(topic) && self.has_default_retention(topic) {
            below = below.min(self.retention(topic).first_recent_end(&topic.partitions[number], now.cluster));
        }
        Some(below)
    }

    /// The sequence below which evicted dead letters exceed [`EVICTED_BYTES_MAX`], if no other kind stays and nobody consumes them.
    /// Their source's limit says to drop them, and only an exchange without a target has kept them.
    fn evicted_target(&self, topic: &Topic, number: usize) -> Option<Seq> {
        let stored = &topic.partitions[number];
        if stored.kept.evicted_from == Seq::ZERO || topic.has_read_group {
            return None;
        }

        // Only the preset `amqp` drops dead letters by default, and a retention that the user has set takes its place.
        let is_preset = self.topic_setting_source(topic, Setting::RetentionMs) == Source::Preset;
        if self.retention_source(topic).settings.preset() != Preset::Amqp
            || !is_preset
            || self.retention(topic).bytes != 0
        {
            return None;
        }

        let own = &self.groups[topic.groups.get(DEAD_LETTER_GROUP)?].partitions[number];
        let below = stored.kept.marks.beyond_bytes(stored.bytes, EVICTED_BYTES_MAX);
        below.filter(|_| stored.settled_below(own) >= stored.kept.evicted_from)
    }

    /// The last mark below which every group has settled everything, or the end of a fully settled partition. A topic
    /// without groups has settled nothing.
    fn settled_target(&self, topic: &Topic, number: usize, now: Now, pace: TrimPace) -> Option<Seq> {
        let state = &topic.partitions[number];
        let groups = topic.groups.values().map(|id| &self.groups[id]);
        let settled = if self.has(Rule::RetentionFollowsSchedule) {
            let unsettled = |group: &Group| {
                // Until its TTL has ended, a message that would expire during its delay can still be run now.
                let is_expendable = |it: &Delayed| !self.forwards_expired(group) && has_expired_in_delay(it, now);
                first_unsettled(state, &group.partitions[number], is_expendable)
            };
            groups.map(|group| unsettled(group).map_or(state.last_seq.next(), Stop::seq)).min()?
        } else {
            groups.map(|group| state.settled_below(&group.partitions[number])).min()?
        };

        let is_idle = now.cluster.since_ms(state.kept.stored_at) >= IDLE_MS;
        let is_urgent = pace == TrimPace::Urgent && self.has(Rule::UrgentTrimEmptiesPartition);
        if settled > state.last_seq && (is_idle || is_urgent) {
            return Some(settled);
        }
        state.kept.marks.at_or_below(settled).map(|mark| mark.seq)
    }
}

/// The time that the marks record for a delayed message.
#[inline]
pub(crate) fn marked_time(now: TopicTime, delay_ms: u64, apply_version: u32) -> TopicTime {
    let marks_due_time =
        Rule::RetainUntilDue.is_in_force(apply_version) && !Rule::RetentionFollowsSchedule.is_in_force(apply_version);
    if marks_due_time { now.after_ms(delay_ms) } else { now }
}

/// The most messages that one search passes over, which bounds the work of a `Trim`.
const SCAN_MAX: usize = 256;
/// The newest bytes of evicted dead letters that a partition keeps for a redrive.
const EVICTED_BYTES_MAX: u64 = 16 << 20;
/// The approximate number of marks per segment.
const MARKS_PER_SEGMENT: u64 = 4;
/// The approximate number of marks per retention limit. At most one interval is kept longer than necessary.
const MARKS_PER_LIMIT: u64 = 64;
/// The minimum spacing by size, because a mark itself costs 24 bytes.
const MARK_LEAST_BYTES: u64 = 256;
/// A partition counts as idle after this long without a new message.
const IDLE_MS: u64 = 60_000;
