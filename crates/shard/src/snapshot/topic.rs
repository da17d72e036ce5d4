//! The snapshot sections of a topic: the topic itself, its partitions and its producers. Its list of groups is derived from their sections,
//! as are its pinned dead letters, which are the sources of the groups' redriven messages. Times are the topic's cluster time in ms unless
//! noted; `told` and due times are delay time.
//!
//! # Topic
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | name | 2 + n | length-prefixed UTF-8, as spelled at creation | two topics with one name |
//! | settings | 1 + n × 9 | count, then (number, value) pairs, ascending; unlisted ones use the default | values out of range |
//! | created_epoch | 8 | leader term at creation | |
//! | created_at | 8 | wall clock at creation, ms since 1970, for display | |
//! | round_robin | 8 | the partition that received the last keyless message | replicas that choose different partitions |
//! | placement | 32 | only if it has moved: see [`families`] | |
//!
//! # Partition (the setting `partitions` gives their count)
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | last_seq | 8 | the last sequence assigned | a reused sequence (P10) |
//! | bytes | 8 | total size of all records; a dead letter or copy counts as its payload plus an empty record | |
//! | fact limit | 8 | maximum number of cached index entries, at least 1 | unbounded memory (failure rule 9) |
//! | fact count | 8 | number of index entries, for the newest messages up to `last_seq` | |
//! | facts | n × 20 | key hash (8), size in bytes (4), expiry (8); oldest first | diverging key order and windows (P8) |
//! | told | 8 | time up to which delayed messages were announced as due | a due message that goes unnoticed (P4) |
//! | delayed count | 8 | number of delayed messages | |
//! | delayed | n × 36 | due time (8), sequence (8), index entry (20); ascending by due, sequence | early or no delivery (P4) |
//! | first_seq | 8 | first retained message; at most `last_seq` + 1 | messages dropped by retention being enqueued again (P10) |
//! | gone_bytes | 8 | size of the records before the last mark at or below `first_seq` | |
//! | stored_at | 8 | when the last message was stored; in version 2, no earlier than any due time | messages dropped too early (P4) |
//! | mark count | 8 | number of marks on retained messages | |
//! | marks | n × 24 | sequence (8), `stored_at` before it (8), bytes before it (8); ascending | as above |
//!
//! # Producers
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | line count | 8 | number of producer streams, which follow by ascending partition and producer | |
//! | partition | 2 | as given in the requests; 65535 if the broker chose | a sequence number matched to the wrong stream (P3) |
//! | producer | 8 | the producer's id, not 0 | as above |
//! | last | 8 | the newest sequence number | a retry stored twice (P3) |
//! | filed | 8 | when the stream was last used | a window that is too short (P3) |
//! | window count | 8 | number of remembered publishes, 1 to `last` | as above |
//! | window | n × 18 | partition (2), sequence (8), content hash (8); oldest first | a response for the wrong message (P3) |
//! | key count | 8 | number of idempotency keys | |
//! | keys | n × 44 | see below; oldest first | a repeat stored twice, or a response for the wrong message (P3) |
//!
//! An idempotency key is: hash (16), partition (2), sequence (8), commit index (8), index within the command (2), first use (8).

pub mod declarations;
pub mod lifetimes;
pub mod parents;
pub mod uniqueness;

use super::head::Head;
use super::section::{self, Body, NUMBER_MAX, Reader, Section, put_settings, put_text};
use super::{SnapshotError, StateSnapshot, families};
use crate::apply::empty_partition;
use crate::idempotency::{FirstUse, IdempotencyKey, Keys};
use crate::names::{check_topic_name_at, source_name};
use crate::producer::{ProducerStream, Producers, Remembered, StreamKey};
use crate::retention::Kept;
use crate::schedule::Schedule;
use crate::settings::{Setting, TopicSettings};
use crate::state::clock::ClockOffsets;
use crate::state::group_partitions::ChangedPartitions;
use crate::state::index_window::IndexWindow;
use crate::state::marks::{Mark, Marks};
use crate::state::queues::lifetime::Lifetime;
use crate::state::{PartitionState, State, Topic};
use bytes::{BufMut, BytesMut};
use mortarmq_delivery::{Delayed, DuePosition, MessageMeta, Now};
use mortarmq_types::{
    CommitIndex, Epoch, KeyHash, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation, TopicTime, WallTime, mutant,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Appends the sections of what only some topics have.
pub(super) fn put_extras(out: &mut BytesMut, snapshot: &StateSnapshot) {
    lifetimes::put(out, snapshot);
    uniqueness::put(out, snapshot);
    declarations::put(out, snapshot);
    parents::put(out, snapshot);
}

pub(super) fn take_extras(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    lifetimes::take(reader, state)?;
    uniqueness::take(reader, state)?;
    declarations::take(reader, state)?;
    parents::take(reader, state)
}

/// Appends the sections of these topics. From version 4 on, that of a topic always has its clock offsets, and then one byte for
/// each partition, which is 0 if that is unused and has no section.
pub(super) fn put_all(out: &mut BytesMut, topics: &BTreeMap<TopicIncarnation, Arc<Topic>>, version: u8) {
    let empty = empty_partition(version.into());
    for (id, found) in topics {
        let is_stored = |partition: &PartitionState| version < 4 || *partition != empty;
        section::put(out, Section::Topic(*id), |out| {
            put(out, found);
            if version >= 4 || found.clock != ClockOffsets::default() {
                families::put_clock(out, found.clock);
            }
            if version >= 4 {
                out.extend(found.partitions.iter().map(|partition| u8::from(is_stored(partition))));
            }
        });
        for (number, partition) in (0..).zip(&found.partitions).filter(|(_, partition)| is_stored(partition)) {
            let place = Section::Partition(*id, Partition::new(number));
            section::put(out, place, |out| {
                put_partition(out, partition);
                if version >= 3 {
                    super::retention::put_partition(out, &partition.kept);
                }
                if version >= 4 {
                    super::retention::put_partition_v4(out, &partition.kept);
                }
                if version >= 5 {
                    super::retention::put_partition_v5(out, &partition.kept);
                    super::retention::put_expiry_order(out, &partition.kept.expiry_order);
                }
                if version >= 6 {
                    super::retention::put_late_ends(out, &partition.kept.late_ends);
                }
            });
        }
        section::put(out, Section::Producers(*id), |out| {
            put_producers(out, &found.producers);
            put_keys(out, &found.keys);
        });
    }
}

fn put(out: &mut BytesMut, topic: &Topic) {
    put_text(out, &topic.name);
    put_settings(out, |setting| topic.settings.get(setting));
    out.put_u64(topic.created_epoch.get());
    out.put_u64(topic.created_at.get());
    out.put_u64(topic.round_robin);
}

/// Decodes a topic without its partitions and producers, which have their own sections.
pub(super) fn take(body: &mut Body, head: &Head) -> Result<Topic, SnapshotError> {
    let name = body.text("name")?;
    if check_topic_name_at(head.layout_version().into(), source_name(&name).unwrap_or(&name)).is_err() {
        return Err(body.wrong("name", name.len() as u64));
    }
    let settings = TopicSettings::new(&TopicSettings::BUILD, &body.settings()?);
    let partitions = partitions_of(&settings);
    let mut topic = Topic {
        name,
        settings,
        created_epoch: Epoch::new(body.u64_in("created_epoch", 0, head.epoch.get())?),
        created_at: WallTime::new(body.u64()?),
        clock: ClockOffsets::default(),
        lifetime: Lifetime::default(),
        partitions: Vec::with_capacity(usize::from(partitions)),
        groups: BTreeMap::new(),
        children: Vec::new(),
        parent: None,
        is_delay_child: false,
        has_ttl: false,
        has_keys: false,
        uniqueness: Default::default(),
        declarations: Default::default(),
        parents: Default::default(),
        has_read_group: false,
        producers: Producers::default(),
        keys: Keys::default(),
        round_robin: body.u64_in("round_robin", 0, u64::from(partitions) - 1)?,
        changed: ChangedPartitions::default(),
        facts: 0,
        delayed: 0,
        schema_version: 0,
        dead_letter_topic: None,
        allowed_sources: None,
    };

    if head.layout_version() >= 4 {
        topic.clock = families::take_clock(body)?;
    } else if head.layout_version() == 3 {
        families::take_topic_clock(body, &mut topic)?;
    }
    Ok(topic)
}

/// The topic's partition count, at least 1.
pub(super) fn partitions_of(settings: &TopicSettings) -> u16 {
    u16::try_from(settings.get(Setting::Partitions)).expect("the setting's range ends at 1024")
}

pub(super) fn put_partition(out: &mut BytesMut, partition: &PartitionState) {
    out.put_u64(partition.last_seq.get());
    out.put_u64(partition.bytes);
    out.put_u64(partition.facts.limit() as u64);
    out.put_u64(partition.facts.len() as u64);
    for fact in partition.facts.iter() {
        put_fact(out, fact);
    }
    out.put_u64(partition.schedule.told().get());
    out.put_u64(partition.schedule.len() as u64);
    for Delayed { at, fact } in partition.schedule.iter() {
        out.put_u64(at.due.get());
        out.put_u64(at.seq.get());
        put_fact(out, &fact);
    }
    put_kept(out, &partition.kept);
}

fn put_kept(out: &mut BytesMut, kept: &Kept) {
    out.put_u64(kept.first_seq.get());
    out.put_u64(kept.gone_bytes);
    out.put_u64(kept.stored_at.get());
    let marks = kept.marks.iter();
    out.put_u64(marks.len() as u64);
    for mark in marks {
        out.put_u64(mark.seq.get());
        out.put_u64(mark.before.get());
        out.put_u64(mark.bytes_before);
    }
}

fn take_kept(body: &mut Body, last_seq: Seq, bytes: u64, head: &Head, now: Now) -> Result<Kept, SnapshotError> {
    let first_seq = Seq::new(body.u64_in("first_seq", 1, last_seq.next().get())?);
    let gone_bytes = body.u64_in("gone_bytes", 0, bytes)?;
    let latest = if head.layout_version() >= 2 { u64::MAX } else { now.cluster.get() };
    let stored_at = TopicTime::new(body.u64_in("stored_at", 0, latest)?);
    let count = body.count("marks", MARK_BYTES)?;
    let mut marks = Vec::with_capacity(count);
    for _ in 0..count {
        let seq = Seq::new(body.u64_in("mark", first_seq.get(), last_seq.get())?);
        let before = TopicTime::new(body.u64_in("mark time", 0, stored_at.get())?);
        marks.push(Mark { seq, before, bytes_before: body.u64_in("mark bytes", gone_bytes, bytes)? });
    }
    let marks = Marks::restore(marks, last_seq).ok_or_else(|| body.wrong("marks", count as u64))?;

    let mut kept = Kept { first_seq, history_from: first_seq, gone_bytes, stored_at, marks, ..Kept::default() };
    if head.layout_version() >= 3 {
        super::retention::take_partition(body, &mut kept, last_seq, now.cluster)?;
    }
    if head.layout_version() >= 4 {
        super::retention::take_partition_v4(body, &mut kept, last_seq)?;
    }
    if head.layout_version() >= 5 {
        super::retention::take_partition_v5(body, &mut kept, last_seq, now.cluster)?;
        kept.expiry_order = super::retention::take_expiry_order(body, last_seq)?;
    }
    if head.layout_version() >= 6 {
        kept.late_ends = super::retention::take_late_ends(body, last_seq, now.cluster)?;
    }
    Ok(kept)
}

fn put_fact(out: &mut BytesMut, fact: &MessageMeta) {
    out.put_u64(fact.key_hash.get());
    out.put_u32(fact.size_bytes);
    out.put_u64(fact.expires_at_ms);
}

fn take_fact(body: &mut Body) -> Result<MessageMeta, SnapshotError> {
    Ok(MessageMeta { key_hash: KeyHash::new(body.u64()?), size_bytes: body.u32()?, expires_at_ms: body.u64()? })
}

fn take_schedule(body: &mut Body, last_seq: Seq, now: Now) -> Result<Schedule, SnapshotError> {
    let told = TopicTime::new(body.u64_in("told", 0, now.delay.get())?);
    let count = body.count("delayed", DELAYED_BYTES)?;
    let mut messages: Vec<Delayed> = Vec::with_capacity(count);
    for _ in 0..count {
        let due = TopicTime::new(body.u64_in("due", 1, u64::MAX)?);
        let at = DuePosition { due, seq: Seq::new(body.u64_in("delayed seq", 1, last_seq.get())?) };
        if messages.last().is_some_and(|before| before.at >= at) {
            return Err(body.wrong("due", due.get()));
        }
        messages.push(Delayed { at, fact: take_fact(body)? });
    }
    Schedule::restore(told, messages).ok_or_else(|| body.wrong("delayed", count as u64))
}

/// Decodes a partition. The delayed messages of an image were `copied` ahead of it.
pub(super) fn take_partition(
    body: &mut Body,
    head: &Head,
    now: Now,
    copied: Option<Schedule>,
) -> Result<PartitionState, SnapshotError> {
    let last_seq = Seq::new(body.u64_in("last_seq", 0, NUMBER_MAX)?);
    let bytes = body.u64_in("bytes", 0, NUMBER_MAX)?;
    let limit = body.u64_in("index entry limit", 1, u64::from(u32::MAX))?;
    let count = body.count("index entries", 20)?;
    let mut facts = Vec::with_capacity(count);
    for _ in 0..count {
        facts.push(take_fact(body)?);
    }
    let limit = usize::try_from(limit).map_err(|_| body.wrong("index entry limit", limit))?;
    let facts =
        IndexWindow::restore(last_seq, limit, facts).ok_or_else(|| body.wrong("index entries", count as u64))?;
    let mut schedule = take_schedule(body, last_seq, now)?;
    match copied {
        Some(copied) if schedule.is_empty() && copied.highest() <= Some(last_seq) => schedule.share(&copied),
        Some(copied) => return Err(body.wrong("delayed", copied.len() as u64)),
        None => {}
    }
    let kept = take_kept(body, last_seq, bytes, head, now)?;
    if let Some(gone) = schedule.first_among(Seq::ZERO..kept.first_seq) {
        return Err(body.wrong("first_seq", gone.seq.get()));
    }
    Ok(PartitionState {
        last_seq,
        bytes,
        facts,
        schedule,
        pins: Default::default(),
        kept,
        uniqueness: Default::default(),
    })
}

pub(super) fn put_producers(out: &mut BytesMut, producers: &Producers) {
    let mut lines = producers.lines();
    mutant!(DedupNotInImage, lines.clear());

    out.put_u64(lines.len() as u64);
    for ((partition, producer), line) in lines {
        out.put_u16(partition.get());
        out.put_u64(producer.get());
        out.put_u64(line.last.get());
        out.put_u64(line.filed.get());
        out.put_u64(line.window.len() as u64);
        for remembered in &line.window {
            out.put_u16(remembered.partition.get());
            out.put_u64(remembered.seq.get());
            out.put_u64(remembered.content_hash);
        }
    }
}

pub(super) fn put_keys(out: &mut BytesMut, keys: &Keys) {
    let all = keys.iter();
    out.put_u64(all.len() as u64);
    for (key, first) in all {
        out.put_u128(key.get());
        out.put_u16(first.partition.get());
        out.put_u64(first.seq.get());
        out.put_u64(first.commit_index.get());
        out.put_u16(first.place);
        out.put_u64(first.at.get());
    }
}

/// Decodes the idempotency keys, given the last sequence of each partition.
pub(super) fn take_keys(body: &mut Body, last_seqs: &[Seq], head: &Head, now: Now) -> Result<Keys, SnapshotError> {
    let count = body.count("keys", KEY_BYTES)?;
    let mut keys = Keys::default();
    let (mut before, mut earliest) = (None, 0);
    for _ in 0..count {
        let key = IdempotencyKey::new(u128::from(body.u64()?) << 64 | u128::from(body.u64()?));
        let partition = Partition::new(body.u16()?);
        let Some(last_seq) = last_seqs.get(partition.index()) else {
            return Err(body.wrong("key partition", u64::from(partition.get())));
        };
        let seq = Seq::new(body.u64_in("key seq", 1, last_seq.get())?);
        let commit_index = CommitIndex::new(body.u64_in("key commit_index", 1, head.commit_index.get())?);
        let place = body.u16()?;
        let at = TopicTime::new(body.u64_in("key at", earliest, now.cluster.get())?);
        let is_known = keys.find(key, at, u64::MAX).is_some();
        if is_known || before.replace((commit_index, place)).is_some_and(|before| before >= (commit_index, place)) {
            return Err(body.wrong("key position", u64::from(place)));
        }
        earliest = at.get();
        keys.remember(key, FirstUse { partition, seq, commit_index, at, place });
    }
    Ok(keys)
}

/// Decodes the producers, given the last sequence of each partition.
pub(super) fn take_producers(body: &mut Body, last_seqs: &[Seq], now: Now) -> Result<Producers, SnapshotError> {
    let count = body.count("producer streams", LINE_LEAST_BYTES)?;
    let mut lines: Vec<(StreamKey, ProducerStream)> = Vec::with_capacity(count);
    for _ in 0..count {
        let partition = Partition::new(body.u16()?);
        if partition != Partition::ANY && partition.index() >= last_seqs.len() {
            return Err(body.wrong("partition", u64::from(partition.get())));
        }
        let key = (partition, ProducerId::new(body.u64_in("producer", 1, u64::MAX)?));
        if lines.last().is_some_and(|(before, _)| *before >= key) {
            return Err(body.wrong("producer", key.1.get()));
        }
        lines.push((key, take_line(body, last_seqs, now)?));
    }
    Ok(Producers::restore(lines))
}

fn take_line(body: &mut Body, last_seqs: &[Seq], now: Now) -> Result<ProducerStream, SnapshotError> {
    let last = ProducerSeq::new(body.u64_in("last", 1, NUMBER_MAX)?);
    let filed = TopicTime::new(body.u64_in("filed", 0, now.cluster.get())?);
    let count = body.count("window", REMEMBERED_BYTES)?;
    if count == 0 || count as u64 > last.get() {
        return Err(body.wrong("window", count as u64));
    }
    let mut window = VecDeque::with_capacity(count);
    for _ in 0..count {
        let partition = Partition::new(body.u16()?);
        // A publish deduplicated by its idempotency key may be in a different partition than its stream's.
        let Some(last_seq) = last_seqs.get(partition.index()) else {
            return Err(body.wrong("window partition", u64::from(partition.get())));
        };
        let seq = Seq::new(body.u64_in("window seq", 1, last_seq.get())?);
        window.push_back(Remembered { partition, seq, content_hash: body.u64()? });
    }
    Ok(ProducerStream { last, window, filed })
}

pub(crate) const KEY_BYTES: usize = 16 + 2 + 8 + 8 + 2 + 8;
const MARK_BYTES: usize = 8 + 8 + 8;
pub(crate) const DELAYED_BYTES: usize = 8 + 8 + 20;
const REMEMBERED_BYTES: usize = 2 + 8 + 8;
const LINE_LEAST_BYTES: usize = 2 + 8 + 8 + 8 + 8 + REMEMBERED_BYTES;
