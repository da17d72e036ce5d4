//! Checkpoint encoding of a group in a partition.
//!
//! Only non-derivable data is stored. All indexes (deadlines, holders, due times, ready messages, key queues, settle ages) are
//! rebuilt on load, so corruption cannot make an index disagree with its entries. Equal states encode to equal bytes. Numbers are
//! big-endian and times are in ms. There is no checksum here: the enclosing section of the shard snapshot has one.
//!
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | version | 1 | 1; from apply version 3 on, 2 once a single message was changed, or 3 with queue limits; from apply version 4 on, 4 if it is fair or has superseded a message; from apply version 5 on, 5 if it is fair | a layout that this build would misread (P11) |
//! | order | 1 | 0 none, 1 by key; 2 and 3 likewise, while changing to that order | spurious or missing key queues (P8) |
//! | start | 8 | first sequence that the group must deliver, at least 1 | counters that start elsewhere (P9) |
//! | position | 8 | all sequences below were offered, dropped or skipped | messages skipped or offered again as new (P4, P10) |
//! | replay_end | 8 | highest position ever, ≥ `position` | a truncated replay; first deliveries reported as replays (P7) |
//! | due | 8 | due position: cluster time of the last due message passed, or 0 | a delayed message due twice or never (P4) |
//! | due_seq | 8 | sequence of that message | as above |
//! | due_start | 8 | the schedule below is settled or never enqueued; in start..=position | delivering a dropped message (P6) |
//! | delayed | 8 | messages of due_start..position in the partition's schedule after the due position | as above (P9) |
//! | delivered | 8 | messages acked | a lost entry: see the balance below (P9) |
//! | dropped | 7 × 8 | messages dropped by a documented rule, by reason number; one more in each later version | decreasing counters (P10) |
//! | dlq | 8 | messages moved to the dead-letter topic | as above |
//! | again | 8 | messages that were enqueued again | as above |
//! | retries | 7 × 8 | redeliveries, by cause number; 0 for `first` | decreasing counters (P10) |
//! | entry count | 8 | number of entries | truncated entries |
//! | entries | n | unsettled messages that were offered or became due, by ascending sequence | a lost message (P4) |
//! | packed key count | 8 | number of keys, which follow by ascending hash | truncated messages |
//! | packed | n | per key: hash (8), count (8), packed messages by ascending sequence | loss (P4) or reordering in a key (P8) |
//! | run count | 8 | number of runs | truncated runs |
//! | runs | n × 33 | settles that may be repeated, by ascending delivery id | a repeated ack rejected after a restart (P6) |
//! | mark count | 8 | number of marks; from apply version 5 on, with bit 63 set, of ranges: each has a start and an end | truncated marks |
//! | marks | n × 8 | sequences ≥ `position` settled singly or since a seek back, ascending | offering a settled message (P6) |
//! | reposition | 1 | reposition in progress: 0 none, 1 purge, 2 seek forwards, 3 seek backwards | a purge that stops halfway (P4) |
//! | to | 8 | during a reposition only: its target | as above |
//! | from | 8 | during a reposition only: all sequences below were processed | as above |
//! | reordering | 8 | if `order` is 2 or 3: the new order applies below, the old one from here | reordering in a key (P8) |
//! | source count | 8 | number of sources | truncated sources |
//! | sources | n × 16 | redriven entries and their dead letters, by ascending sequence | a payload deleted while unsettled (P4) |
//! | kept_from | 8 | retention dropped all below, except leases; ≤ `due_start` | a dropped message enqueued again (P6, P10) |
//! | parts | 1 | from version 3 on: bit 0 if jobs follow, bit 1 if sizes do, bit 2 if their omissions do, bit 3 if keys do |  |
//! | jobs | n | from version 2 on: see `snapshot/jobs.rs` | a lost cancel or due time (P4, P6) |
//! | sizes | 8 + n × 4 | of the messages from `position` on; bit 31 is set unless it is ready | a byte limit that drifts |
//! | omissions | 8, 8 + n × 4, 8 + n × 12 | the messages before the first size; the uncounted bytes of the newest messages, and of passed ones | as above |
//! | keys | n | from version 4 on: see `snapshot/fair.rs` | a limit per key that a restart resets |
//!
//! Balance: delivered + dropped + dlq + entries + packed + delayed = replay_end − start + again − messages still to be replayed.
//!
//! # Entry
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | seq | 8 | the message's sequence, in start..replay_end | |
//! | key_hash | 8 | hash of its key; 0 if none | a later message of the key overtaking it (P8) |
//! | size_bytes | 4 | size of key, headers and value in bytes | a miscounted byte window |
//! | expires_at | 8 | cluster time; 0 = never; from apply version 6 on, all ones if it has begun | delivery after the TTL; a job dropped halfway (P4) |
//! | fell_due | 8 | cluster time, ≤ `due` in version 1; 0 unless waiting, delayed and never delivered | being overtaken within its key (P8) |
//! | attempt | 4 | the current or next attempt, at least 1 | a reset attempt count |
//! | cause | 1 | cause number of the current or next delivery | an unexplained delivery (P7) |
//! | previous | 8 | the previous delivery; 0 exactly for the causes `first` and `replayed` | as above (P7) |
//! | given_back | 2 | consecutive releases | a tight redelivery loop |
//! | alone | 1 | from attempt 3 on: 1 if isolated, 64 if exempt; plus 128 if the next field follows | a poison message crashing other work |
//! | first_received | 4 | after a visibility timeout only: lower half of the wall time, not 0 | a time that differs between receives |
//! | state | 1 | 0 waiting, 1 scheduled, 2 leased, 3 held, 4 requeued and 5 deferred (apply version 3) | |
//! | later_key | 8 | deferred only: the key that it joins when it is due; 0 for none | reordering in a key (P8) |
//! | distance | 4 | requeued only: the partition's next sequence at that time minus `seq`, not 0 | a retry that starves others |
//! | acks | 4 | requeued only: lower half of `delivered` at that time | a retry that waits for a whole backlog |
//! | due | 8 | scheduled only: cluster time | a retry that never happens (P4) |
//! | delivery_id | 8 | leased only: newer than `previous`, unique | a late settle applied to this delivery (P5) |
//! | member | 8 | leased only: the holder | a lease that outlives its session |
//! | grant | 1 | leased only: 0 push, 1 pull; plus 128 if exempt | returning credit that was never taken |
//! | deadline | 8 | leased only: lease time | a lease that never ends (P4) or ends early (P5) |
//! | ordered | 1 | leased only: 1 if granted in key order, plus 128 if repeatable, 64 if canceled or 32 if canceled after its run | a key that resumes in the middle of its queue (P8) |
//! | granted_at | 8, 8 | leased only: the command's epoch and commit index | a resend tied to another run of its key (P8) |
//!
//! # Packed message (queued after its key's entries, never delivered)
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | seq | 8 | the message's sequence, in start..replay_end, above the first entry of its key | |
//! | size_bytes | 4 | size of key, headers and value in bytes | a miscounted byte window |
//! | flags | 1 | bit 0: has a TTL; bit 1: was delayed; bit 2: was enqueued again | a wrong cause (P7) |
//! | expires_at | 8 | only with a TTL: cluster time, not 0 | delivery after the TTL |
//! | fell_due | 8 | only if it was delayed: cluster time, 1 to `due` | a different order among keys |
//!
//! # Run
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | first_delivery | 8 | lowest delivery id of the run | |
//! | first_seq | 8 | sequence of that delivery's message, in start..replay_end | a response for the wrong message |
//! | count | 8 | number of deliveries and messages, at least 1 | overlapping runs |
//! | kind | 1 | 0 ack, 1 nack, 2 release, 3 dead letter, 4 transaction (apply version 3) | a settle repeated as another kind |
//! | opened | 8 | cluster time of the oldest settle | a window shorter than a minute |

mod changes;
mod entries;
mod fair;
mod fields;
mod jobs;
mod packed;
mod reposition;
mod restore;
mod sizes;
mod sources;

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use imbl::OrdMap;
use mortarmq_types::{Cause, DeliveryId, Seq, TopicTime};

use self::changes::Parts;
use self::fields::Fields;
use crate::admin::drop_reason::DropReason;
use crate::admin::reposition::Reposition;
use crate::collections::chunked::ChunkedMap;
use crate::collections::marks::Marks;
use crate::entries::Entries;
use crate::entry::Entry;
use crate::eviction::sizes::BacklogSizes;
use crate::fair::Stored;
use crate::group_partition::GroupPartition;
use crate::jobs::Jobs;
use crate::message_index::DuePosition;
use crate::ordering::hot_keys::Packed;
use crate::rules::Order;
use crate::runs::{Kind, Run, Runs};

pub use changes::Unchanged;

/// The newest version of the layout.
pub const SNAPSHOT_VERSION: u8 = 5;

/// An error from decoding a `GroupPartition`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The bytes end inside a field.
    #[error("the data is truncated")]
    TooShort,
    /// This build does not know the format version.
    #[error("unsupported version {found}")]
    UnknownVersion {
        /// The version found.
        found: u8,
    },
    /// A field has an invalid value, or contradicts another field.
    #[error("invalid value {found} in field {field}")]
    Field {
        field: &'static str,
        /// The value found.
        found: u64,
    },
}

impl From<TryGetError> for SnapshotError {
    fn from(_: TryGetError) -> Self {
        Self::TooShort
    }
}

/// A point-in-time snapshot of a group in a partition. It shares entries and runs with the live state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPartitionSnapshot {
    order: Order,
    start: Seq,
    position: Seq,
    replay_end: Seq,
    settled_ahead: Marks,
    reposition: Option<Reposition>,
    reordering: Option<Seq>,
    due_position: DuePosition,
    due_start: Seq,
    delayed: u64,
    kept_from: Seq,
    delivered: u64,
    dropped_by: [u64; DropReason::ALL.len()],
    dlq: u64,
    again: u64,
    retries_by: [u64; Cause::ALL.len()],
    entries: Entries,
    packed: Packed,
    sources: ChunkedMap<Seq, Seq>,
    runs: OrdMap<DeliveryId, Run>,
    jobs: Option<Arc<Jobs>>,
    backlog_sizes: Option<Box<BacklogSizes>>,
    fair: Option<Box<Stored>>,
}

impl GroupPartitionSnapshot {
    /// Appends the state's bytes.
    pub fn encode(&self, out: &mut BytesMut) {
        let version = self.version();
        out.put_u8(version);
        out.put_u8(match (self.order, self.reordering) {
            (Order::None, None) => 0,
            (Order::Key, None) => 1,
            (Order::None, Some(_)) => 2,
            (Order::Key, Some(_)) => 3,
        });
        out.put_u64(self.start.get());
        out.put_u64(self.position.get());
        out.put_u64(self.replay_end.get());
        out.put_u64(self.due_position.due.get());
        out.put_u64(self.due_position.seq.get());
        out.put_u64(self.due_start.get());
        out.put_u64(self.delayed);
        out.put_u64(self.delivered);
        for dropped in self.dropped_by.into_iter().take(drop_reasons(version)) {
            out.put_u64(dropped);
        }
        out.put_u64(self.dlq);
        out.put_u64(self.again);
        for retries in self.retries_by {
            out.put_u64(retries);
        }
        out.put_u64(self.entries.len() as u64);
        for (seq, entry) in self.entries.iter() {
            entries::put(out, seq, &entry, self.entries.tenures());
        }
        packed::put(out, self.packed.iter());
        out.put_u64(self.runs.len() as u64);
        for (first, run) in &self.runs {
            put_run(out, *first, run);
        }
        reposition::put(out, &self.settled_ahead, self.reposition);
        if let Some(from) = self.reordering {
            out.put_u64(from.get());
        }
        sources::put(out, &self.sources);
        out.put_u64(self.kept_from.get());

        self.encode_parts(out, version);
    }

    fn encode_parts(&self, out: &mut BytesMut, version: u8) {
        let has_omissions = self.backlog_sizes.as_ref().is_some_and(|sizes| {
            sizes.unknown > 0 || !sizes.uncounted.is_empty() || !self.entries.uncounted.is_empty()
        });
        if version >= 3 {
            let jobs = u8::from(self.jobs.is_some()) * PART_JOBS;
            let sizes = u8::from(self.backlog_sizes.is_some()) * PART_SIZES;
            let fair = u8::from(self.fair.is_some()) * PART_FAIR;
            out.put_u8(jobs | sizes | fair | (u8::from(has_omissions) * PART_OMISSIONS));
        }
        if let Some(jobs) = &self.jobs {
            jobs::put(out, jobs);
        }
        if let Some(sizes) = &self.backlog_sizes {
            sizes::put(out, sizes, has_omissions.then_some(&self.entries.uncounted));
        }
        if let Some(fair) = &self.fair {
            fair::put(out, fair);
        }
    }

    /// The oldest layout that can hold this state.
    fn version(&self) -> u8 {
        if self.fair.as_ref().is_some_and(|fair| fair.last_isolated.is_some()) {
            return 5;
        }
        if self.fair.is_some() || self.dropped_by[usize::from(DropReason::Superseded.number())] > 0 {
            return 4;
        }
        if self.backlog_sizes.is_some() || self.dropped_by[usize::from(DropReason::Overflow.number())] > 0 {
            return 3;
        }
        if self.jobs.is_some() { 2 } else { 1 }
    }
}

impl GroupPartition {
    /// Takes a snapshot in constant time: it copies only pointers and a few numbers.
    #[must_use]
    pub fn snapshot(&self) -> GroupPartitionSnapshot {
        GroupPartitionSnapshot {
            order: self.order,
            start: self.start,
            position: self.position,
            replay_end: self.replay_end,
            settled_ahead: self.settled_ahead.clone(),
            reposition: self.reposition,
            reordering: self.reordering,
            due_position: self.due_position,
            due_start: self.due_start,
            delayed: self.delayed,
            kept_from: self.kept_from,
            delivered: self.delivered,
            dropped_by: self.dropped_by,
            dlq: self.dlq,
            again: self.again,
            retries_by: self.retries_by,
            entries: self.entries.clone(),
            packed: self.packed.clone(),
            sources: self.sources.clone(),
            runs: self.runs.shared(),
            jobs: self.jobs.clone(),
            backlog_sizes: self.backlog_sizes.clone(),
            fair: self.fair.as_ref().map(|fair| Box::new(fair.stored.clone())),
        }
    }

    /// Decodes a state from the front of `fields` and rebuilds its indexes. The result passes [`Self::check`] for any last
    /// sequence at or above the one that it has [reached](Self::reached).
    ///
    /// # Errors
    /// If [`GroupPartitionSnapshot::encode`] could not have written the bytes. The remainder of `fields` is then unspecified.
    pub fn decode(fields: &mut Bytes) -> Result<Self, SnapshotError> {
        Self::decode_around(fields, Unchanged::default())
    }

    /// As [`Self::decode`], for a [reduced](GroupPartitionSnapshot::reduce) snapshot. Only its own rows are indexed.
    ///
    /// # Errors
    /// Also if the two do not belong together.
    pub fn decode_around(fields: &mut Bytes, mut unchanged: Unchanged) -> Result<Self, SnapshotError> {
        let version = fields.try_get_u8()?;
        if !(1..=SNAPSHOT_VERSION).contains(&version) {
            return Err(SnapshotError::UnknownVersion { found: version });
        }
        let (order, is_reordering) = match fields.try_get_u8()? {
            0 => (Order::None, false),
            1 => (Order::Key, false),
            2 => (Order::None, true),
            3 => (Order::Key, true),
            found => return Err(SnapshotError::Field { field: "order", found: u64::from(found) }),
        };
        let start = Seq::new(fields.u64_in("start", Seq::FIRST.get(), NUMBER_MAX)?);
        let position = Seq::new(fields.u64_in("position", start.get(), NUMBER_MAX)?);
        let replay_end = Seq::new(fields.u64_in("replay_end", position.get(), NUMBER_MAX)?);
        let due_position = take_due_position(fields)?;
        let due_start = Seq::new(fields.u64_in("due_start", start.get(), position.get())?);
        let delayed = fields.u64_in("delayed", 0, position.above(due_start))?;
        let delivered = fields.u64_in("delivered", 0, NUMBER_MAX)?;
        let mut dropped_by = [0; DropReason::ALL.len()];
        for reason in 0..drop_reasons(version) {
            dropped_by[reason] = fields.u64_in("dropped", 0, NUMBER_MAX - dropped_by.iter().sum::<u64>())?;
        }
        let dlq = fields.u64_in("dlq", 0, NUMBER_MAX)?;
        let again = fields.u64_in("again", 0, NUMBER_MAX)?;
        let mut retries_by = [0; Cause::ALL.len()];
        for (cause, retries) in Cause::ALL.iter().zip(&mut retries_by) {
            // A retry never has the cause `first`.
            let most = if *cause == Cause::First { 0 } else { NUMBER_MAX };
            *retries = fields.u64_in("retries", 0, most)?;
        }
        // A deferred message falls due without moving the due position.
        let last_due = if version == 1 { due_position.due } else { TopicTime::MAX };
        let (mut entries, tenures) = self::entries::take(fields, start..replay_end, last_due)?;
        unchanged.check_within(start..replay_end, due_position.due)?;
        unchanged.reopen_queues(&mut entries);
        packed::take(fields, start..replay_end, due_position.due, &mut unchanged.group.packed)?;
        let runs = Runs::restore(take_runs(fields, start, replay_end)?);
        let settled_ahead = reposition::take_marks(fields, position)?;
        let reposition = reposition::take_reposition(fields, position)?;
        let mut group = Self { start, position, replay_end, reposition, order, runs, delivered, ..unchanged.group };
        if is_reordering {
            group.reordering = Some(Seq::new(fields.u64_in("reordering", 0, NUMBER_MAX)?));
        }
        (group.due_position, group.due_start, group.delayed) = (due_position, due_start, delayed);
        (group.dropped_by, group.dlq, group.again, group.retries_by) = (dropped_by, dlq, again, retries_by);
        group.restore(&entries, tenures, settled_ahead)?;
        group.sources = sources::take(fields, &group.entries)?;
        group.kept_from = take_kept_from(fields, &group)?;

        take_parts(fields, version, unchanged.parts, &entries, &mut group)?;
        let fault = group.packed_fault().or_else(|| Some(("deferral", group.deferral_fault()?)));
        match fault.or_else(|| Some(("latest", group.latest_fault()?))) {
            Some((field, seq)) => Err(SnapshotError::Field { field, found: seq.get() }),
            None => Ok(group),
        }
    }
}

/// The number of drop counters in a version of the layout.
const fn drop_reasons(version: u8) -> usize {
    if version < 4 { 6 + version as usize } else { 10 }
}

/// Reads the optional parts at the end.
fn take_parts(
    fields: &mut Bytes,
    version: u8,
    unchanged: Parts,
    entries: &[(Seq, Entry)],
    group: &mut GroupPartition,
) -> Result<(), SnapshotError> {
    let parts = match version {
        1 => 0,
        2 => PART_JOBS,
        _ => fields.try_get_u8()?,
    };
    let known = PART_JOBS | PART_SIZES | PART_OMISSIONS | if version >= 4 { PART_FAIR } else { 0 };
    if parts > known || parts & (PART_SIZES | PART_OMISSIONS) == PART_OMISSIONS {
        return Err(SnapshotError::Field { field: "parts", found: parts.into() });
    }

    if parts & PART_JOBS != 0 {
        group.jobs = Some(Arc::new(jobs::take(fields, group.due_position, unchanged.jobs)?));
    }
    if parts & PART_SIZES != 0 {
        sizes::take(fields, parts & PART_OMISSIONS != 0, unchanged.sizes, group)?;
    }
    if parts & PART_FAIR != 0 {
        let mut fair = unchanged.fair;
        let stored = fair::take(fields, version, std::mem::take(&mut fair.stored.latest))?;
        if stored.indexed_below.is_some() && group.reordering.is_some() {
            return Err(SnapshotError::Field { field: "order", found: 2 });
        }
        let fair = group.index_keys(fair, stored, entries);
        group.fair = Some(Box::new(fair.map_err(|key| SnapshotError::Field { field: "keys", found: key.get() })?));
    }
    Ok(())
}

fn put_run(out: &mut BytesMut, first: DeliveryId, run: &Run) {
    out.put_u64(first.get());
    out.put_u64(run.first_seq.get());
    out.put_u64(run.count);
    out.put_u8(match run.kind {
        Kind::Ack => 0,
        Kind::Nack => 1,
        Kind::Release => 2,
        Kind::DeadLetter => 3,
        Kind::Commit => 4,
    });
    out.put_u64(run.opened.get());
}

/// Reads the due position. Its fields are both 0 or both nonzero, because no message has sequence 0.
fn take_due_position(fields: &mut Bytes) -> Result<DuePosition, SnapshotError> {
    let due = TopicTime::new(fields.try_get_u64()?);
    let seq = Seq::new(fields.u64_in("due_seq", 0, NUMBER_MAX)?);
    if (due == TopicTime::ZERO) != (seq == Seq::ZERO) {
        return Err(SnapshotError::Field { field: "due_seq", found: seq.get() });
    }
    Ok(DuePosition { due, seq })
}

/// Reads the retention bound, below which only leased and redriven messages are unsettled.
fn take_kept_from(fields: &mut Bytes, group: &GroupPartition) -> Result<Seq, SnapshotError> {
    let kept_from = Seq::new(fields.u64_in("kept_from", Seq::FIRST.get(), group.due_start.get())?);
    match group.owed_below(kept_from) {
        Some(seq) => Err(SnapshotError::Field { field: "state", found: seq.get() }),
        None => Ok(kept_from),
    }
}

fn take_runs(fields: &mut Bytes, start: Seq, position: Seq) -> Result<Vec<(DeliveryId, Run)>, SnapshotError> {
    let count = fields.count("runs", RUN_BYTES)?;
    let mut runs = Vec::with_capacity(count);
    let mut lowest = 1;
    for _ in 0..count {
        let first = fields.u64_in("first_delivery", lowest, NUMBER_MAX)?;
        let first_seq = Seq::new(fields.u64_in("first_seq", start.get(), position.get() - 1)?);
        let run_count = fields.u64_in("count", 1, position.above(first_seq))?;
        lowest = first + run_count;
        if lowest > NUMBER_MAX + 1 {
            return Err(SnapshotError::Field { field: "count", found: run_count });
        }
        let kind = match fields.try_get_u8()? {
            0 => Kind::Ack,
            1 => Kind::Nack,
            2 => Kind::Release,
            3 => Kind::DeadLetter,
            4 => Kind::Commit,
            found => return Err(SnapshotError::Field { field: "kind", found: u64::from(found) }),
        };
        let opened = TopicTime::new(fields.try_get_u64()?);
        runs.push((DeliveryId::new(first), Run { first_seq, count: run_count, kind, opened }));
    }
    Ok(runs)
}

/// No counter ever reaches this, so a larger value is corruption. The limit keeps the state's arithmetic from overflowing.
const NUMBER_MAX: u64 = 1 << 62;

const PART_JOBS: u8 = 1;
const PART_SIZES: u8 = 2;
const PART_OMISSIONS: u8 = 4;
const PART_FAIR: u8 = 8;
const RUN_BYTES: usize = 8 + 8 + 8 + 1 + 8;

// The layout has seven causes and ten drop reasons. Adding one changes the layout and needs a new version.
const _: () = assert!(Cause::ALL.len() == 7 && DropReason::ALL.len() == 10);

#[cfg(test)]
mod tests;
