//! A snapshot reduced to what has changed since an earlier one. A move to another shard sends the earlier one ahead, so that its
//! pause neither copies nor indexes the millions of messages that only wait.
//!
//! The reduced snapshot has the usual layout. Its large tables have only their new and changed rows, and every lease counts as
//! changed. These lists precede it, each with a count (8). They name the rows that have left or changed:
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | entries, uncounted, packed, deferrals | n × 8 each | sequences |
//! | withdrawn | n × 16 | due time and sequence |
//! | intervals, latest | n × 8 each | key hashes; sequences |
//! | sizes | 8, n × 12 | how many of the newest sizes stay; the index among those and the value of each that has changed |

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{KeyHash, Seq, TopicTime};

use super::fields::{Fields, put_list};
use super::{GroupPartitionSnapshot, SnapshotError, sizes, take_due_position};
use crate::collections::chunked::ChunkedMap;
use crate::entries::Entries;
use crate::entry::Entry;
use crate::eviction::sizes::{BacklogSizes, slot_bytes};
use crate::fair::{Fair, Stored};
use crate::group_partition::GroupPartition;
use crate::jobs::Jobs;
use crate::ordering::hot_keys::{Packed, Waiting};
use crate::ordering::ready::ReadySlot;

/// The rows of an earlier state that a reduced snapshot omits, with their indexes. The default has none.
#[derive(Debug)]
pub struct Unchanged {
    /// The earlier state, without its leases and optional parts. Its counters and its lease index are outdated.
    pub(super) group: GroupPartition,
    pub(super) parts: Parts,
    /// The keys whose queues have lost or gained an entry.
    queues: BTreeSet<KeyHash>,
}

/// The optional parts of a state.
#[derive(Debug, Default)]
pub(super) struct Parts {
    pub(super) jobs: Jobs,
    pub(super) sizes: BacklogSizes,
    pub(super) fair: Fair,
}

impl GroupPartitionSnapshot {
    /// Whether this snapshot can be [reduced](Self::reduce) against an earlier snapshot, because both have the same indexes.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        let indexes = |it: &Self| (it.order, it.reordering, it.fair.as_ref().map(|fair| fair.indexed_below));
        indexes(self) == indexes(earlier)
    }

    /// Removes the rows that an earlier snapshot has too, and appends the lists of those that only the earlier one has.
    pub fn reduce(&mut self, earlier: &Self, out: &mut BytesMut) {
        assert!(self.continues(earlier), "the indexes of the earlier snapshot do not fit");

        let keys = self.reduce_entries(earlier, out);
        put_list(out, packed_not_in(&earlier.packed, &self.packed), |out, gone| out.put_u64(gone.seq.get()));
        for waiting in packed_not_in(&std::mem::take(&mut self.packed), &earlier.packed) {
            self.packed.insert(waiting);
        }

        let (mut no_jobs, earlier_jobs) = (Jobs::default(), earlier.jobs.clone().unwrap_or_default());
        let jobs = self.jobs.as_mut().map_or(&mut no_jobs, Arc::make_mut);
        reduce_table(&mut jobs.deferrals, &earlier_jobs.deferrals, out, |seq| [seq.get()]);
        reduce_table(&mut jobs.withdrawn, &earlier_jobs.withdrawn, out, |at| [at.due.get(), at.seq.get()]);

        let earlier_fair = earlier.fair.clone().unwrap_or_default();
        reduce_fair(self.fair.as_deref_mut().unwrap_or(&mut Stored::default()), &earlier_fair, &keys, out);
        sizes::reduce(self, earlier, out);
    }

    /// Returns the keys of the entries that have changed.
    fn reduce_entries(&mut self, earlier: &Self, out: &mut BytesMut) -> BTreeSet<KeyHash> {
        let gone: Vec<_> = entries_not_in(&earlier.entries, &self.entries).collect();
        put_list(out, gone.iter(), |out, (seq, _)| out.put_u64(seq.get()));

        let all = std::mem::take(&mut self.entries);
        entries_not_in(&all, &earlier.entries).for_each(|(seq, entry)| _ = self.entries.insert(seq, entry));
        *self.entries.tenures_mut() = all.tenures().clone();

        let mut uncounted = all.uncounted.table();
        reduce_table(&mut uncounted, &earlier.entries.uncounted.table(), out, |seq| [seq.get()]);
        uncounted.iter().for_each(|(seq, slot)| self.entries.uncounted.insert(*seq, slot_bytes(*slot), false));

        gone.into_iter().chain(self.entries.iter()).map(|(_, entry)| entry.key_hash).collect()
    }
}

/// Reduces a fair group's tables against those of an earlier snapshot.
///
/// A key's row goes with its last entry, so no list names it. The row is also sent if only an entry has changed, because indexing
/// that entry again would reset the key's turn.
fn reduce_fair(fair: &mut Stored, earlier: &Stored, keys: &BTreeSet<KeyHash>, out: &mut BytesMut) {
    let of_entries = keys.iter().filter_map(|key| Some((*key, *fair.keys.get(key)?)));
    fair.keys = rows_not_in(&fair.keys, &earlier.keys).chain(of_entries).collect();

    reduce_table(&mut fair.intervals, &earlier.intervals, out, |key| [key.get()]);
    reduce_table(&mut fair.latest.by_seq, &earlier.latest.by_seq, out, |seq| [seq.get()]);
}

fn reduce_table<K: Ord + Copy, V: Copy + PartialEq, const N: usize>(
    table: &mut ChunkedMap<K, V>,
    earlier: &ChunkedMap<K, V>,
    out: &mut BytesMut,
    numbers: impl Fn(K) -> [u64; N],
) {
    put_list(out, rows_not_in(earlier, table), |out, (key, _)| numbers(key).into_iter().for_each(|it| out.put_u64(it)));
    *table = rows_not_in(table, earlier).collect();
}

impl GroupPartition {
    /// About how many rows a [reduced](GroupPartitionSnapshot::reduce) snapshot can omit. This takes constant time.
    #[must_use]
    pub fn waiting_rows(&self) -> u64 {
        let entries = self.entries.len() - self.lease_index.len();
        let jobs = self.jobs.as_ref().map_or(0, |jobs| jobs.deferrals.len() + jobs.withdrawn.len());
        let sizes = self.backlog_sizes.as_ref().map_or(0, |sizes| sizes.slots().len() / SIZES_PER_ROW);
        (entries + jobs + sizes) as u64 + self.packed.len() + self.intervals() + self.latest_entries()
    }
}

impl Unchanged {
    /// Keeps the rows of an earlier state that are not listed as removed at the front of `fields`.
    ///
    /// # Errors
    /// If the lists are malformed, or do not follow from that state.
    pub fn of(mut group: GroupPartition, fields: &mut Bytes) -> Result<Self, SnapshotError> {
        let parts = Parts {
            jobs: Arc::unwrap_or_clone(group.jobs.take().unwrap_or_default()),
            sizes: *group.backlog_sizes.take().unwrap_or_default(),
            fair: *group.fair.take().unwrap_or_default(),
        };
        let mut rest = Self { group, parts, queues: BTreeSet::new() };

        take_gone(fields, "gone entry", |seq| rest.remove(Seq::new(seq)).is_some())?;
        if let Some(seq) = rest.group.lease_index.messages().find(|seq| rest.group.entries.contains(*seq)) {
            return Err(SnapshotError::Field { field: "unchanged lease", found: seq.get() });
        }
        take_gone(fields, "gone uncounted", |seq| rest.group.entries.uncounted.remove(Seq::new(seq)))?;
        take_gone(fields, "gone packed", |seq| rest.group.packed.take(Seq::new(seq)).is_some())?;

        let Parts { jobs, sizes, fair } = &mut rest.parts;
        take_gone(fields, "gone deferral", |seq| jobs.remove(Seq::new(seq)))?;
        for _ in 0..fields.count("gone withdrawn", 16)? {
            let at = take_due_position(fields)?;
            jobs.withdrawn.remove(&at).ok_or(SnapshotError::Field { field: "gone withdrawn", found: at.seq.get() })?;
        }
        take_gone(fields, "gone interval", |key| fair.set_interval(KeyHash::new(key), None).is_some())?;
        take_gone(fields, "gone latest", |seq| fair.stored.latest.remove(Seq::new(seq)))?;
        sizes::take_changes(fields, sizes)?;
        Ok(rest)
    }

    /// Checks that the unchanged messages lie in the range of the later state, and that no packed one became due after `last_due`.
    pub(super) fn check_within(&self, range: Range<Seq>, last_due: TopicTime) -> Result<(), SnapshotError> {
        let GroupPartition { entries, packed, due_position, .. } = &self.group;
        let first = |among: Range<Seq>| entries.first(among.clone()).or_else(|| packed.first(among));
        let outside = first(Seq::ZERO..range.start).or_else(|| first(range.end..Seq::MAX));

        // They were checked against the earlier due position, so only one that has moved back needs this search.
        let early = packed.iter().take_while(|_| last_due < due_position.due).find(|waiting| waiting.due > last_due);

        match outside.or(early.map(|waiting| waiting.seq)) {
            Some(seq) => Err(SnapshotError::Field { field: "unchanged message", found: seq.get() }),
            None => Ok(()),
        }
    }

    /// Moves the unchanged entries of each changed queue over to the changed ones, because its head may be another now. Retries stay,
    /// because there may be a million, unless one is due and comes first: no other can have been ready, or be so now.
    pub(super) fn reopen_queues(&mut self, changed: &mut Vec<(Seq, Entry)>) {
        if !self.group.key_queues.has_pending() {
            return;
        }

        changed.iter().for_each(|(seq, entry)| self.note_queue(*seq, entry));
        for key in std::mem::take(&mut self.queues) {
            let GroupPartition { key_queues, entries, .. } = &self.group;
            let due = key_queues.pending_of(key).next().filter(|seq| entries.due().get(*seq).is_some());
            let active = key_queues.pending_of(key).filter(|seq| entries.active().contains_key(seq));
            let reopened: Vec<Seq> = active.chain(due).collect();
            changed.extend(reopened.into_iter().filter_map(|seq| Some((seq, self.remove(seq)?))));
        }
        changed.sort_unstable_by_key(|(seq, _)| *seq);
    }

    /// Removes an entry from the indexes, except the lease index, which is rebuilt.
    fn remove(&mut self, seq: Seq) -> Option<Entry> {
        let entry = self.group.entries.remove(seq)?;
        self.note_queue(seq, &entry);

        self.group.key_queues.remove(entry.key_hash, seq);
        self.group.held.remove(&seq);
        self.group.leave_ready(ReadySlot::new(seq, &entry));
        self.parts.fair.remove_ready(seq, &entry);
        self.parts.fair.remove_lease(entry.key_hash, seq);
        self.parts.fair.remove_holder(entry.key_hash, seq);
        Some(entry)
    }

    fn note_queue(&mut self, seq: Seq, entry: &Entry) {
        if self.group.stands_in_queue(entry.key_hash, seq) {
            self.queues.insert(entry.key_hash);
        }
    }
}

impl Default for Unchanged {
    fn default() -> Self {
        Self { group: GroupPartition::new(Seq::FIRST), parts: Parts::default(), queues: BTreeSet::new() }
    }
}

/// Reads a list of numbers. `remove` returns whether it had the row.
fn take_gone(
    fields: &mut Bytes,
    field: &'static str,
    mut remove: impl FnMut(u64) -> bool,
) -> Result<(), SnapshotError> {
    (0..fields.count(field, 8)?).try_for_each(|_| {
        let found = fields.get_u64();
        if remove(found) { Ok(()) } else { Err(SnapshotError::Field { field, found }) }
    })
}

/// The entries that `others` lacks or that differ there.
///
/// Every lease is included, because a lease refers to its member by an index that decoding reassigns.
fn entries_not_in<'a>(entries: &'a Entries, others: &'a Entries) -> impl Iterator<Item = (Seq, Entry)> {
    let leases = entries.active().iter().filter(|(_, entry)| entry.lease().is_some());
    let active = rows_not_in(entries.active(), others.active()).filter(|(_, entry)| entry.lease().is_none());

    let tables = [(entries.retries(), others.retries()), (entries.due(), others.due())].into_iter();
    let retries = tables.flat_map(|(own, other)| difference(own.unshared(other), other.unshared(own), |(seq, _)| *seq));
    leases.map(|(seq, entry)| (*seq, *entry)).chain(active).chain(retries)
}

fn packed_not_in(packed: &Packed, others: &Packed) -> impl Iterator<Item = Waiting> {
    difference(packed.unshared(others), others.unshared(packed), |waiting| (waiting.fact.key_hash, waiting.seq))
}

fn rows_not_in<'a, K: Ord + Copy, V: Copy + PartialEq>(
    table: &'a ChunkedMap<K, V>,
    others: &'a ChunkedMap<K, V>,
) -> impl Iterator<Item = (K, V)> {
    difference(table.unshared(others), others.unshared(table), |(key, _)| *key).copied()
}

/// The items that `others` lacks. Both must ascend by `place`.
fn difference<T: PartialEq, P: Ord>(
    items: impl Iterator<Item = T>,
    others: impl Iterator<Item = T>,
    place: impl Fn(&T) -> P,
) -> impl Iterator<Item = T> {
    let mut others = others.peekable();
    items.filter(move |item| {
        while others.next_if(|other| place(other) < place(item)).is_some() {}
        others.peek() != Some(item)
    })
}

/// This many sizes take about as many bytes as an entry.
const SIZES_PER_ROW: usize = 8;

#[cfg(test)]
mod tests {
    use mortarmq_types::{Attempt, Cause, DeliveryId};
    use proptest::prelude::*;

    use super::*;
    use crate::entry::State;
    use crate::message_index::{DuePosition, MessageMeta};
    use crate::snapshot::tests::{crowded, group};

    fn changes(group: &GroupPartition, earlier: &GroupPartition) -> Bytes {
        let (mut snapshot, mut out) = (group.snapshot(), BytesMut::new());
        snapshot.reduce(&earlier.snapshot(), &mut out);
        snapshot.encode(&mut out);
        out.freeze()
    }

    fn updated(earlier: &GroupPartition, mut changes: Bytes) -> Result<GroupPartition, SnapshotError> {
        let unchanged = Unchanged::of(earlier.clone(), &mut changes)?;
        GroupPartition::decode_around(&mut changes, unchanged)
    }

    /// Adds, forgets, passes or cancels sizes.
    fn change_sizes(group: &mut GroupPartition, (kind, number): (u8, u32)) {
        let end = group.sizes_end().unwrap_or(group.position);
        match kind {
            0..4 => group.add_size(number, number % 3 * u32::from(kind == 0), kind == 1),
            4 => group.limit_sizes(number.into()),
            5 => group.count_in_backlog(group.position.plus(number.into()), number % 2 == 0),
            6 if group.position < end => {
                group.backlog_sizes.as_mut().unwrap().pop(1);
                (group.position, group.replay_end) = (group.position.next(), group.position.next());
                group.delivered += 1;
            }
            7 if number < 5 => group.forget_sizes(),
            _ => {}
        }
    }

    /// Removes a message, and adds it again as a retry (0), packed (1), waiting (2) or not at all. `number` varies its fields.
    fn change_message(group: &mut GroupPartition, (seq, kind, number): (u64, u8, u64)) {
        let seq = Seq::new(seq);
        _ = (group.entries.remove(seq), group.packed.take(seq));

        let fact = MessageMeta { key_hash: KeyHash::new(number % 3), size_bytes: number as u32, expires_at_ms: 0 };
        let waiting = Entry::new(fact, TopicTime::ZERO);
        let retry = Entry {
            attempt: Attempt::new(2),
            cause: Cause::Nacked,
            previous: DeliveryId::new(1),
            state: State::Scheduled { due: TopicTime::new(number) },
            ..waiting
        };
        match kind {
            0 => _ = group.entries.insert(seq, retry),
            1 => _ = group.packed.insert(Waiting { seq, fact, due: TopicTime::ZERO, is_replay: false }),
            2 => _ = group.entries.insert(seq, waiting),
            _ => {}
        }
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn each_changed_message_adds_at_most_80_bytes(
            round in proptest::collection::vec((1..4000_u64, 0..4_u8, 0..9_u64), 0..40),
        ) {
            let mut earlier = GroupPartition::new(Seq::FIRST);
            (1..=2000).for_each(|half| change_message(&mut earlier, (2 * half, (half % 3) as u8, half / 3)));
            let mut group = earlier.clone();
            round.iter().for_each(|change| change_message(&mut group, *change));

            let empty = GroupPartition::new(Seq::FIRST);
            let added_bytes = changes(&group, &earlier).len() - changes(&empty, &empty).len();
            prop_assert!(added_bytes <= 80 * round.len(), "{added_bytes} bytes");
        }

        #[test]
        fn sizes_follow_their_changes(
            rounds in proptest::collection::vec(proptest::collection::vec((0..8_u8, 0..30_u32), 0..40), 1..5),
        ) {
            let mut group = GroupPartition::new(Seq::FIRST);
            for round in rounds {
                let earlier = group.clone();
                round.into_iter().for_each(|step| change_sizes(&mut group, step));
                prop_assert_eq!(updated(&earlier, changes(&group, &earlier)), Ok(group.clone()));
            }
        }
    }

    #[test]
    fn changes_have_golden_bytes() {
        let mut earlier = GroupPartition::new(Seq::FIRST);
        (0..1000).for_each(|_| earlier.add_size(7, 0, false));
        let mut group = earlier.clone();
        group.count_in_backlog(Seq::new(3), false);
        group.add_size(9, 0, false);

        let bytes = format!("{:x}", changes(&group, &earlier));
        let lists = "00000000000003e8 0000000000000001 0000000000000002 80000007".replace(' ', "");
        assert!(bytes.starts_with(&("0".repeat(7 * 16) + &lists)), "{bytes}");
        assert!(bytes.ends_with("02000000000000000100000009"), "{bytes}");
    }

    #[test]
    fn unchanged_messages_must_fit_the_later_state() {
        let refusal = |found| Err(SnapshotError::Field { field: "unchanged message", found });
        let mut earlier = crowded();
        let last = earlier.packed.take(Seq::new(10)).unwrap();
        earlier.due_position = DuePosition { due: TopicTime::new(30), seq: last.seq };
        earlier.packed.insert(Waiting { due: TopicTime::new(20), ..last });

        let mut later = earlier.clone();
        later.replay_end = last.seq;
        assert_eq!(updated(&earlier, changes(&later, &earlier)), refusal(10));

        let mut later = earlier.clone();
        later.due_position.due = TopicTime::new(20);
        assert_eq!(updated(&earlier, changes(&later, &earlier)), Ok(later.clone()));
        later.due_position.due = TopicTime::new(19);
        assert_eq!(updated(&earlier, changes(&later, &earlier)), refusal(10));
    }

    #[test]
    fn changes_to_another_state_are_refused() {
        let (few, more) = (group(), crowded());
        assert!(updated(&few, changes(&few, &more)).is_err());
        assert!(updated(&more, changes(&more, &few)).is_err());
    }
}
