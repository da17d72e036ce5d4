//! Tail cache of the newest records: a consumer that keeps up needs no disk reads, and unwritten records can be sent.
//!
//! # Invariants
//! 1. Every unwritten record is cached, except a copy that only the segment writer can produce, and the records before it
//!    in its partition; for those the ticket is tracked. So any record that is not cached can be read from its segment
//!    once that ticket is written.
//! 2. Per partition, the records are consecutive and end at the last one appended.

use bytes::Bytes;
use mortarmq_delivery::MessageMeta;
use mortarmq_shard::{AppendEffect, MessageLocation};
use mortarmq_storage::StoredRecord;
use mortarmq_types::{Epoch, MonotonicTime, Partition, Position, Seq, TopicIncarnation, WallTime};
use std::collections::{BTreeMap, VecDeque};

/// A stored message.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) seq: Seq,
    /// The position of the command that stored it.
    pub(crate) position: Position,
    pub(crate) published_at: WallTime,
    /// The encoded record.
    pub(crate) record: Bytes,
}

impl Stored {
    /// Copies the record's bytes, so that it does not pin the buffer that it was read into.
    pub(crate) fn detached(self) -> Self {
        Self { record: Bytes::copy_from_slice(&self.record), ..self }
    }
}

impl From<StoredRecord> for Stored {
    fn from(read: StoredRecord) -> Self {
        Self {
            seq: read.seq,
            position: Position { epoch: read.epoch, commit_index: read.commit_index },
            published_at: read.published_at,
            record: read.record,
        }
    }
}

/// A cached record, with the index entry that a group needs to lease it.
#[derive(Debug)]
struct Cached {
    stored: Stored,
    index_entry: MessageMeta,
}

/// The newest records of all partitions.
#[derive(Debug)]
pub(crate) struct Recent {
    partitions: BTreeMap<(TopicIncarnation, Partition), VecDeque<Cached>>,
    /// The eviction queue, in append order: each record's location, and the ticket of the segment work that writes it.
    order: VecDeque<(MessageLocation, u64)>,
    /// The entries that deleted topics have left in `order` since it was last cleaned.
    orphans: usize,
    /// For each partition with unwritten copies, the ticket that writes the last one.
    copies: BTreeMap<(TopicIncarnation, Partition), u64>,
    /// The total size of the cached records, including their overhead.
    bytes: u64,
    limit_bytes: u64,
    /// The time of the first sweep after the last record was added.
    idle_since: Option<MonotonicTime>,
}

/// After this long without a new record, every consumer that keeps up has its messages.
const IDLE_MS: u64 = 500;
/// The size to which an idle cache shrinks.
const IDLE_BYTES: u64 = 1 << 20;

/// The overhead per cached record: its two queue entries, spare queue capacity, and the framing around it in the
/// command that carried it.
const COST_BYTES: u64 = 2 * (size_of::<Cached>() + size_of::<(MessageLocation, u64)>()) as u64;

impl Recent {
    pub(crate) fn new(limit_bytes: u64) -> Self {
        let (partitions, order, copies) = (BTreeMap::new(), VecDeque::new(), BTreeMap::new());
        Self { partitions, order, orphans: 0, copies, bytes: 0, limit_bytes, idle_since: None }
    }

    pub(crate) fn push(
        &mut self,
        topic: TopicIncarnation,
        partition: Partition,
        stored: Stored,
        index_entry: MessageMeta,
        ticket: u64,
    ) {
        self.bytes += stored.record.len() as u64 + COST_BYTES;
        self.idle_since = None;
        let last_ticket = self.order.back().map_or(0, |(.., ticket)| *ticket);
        assert!(
            ticket >= last_ticket,
            "invariant 1: trimming needs tickets in order, and {ticket} follows {last_ticket}"
        );
        self.order.push_back((MessageLocation { topic, partition, seq: stored.seq }, ticket));
        let records = self.partitions.entry((topic, partition)).or_default();
        let next = records.back().map_or(stored.seq, |last| last.stored.seq.next());
        assert_eq!(stored.seq, next, "invariant 2: the records of a partition are consecutive");
        records.push_back(Cached { stored, index_entry });
    }

    /// Caches an appended message. `ticket` names the segment work that writes it.
    pub(crate) fn cache(&mut self, append: AppendEffect, epoch: Epoch, published_at: WallTime, ticket: u64) {
        let position = Position { epoch, commit_index: append.commit_index };
        let stored = Stored { seq: append.seq, position, published_at, record: append.record };
        let (key_hash, size_bytes, expires_at_ms) = (append.key_hash, append.payload_bytes, append.expires_at_ms);
        let index_entry = MessageMeta { key_hash, size_bytes, expires_at_ms };
        self.push(append.topic, append.partition, stored, index_entry, ticket);
    }

    /// Records that the segment work `ticket` copies a record into a partition.
    pub(crate) fn note_copy(&mut self, topic: TopicIncarnation, partition: Partition, ticket: u64) {
        self.copies.insert((topic, partition), ticket);
        // Invariant 2 allows no gap. The entries in `order` stay, and count, until their turn.
        self.bytes -= self.partitions.remove(&(topic, partition)).map_or(0, |records| record_bytes(&records));
    }

    /// The ticket that must be written before an uncached record of the partition can be read.
    pub(crate) fn needed_ticket(&self, topic: TopicIncarnation, partition: Partition) -> u64 {
        self.copies.get(&(topic, partition)).copied().unwrap_or(0)
    }

    /// Evicts the oldest written records until the cache is within its limit.
    pub(crate) fn trim(&mut self, written_ticket: u64) {
        self.copies.retain(|_, ticket| *ticket > written_ticket);
        self.evict(written_ticket, self.limit_bytes);
    }

    /// Frees the memory of a burst of publishes, once it is over and written.
    pub(crate) fn sweep(&mut self, now: MonotonicTime, written_ticket: u64) {
        let is_idle = now.since_ms(*self.idle_since.get_or_insert(now)) >= IDLE_MS;
        let is_written = self.order.back().is_some_and(|(_, ticket)| *ticket <= written_ticket);

        // The margin keeps occasional publishes from resizing the queues each time.
        if is_idle && is_written && self.bytes > 2 * IDLE_BYTES {
            self.evict(written_ticket, IDLE_BYTES);
            self.order.shrink_to_fit();
            self.partitions.values_mut().for_each(VecDeque::shrink_to_fit);
        }
    }

    fn evict(&mut self, written_ticket: u64, limit_bytes: u64) {
        while self.bytes > limit_bytes {
            let Some((oldest, _)) = self.order.pop_front_if(|(_, ticket)| *ticket <= written_ticket) else { return };
            let records = self.partitions.get_mut(&(oldest.topic, oldest.partition));
            let gone = records.and_then(|records| records.pop_front_if(|cached| cached.stored.seq == oldest.seq));
            self.bytes -= COST_BYTES + gone.map_or(0, |cached| cached.stored.record.len() as u64);
        }
    }

    pub(crate) fn drop_topic(&mut self, topic: TopicIncarnation) {
        let gone = self.partitions.extract_if((topic, Partition::ZERO)..=(topic, Partition::MAX), |_, _| true);
        for (_, records) in gone {
            self.bytes -= record_bytes(&records);
            self.orphans += records.len();
        }
        self.copies.retain(|(of, _), _| *of != topic);

        // Below the limit nothing is evicted, so short-lived topics would leak their queue entries. Removing those scans the
        // entries of all topics, so it waits until it pays off.
        let before = self.order.len();
        if self.orphans < before / 4 {
            return;
        }
        self.orphans = 0;
        self.order.retain(|(held, _)| self.partitions.contains_key(&(held.topic, held.partition)));
        self.bytes -= (before - self.order.len()) as u64 * COST_BYTES;
    }

    pub(crate) fn get(&self, topic: TopicIncarnation, partition: Partition, seq: Seq) -> Option<&Stored> {
        let records = self.partitions.get(&(topic, partition))?;
        records.get(index_of(records, seq)?).map(|cached| &cached.stored)
    }

    /// The index entries of consecutive messages from `from` on; `None` if `from` is not cached.
    pub(crate) fn index_entries(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        from: Seq,
    ) -> Option<impl Iterator<Item = MessageMeta>> {
        let records = self.partitions.get(&(topic, partition))?;
        let index = index_of(records, from).filter(|index| *index < records.len())?;
        Some(records.range(index..).map(|cached| cached.index_entry))
    }

    /// The first cached sequence of a partition.
    pub(crate) fn first(&self, topic: TopicIncarnation, partition: Partition) -> Option<Seq> {
        Some(self.partitions.get(&(topic, partition))?.front()?.stored.seq)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

fn record_bytes(records: &VecDeque<Cached>) -> u64 {
    records.iter().map(|cached| cached.stored.record.len() as u64).sum()
}

/// The index of a sequence in its partition's queue. It may be past the end.
fn index_of(records: &VecDeque<Cached>, seq: Seq) -> Option<usize> {
    let first = records.front()?.stored.seq;
    usize::try_from(seq.get().checked_sub(first.get())?).ok()
}

#[cfg(test)]
mod tests {
    use super::{COST_BYTES, IDLE_BYTES, IDLE_MS, MonotonicTime, Recent, Stored};
    use bytes::Bytes;
    use mortarmq_delivery::MessageMeta;
    use mortarmq_types::{KeyHash, Partition, Position, Seq, TopicIncarnation, WallTime};

    const TOPIC: TopicIncarnation = TopicIncarnation::new(1);

    /// Caches a record of five bytes, whose ticket equals its sequence.
    fn push(recent: &mut Recent, seq: u64) {
        let (position, record) = (Position::default(), Bytes::from_static(b"12345"));
        let stored = Stored { seq: Seq::new(seq), position, published_at: WallTime::ZERO, record };
        let index_entry = MessageMeta { key_hash: KeyHash::NONE, size_bytes: 5, expires_at_ms: 0 };
        recent.push(TOPIC, Partition::ZERO, stored, index_entry, seq);
    }

    #[test]
    fn a_copy_from_disk_between_cached_records_evicts_no_later_unwritten_one() {
        let mut recent = Recent::new(0);
        (1..=2).for_each(|seq| push(&mut recent, seq));
        recent.note_copy(TOPIC, Partition::ZERO, 3);
        (4..=5).for_each(|seq| push(&mut recent, seq));
        recent.trim(3);
        assert_eq!((recent.first(TOPIC, Partition::ZERO), recent.bytes()), (Some(Seq::new(4)), 2 * (5 + COST_BYTES)));
    }

    #[test]
    fn burst_is_evicted_once_it_is_over_and_written() {
        let mut recent = Recent::new(u64::MAX);
        let after = |periods| MonotonicTime::new(periods * IDLE_MS);
        recent.sweep(after(0), 0);
        (1..=20_000).for_each(|seq| push(&mut recent, seq));

        recent.sweep(after(1), 20_000);
        recent.sweep(after(2), 19_999);
        assert_eq!(recent.first(TOPIC, Partition::ZERO), Some(Seq::FIRST));

        recent.sweep(after(2), 20_000);
        assert!((IDLE_BYTES / 2..=IDLE_BYTES).contains(&recent.bytes()));
        assert!(recent.order.capacity() < 10_000);
    }

    #[test]
    fn only_written_records_are_evicted() {
        let (mut recent, topic) = (Recent::new(2 * (5 + COST_BYTES)), TOPIC);
        (1..=5).for_each(|seq| push(&mut recent, seq));
        recent.trim(1);
        assert_eq!(recent.first(topic, Partition::ZERO), Some(Seq::new(2)));
        assert!(recent.get(topic, Partition::ZERO, Seq::new(1)).is_none());
        assert_eq!(recent.get(topic, Partition::ZERO, Seq::new(4)).map(|stored| stored.seq), Some(Seq::new(4)));
        recent.trim(5);
        assert_eq!(recent.bytes(), 2 * (5 + COST_BYTES));
        recent.note_copy(topic, Partition::ZERO, 7);
        recent.trim(6);
        assert_eq!(recent.needed_ticket(topic, Partition::ZERO), 7, "a copy is read once it is written");
        recent.trim(7);
        assert_eq!(recent.needed_ticket(topic, Partition::ZERO), 0);
        recent.note_copy(topic, Partition::ZERO, 8);
        recent.drop_topic(topic);
        assert_eq!(recent.needed_ticket(topic, Partition::ZERO), 0);
        assert_eq!((recent.bytes(), recent.order.len()), (0, 0));
    }
}
