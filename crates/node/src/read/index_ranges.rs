//! Read-ahead of segment index entries for backlogs. When a group lags beyond the index entries that the state keeps,
//! its `Deliver` commands carry the entries that they need, and so do the `Feed` commands of a link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use mortarmq_delivery::{GroupPartition, GroupRules, MessageMeta};
use mortarmq_shard::IndexRange;
use mortarmq_shard::command::STEPS_MAX;
use mortarmq_types::{GroupId, MonotonicTime, Mutant, Partition, Seq, TopicIncarnation, TopicTime};

use crate::api::output::ReadJob;
use crate::base::Base;
use crate::read::Reads;
use crate::read::scan::{FULL_STEP, Scan};

/// Index entries per read.
pub(crate) const READ_ENTRIES: u32 = 4096;
/// The next read starts when fewer entries than this remain.
const REFILL_BELOW: usize = 2048;
/// How long a reader waits for a peer to repair corrupt data, before it goes on without that.
pub(crate) const REPAIR_WAIT_MS: u64 = 10_000;

/// One group in one partition.
pub(crate) type GroupPartitionId = (GroupId, Partition);

/// Read-ahead of all lagging groups.
#[derive(Debug, Default)]
pub(crate) struct IndexRanges {
    partitions: BTreeMap<GroupPartitionId, Prefetched>,
    scans: BTreeMap<GroupPartitionId, Scan>,
    reads: BTreeMap<u64, PendingRead>,
    /// The tickets of reads that fetch records instead, because the index is damaged.
    record_reads: BTreeSet<u64>,
}

/// An in-flight read.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    key: GroupPartitionId,
    from: Seq,
}

/// The index ranges that a group needs for one receiver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RangeRequest<'a> {
    pub(crate) group: GroupId,
    /// Rotates the partitions.
    pub(crate) turn: u64,
    /// The ranges cover only a little more than this many leasable messages, because all entries are written, synced and reread.
    pub(crate) messages: usize,
    /// Each range needs a command.
    pub(crate) ranges_max: usize,
    pub(crate) lagging: &'a [Partition],
}

/// The consequence of a failed read for its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailedRead {
    /// The index read failed and the group still needs it: read the records instead.
    Index(GroupPartitionId),
    /// The group needs the entries from this sequence on, and neither the index nor the records are readable.
    Records(GroupPartitionId, Seq),
    /// The group has moved meanwhile, and needs another read.
    Repositioned(GroupId),
}

#[derive(Debug, Default)]
struct Prefetched {
    first: Seq,
    entries: VecDeque<MessageMeta>,
    reading: bool,
    /// The last message whose index entry could be read neither from the index nor from its record.
    unreadable: Option<Seq>,
    /// Since when every read of the index has failed.
    damaged_since: Option<MonotonicTime>,
}

impl IndexRanges {
    /// The index entries from `position` on, limited by [`take_leasable`]; `None` if none are cached yet.
    pub(crate) fn range(
        &mut self,
        key: GroupPartitionId,
        position: Seq,
        most: usize,
        now: TopicTime,
    ) -> Option<IndexRange> {
        let ahead = self.partitions.get_mut(&key)?;
        ahead.drop_below(position);
        if ahead.entries.is_empty() || ahead.first != position {
            return None;
        }
        let entries = take_leasable(ahead.entries.iter().copied(), most, now);
        Some(IndexRange { partition: key.1, first: position, facts: entries })
    }

    /// Where the next read starts, for a group at `position` when the state has entries from `base` on; `None` if none is needed.
    pub(crate) fn next_read(&mut self, key: GroupPartitionId, position: Seq, base: Seq) -> Option<Seq> {
        let ahead = self.partitions.entry(key).or_default();
        ahead.drop_below(position);
        if ahead.entries.is_empty() || ahead.first != position {
            ahead.entries.clear();
            ahead.first = position;
        }
        let next = ahead.first.plus(ahead.entries.len() as u64);
        (!ahead.reading && ahead.entries.len() < REFILL_BELOW && next < base).then_some(next)
    }

    /// Records an in-flight index read that starts at `from`.
    pub(crate) fn reading(&mut self, ticket: u64, key: GroupPartitionId, from: Seq) {
        self.partitions.entry(key).or_default().reading = true;
        self.reads.insert(ticket, PendingRead { key, from });
    }

    /// Records an in-flight read of records in place of the index.
    pub(crate) fn reading_records(&mut self, ticket: u64, key: GroupPartitionId, from: Seq) {
        self.reading(ticket, key, from);
        self.record_reads.insert(ticket);
    }

    /// Handles a failed read; `None` if the ticket belongs to another subsystem. A failed read of records has no
    /// fallback, and is retried when the group is next checked.
    pub(crate) fn read_failed(&mut self, ticket: u64) -> Option<FailedRead> {
        let read = self.reads.remove(&ticket)?;
        let record_reads = self.record_reads.remove(&ticket);
        if let Some(ahead) = self.partitions.get_mut(&read.key) {
            ahead.reading = false;
            if record_reads {
                ahead.unreadable = Some(read.from);
            }
        }
        Some(match record_reads {
            _ if self.is_repositioned(read) => FailedRead::Repositioned(read.key.0),
            true => FailedRead::Records(read.key, read.from),
            false => FailedRead::Index(read.key),
        })
    }

    /// Whether a read is in flight for any partition of a group.
    pub(crate) fn is_reading(&self, group: GroupId) -> bool {
        self.partitions.range((group, Partition::ZERO)..=(group, Partition::MAX)).any(|(_, ahead)| ahead.reading)
    }

    /// The group or link, and the partition, that a read in flight is for.
    pub(crate) fn reader_of(&self, ticket: u64) -> Option<GroupPartitionId> {
        self.reads.get(&ticket).map(|read| read.key)
    }

    /// Lets a reader wait at a damaged entry for its repair. Returns `false` once it has waited too long.
    pub(crate) fn await_repair(&mut self, key: GroupPartitionId, seq: Seq, now: MonotonicTime) -> bool {
        let ahead = self.partitions.entry(key).or_default();
        ahead.unreadable = Some(seq);
        now.since_ms(*ahead.damaged_since.get_or_insert(now)) < REPAIR_WAIT_MS
    }

    /// The first sequence whose index entry is not cached.
    pub(crate) fn next_unread(&self, key: GroupPartitionId) -> Option<Seq> {
        let ahead = self.partitions.get(&key)?;
        Some(ahead.first.plus(ahead.entries.len() as u64))
    }

    /// Whether the group now needs a different range than was read. If so it must be woken, because it could not start
    /// another read while this one was in flight. Waking a group that has not moved would only repeat the same read.
    fn is_repositioned(&self, read: PendingRead) -> bool {
        self.next_unread(read.key).is_some_and(|next| next != read.from)
    }

    /// Caches the result of a read, and returns its group and partition if the group should be woken. Entries that do not
    /// continue the cached range are dropped and read again later.
    pub(crate) fn read_done(
        &mut self,
        ticket: u64,
        entries: &[mortarmq_storage::IndexEntry],
    ) -> Option<GroupPartitionId> {
        let read = self.reads.remove(&ticket)?;
        let is_rebuilt = self.record_reads.remove(&ticket);
        let (key, is_repositioned) = (read.key, self.is_repositioned(read));
        let ahead = self.partitions.get_mut(&key)?;
        ahead.reading = false;
        if !is_rebuilt {
            ahead.damaged_since = None;
        }
        ahead.unreadable = entries.is_empty().then_some(read.from);
        for entry in entries {
            let next = ahead.first.plus(ahead.entries.len() as u64);
            if entry.seq == next {
                let expires_at_ms = entry.expires_at_ms;
                ahead.entries.push_back(MessageMeta {
                    key_hash: entry.key_hash,
                    size_bytes: entry.payload_bytes,
                    expires_at_ms,
                });
            }
        }
        (is_repositioned || !entries.is_empty()).then_some(key)
    }

    /// Forgets a group that has caught up or was deleted.
    pub(crate) fn forget(&mut self, key: GroupPartitionId) {
        self.partitions.remove(&key);
    }

    pub(crate) fn forget_group(&mut self, group: GroupId) {
        self.partitions.extract_if((group, Partition::ZERO)..=(group, Partition::MAX), |_, _| true).for_each(drop);
        self.scans.extract_if((group, Partition::ZERO)..=(group, Partition::MAX), |_, _| true).for_each(drop);
    }
}

/// Takes enough index entries to cover `most` leasable messages, up to the step limit of one command. Expired messages
/// do not count toward `most`, because the command only drops them.
fn take_leasable(entries: impl Iterator<Item = MessageMeta>, most: usize, now: TopicTime) -> Vec<MessageMeta> {
    let mut left = most;
    let is_wanted = |entry: &MessageMeta| {
        let is_wanted = left > 0;
        left = left.saturating_sub(usize::from(!entry.has_expired(now)));
        is_wanted
    };
    entries.take(STEPS_MAX as usize).take_while(is_wanted).collect()
}

impl Prefetched {
    /// Drops the entries that the group has passed. If an admin operation moved the group back before the cached range,
    /// drops all of them.
    fn drop_below(&mut self, position: Seq) {
        let gone = usize::try_from(position.above(self.first)).unwrap_or(usize::MAX);
        if gone >= self.entries.len() || (position < self.first && !Mutant::ReadAheadKept.is_on()) {
            self.entries.clear();
            self.first = position;
        } else {
            self.entries.drain(..gone);
            self.first = position;
        }
    }
}

impl Reads {
    /// Records that a command has leased messages of a partition.
    pub(crate) fn note_leased(&mut self, key: GroupPartitionId, count: usize) {
        if let Some(scan) = self.ranges.scans.get_mut(&key) {
            scan.note_leased(count);
        }
    }

    /// Estimates how many messages of the longest range from `position` on can be leased; at least 1.
    pub(crate) fn leasable_per_range(&self, key: GroupPartitionId, position: Seq) -> u64 {
        (FULL_STEP / self.ranges.scans.get(&key).map_or(1, |scan| scan.stride(position))) as u64
    }

    /// Where the next index read starts, for a link that needs `position..end`; `None` if enough is in memory or being read.
    pub(crate) fn next_index_read(
        &mut self,
        topic: TopicIncarnation,
        key: GroupPartitionId,
        position: Seq,
        end: Seq,
    ) -> Option<Seq> {
        if self.recent.get(topic, key.1, position).is_some() {
            self.ranges.forget(key);
            return None;
        }
        self.ranges.next_read(key, position, end)
    }

    /// The message at which a group's last read of index entries failed.
    pub(crate) fn unreadable_index(&self, key: GroupPartitionId) -> Option<Seq> {
        self.ranges.partitions.get(&key)?.unreadable
    }

    /// The number of index entries that some readers hold or are reading.
    pub(crate) fn index_entries_held(&self, is_counted: impl Fn(GroupId) -> bool) -> u64 {
        let held = |ahead: &Prefetched| ahead.entries.len() as u64 + u64::from(ahead.reading) * u64::from(READ_ENTRIES);
        self.ranges.partitions.iter().filter(|((id, _), _)| is_counted(*id)).map(|(_, ahead)| held(ahead)).sum()
    }

    /// Frees the index entries below a link's positions.
    pub(crate) fn forget_index_below(&mut self, id: GroupId, position: impl Fn(Partition) -> Seq) {
        let is_spent = |(_, partition): &GroupPartitionId, ahead: &mut Prefetched| {
            ahead.drop_below(position(*partition));
            ahead.entries.is_empty() && !ahead.reading
        };
        self.ranges.partitions.extract_if((id, Partition::ZERO)..=(id, Partition::MAX), is_spent).for_each(drop);
    }

    /// The index entries from `first` on that are in memory, with their records or from a read.
    pub(crate) fn index_entries(
        &self,
        topic: TopicIncarnation,
        key: GroupPartitionId,
        first: Seq,
    ) -> impl Iterator<Item = MessageMeta> {
        let recent = self.recent.index_entries(topic, key.1, first);
        let ahead = self.ranges.partitions.get(&key).filter(|ahead| recent.is_none() && ahead.first <= first);
        let read = ahead.map(|ahead| ahead.entries.iter().copied().skip(first.above(ahead.first) as usize));
        recent.into_iter().flatten().chain(read.into_iter().flatten())
    }

    /// The first of these index entries, as far as they are in memory. Starts a read if they run low.
    pub(crate) fn read_entries<'a>(
        &'a mut self,
        base: &mut Base,
        topic: TopicIncarnation,
        key: GroupPartitionId,
        among: Range<Seq>,
    ) -> impl Iterator<Item = MessageMeta> + use<'a> {
        if let Some(from) = self.next_index_read(topic, key, among.start, among.end) {
            self.read_index(base, topic, key, from, READ_ENTRIES);
        }
        self.index_entries(topic, key, among.start)
    }

    /// Returns index ranges for a group that lags beyond the state's entries, and starts reads where the cache runs low.
    pub(crate) fn ranges_among(&mut self, base: &mut Base, request: RangeRequest<'_>) -> Vec<IndexRange> {
        let RangeRequest { group: id, turn, messages: mut most, ranges_max, lagging } = request;
        let group = &base.state().groups[&id];
        let topic = group.topic;
        let now = base.state().group_now(id).cluster;
        let rules = group.settings.rules();
        let stored = &base.state().topics[&topic].partitions;
        let describe = |partition: &Partition| {
            let own = &group.partitions[partition.index()];
            (*partition, own.position(), stored[partition.index()].facts.base(), is_blocked(own, &rules))
        };

        let mut lagging: Vec<_> = lagging.iter().map(describe).collect();
        let has_priorities = base.state().topics[&topic].has_priorities();
        if has_priorities {
            lagging.reverse();
        } else if !lagging.is_empty() {
            // Rotate which partition comes first, because the first range gets the most entries.
            let first = usize::try_from(turn % lagging.len() as u64).expect("less than the number of partitions");
            lagging.rotate_left(first);
        }
        // A pull or receive gets only one range, which must not be spent on a partition that cannot use it.
        lagging.sort_by_key(|(.., is_blocked)| *is_blocked);

        let mut ranges = Vec::new();
        for (partition, position, end, is_blocked) in lagging {
            if ranges.len() >= ranges_max || (has_priorities && most == 0 && !ranges.is_empty()) {
                break;
            }
            let key = (id, partition);
            let scan = self.ranges.scans.entry(key).or_insert_with(|| Scan::new(position));
            let stride = if is_blocked { 1 } else { scan.start_range(position, turn) };
            let entries_max = most.max(1).saturating_mul(stride).clamp(RANGE_MIN, FULL_STEP);

            // Records in memory need no read, and may not be written yet.
            if let Some(entries) = self.recent.index_entries(topic, partition, position) {
                let entries = take_leasable(entries, entries_max, now);
                most = most.saturating_sub(entries.len() / stride);
                ranges.push(IndexRange { partition, first: position, facts: entries });
                continue;
            }
            if let Some(from) = self.ranges.next_read(key, position, end) {
                self.read_index(base, topic, key, from, READ_ENTRIES);
            }
            if let Some(range) = self.ranges.range(key, position, entries_max, now) {
                most = most.saturating_sub(range.facts.len() / stride);
                ranges.push(range);
            } else if has_priorities {
                // No command can pass this partition before its read ends, which wakes the group.
                break;
            }
        }
        ranges
    }

    /// Starts reading index entries for a group or link.
    pub(crate) fn read_index(
        &mut self,
        base: &mut Base,
        topic: TopicIncarnation,
        key: GroupPartitionId,
        from: Seq,
        max: u32,
    ) {
        let partition = key.1;
        // Entries that the state has evicted may not be written yet, and reading too early would repeatedly
        // find nothing. A record that is not in memory is either written or a copy in flight, so wait only for
        // copies: written records stay readable while the segment writer waits for disk space.
        let is_written = self.recent.first(topic, partition).is_none_or(|first| from < first);
        let copied = self.recent.needed_ticket(topic, partition);
        let needed = if is_written { copied } else { base.segments.last_ticket() };
        let ticket = self.start(base, needed, ReadJob::Index { topic, partition, from, max });
        self.ranges.reading(ticket, key, from);
    }
}

/// Whether a partition can offer no new message until a settle or the end of a purge or seek.
fn is_blocked(partition: &GroupPartition, rules: &GroupRules) -> bool {
    let is_at_limit = rules.max_in_flight != 0 && partition.in_flight() >= u64::from(rules.max_in_flight);
    is_at_limit || partition.is_repositioning() || !partition.may_offer(rules)
}

/// The minimum entries for each lagging partition, so that one with nothing leasable cannot starve the others.
const RANGE_MIN: usize = 16;

#[cfg(test)]
mod tests {
    use mortarmq_storage::IndexEntry;
    use mortarmq_types::{GroupId, KeyHash, Partition, Seq, TopicTime};

    use super::{FailedRead, IndexRanges};

    /// Index entries whose key hash equals their sequence.
    fn index_entries(seqs: std::ops::Range<u64>) -> Vec<IndexEntry> {
        let entry =
            |seq| IndexEntry { seq: Seq::new(seq), key_hash: KeyHash::new(seq), payload_bytes: 1, expires_at_ms: 0 };
        seqs.map(entry).collect()
    }

    fn keys(ranges: &mut IndexRanges, position: u64) -> Option<(u64, Vec<u64>)> {
        let key = (GroupId::new(1), Partition::ZERO);
        let range = ranges.range(key, Seq::new(position), 10, TopicTime::ZERO)?;
        Some((range.first.get(), range.facts.iter().map(|entry| entry.key_hash.get()).collect()))
    }

    #[test]
    fn p8_prefetched_entries_stay_aligned_after_seek() {
        let (mut ranges, key) = (IndexRanges::default(), (GroupId::new(1), Partition::ZERO));
        let base = Seq::new(1000);
        assert_eq!(ranges.next_read(key, Seq::new(100), base), Some(Seq::new(100)));
        ranges.reading(7, key, Seq::new(100));
        assert_eq!(ranges.read_done(7, &index_entries(100..103)), Some(key));
        assert_eq!(keys(&mut ranges, 100), Some((100, vec![100, 101, 102])));
        assert_eq!(keys(&mut ranges, 101), Some((101, vec![101, 102])));
        // A seek moves the group back, so no cached entry applies.
        assert_eq!(keys(&mut ranges, 50), None);
        assert_eq!(ranges.next_read(key, Seq::new(50), base), Some(Seq::new(50)));
        ranges.reading(8, key, Seq::new(50));
        // Another seek moves it forward while that read is in flight.
        assert_eq!(keys(&mut ranges, 60), None);
        assert_eq!(ranges.read_done(8, &index_entries(50..53)), Some(key));
        assert_eq!(keys(&mut ranges, 60), None);
        assert_eq!(ranges.next_read(key, Seq::new(60), base), Some(Seq::new(60)));
    }

    #[test]
    fn p4_only_moved_group_retries_empty_read() {
        let (key, base) = ((GroupId::new(1), Partition::ZERO), Seq::new(1000));
        // If the group has not moved, the same read would give the same result.
        for (moves_to, is_repositioned) in [(50, false), (60, true), (40, true)] {
            let reading = || {
                let mut ranges = IndexRanges::default();
                assert_eq!(ranges.next_read(key, Seq::new(50), base), Some(Seq::new(50)));
                ranges.reading(7, key, Seq::new(50));
                assert_eq!(ranges.next_read(key, Seq::new(moves_to), base), None, "one read at a time");
                ranges
            };
            let mut ranges = reading();
            assert_eq!(ranges.read_done(7, &[]), is_repositioned.then_some(key), "to {moves_to}");
            assert_eq!(ranges.next_read(key, Seq::new(moves_to), base), Some(Seq::new(moves_to)));
            let failed = if is_repositioned { FailedRead::Repositioned(key.0) } else { FailedRead::Index(key) };
            assert_eq!(reading().read_failed(7), Some(failed), "to {moves_to}");
            let mut ranges = reading();
            ranges.reading_records(7, key, Seq::new(50));
            let failed =
                if is_repositioned { FailedRead::Repositioned(key.0) } else { FailedRead::Records(key, Seq::new(50)) };
            assert_eq!(ranges.read_failed(7), Some(failed), "to {moves_to}");
        }
    }
}
