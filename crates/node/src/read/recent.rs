//! Tail cache of the newest records: a consumer that keeps up needs no disk reads, and unwritten records can be sent.
//!
//! # Invariants
//! 1. Every unwritten record is cached, except copies, whose bytes only the segment writer produces; for those the
//!    ticket is tracked. So any record that is not cached can be read from its segment once that ticket is written.
//! 2. Per partition, the records are consecutive and end at the last one appended.

use bytes::Bytes;
use mortarmq_delivery::MessageMeta;
use mortarmq_shard::AppendEffect;
use mortarmq_storage::StoredRecord;
use mortarmq_types::{ClusterTime, Epoch, Partition, Position, Seq, TopicIncarnation, WallTime};
use std::collections::{BTreeMap, VecDeque};

use crate::read::index_ranges::useful;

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
    pub(crate) fn alone(self) -> Self {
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

/// A cached record, with the index entry that a path needs to lease it.
#[derive(Debug)]
struct Kept {
    stored: Stored,
    fact: MessageMeta,
}

/// The newest records of all partitions.
#[derive(Debug)]
pub(crate) struct Recent {
    partitions: BTreeMap<(TopicIncarnation, Partition), VecDeque<Kept>>,
    /// The eviction queue, in append order: each record's partition, and the ticket of the segment work that writes it.
    order: VecDeque<(TopicIncarnation, Partition, u64)>,
    /// For each partition with unwritten copies, the ticket that writes the last one.
    copies: BTreeMap<(TopicIncarnation, Partition), u64>,
    /// The total size of the cached records, including their overhead.
    bytes: u64,
    limit_bytes: u64,
}

/// The overhead per cached record: its two queue entries, spare queue capacity, and the framing around it in the
/// command that carried it.
const COST_BYTES: u64 = 2 * (size_of::<Kept>() + size_of::<(TopicIncarnation, Partition, u64)>()) as u64;

impl Recent {
    pub(crate) fn new(limit_bytes: u64) -> Self {
        let (partitions, order, copies) = (BTreeMap::new(), VecDeque::new(), BTreeMap::new());
        Self { partitions, order, copies, bytes: 0, limit_bytes }
    }

    pub(crate) fn push(
        &mut self,
        topic: TopicIncarnation,
        partition: Partition,
        stored: Stored,
        fact: MessageMeta,
        ticket: u64,
    ) {
        self.bytes += cost(&stored);
        let last_ticket = self.order.back().map_or(0, |(.., ticket)| *ticket);
        assert!(
            ticket >= last_ticket,
            "invariant 1: trimming needs tickets in order, and {ticket} follows {last_ticket}"
        );
        self.order.push_back((topic, partition, ticket));
        let records = self.partitions.entry((topic, partition)).or_default();
        let next = records.back().map_or(stored.seq, |last| last.stored.seq.next());
        assert_eq!(stored.seq, next, "invariant 2: the records of a partition are consecutive");
        records.push_back(Kept { stored, fact });
    }

    /// Caches an appended message. `ticket` names the segment work that writes it.
    pub(crate) fn keep(&mut self, append: AppendEffect, epoch: Epoch, published_at: WallTime, ticket: u64) {
        let position = Position { epoch, commit_index: append.commit_index };
        let stored = Stored { seq: append.seq, position, published_at, record: append.record };
        let (key_hash, size_bytes, expires_at_ms) = (append.key_hash, append.payload_bytes, append.expires_at_ms);
        let fact = MessageMeta { key_hash, size_bytes, expires_at_ms };
        self.push(append.topic, append.partition, stored, fact, ticket);
    }

    /// Records that the segment work `ticket` copies a record into a partition.
    pub(crate) fn note_copy(&mut self, topic: TopicIncarnation, partition: Partition, ticket: u64) {
        self.copies.insert((topic, partition), ticket);
    }

    /// The ticket that must be written before an uncached record of the partition can be read.
    pub(crate) fn needed_ticket(&self, topic: TopicIncarnation, partition: Partition) -> u64 {
        self.copies.get(&(topic, partition)).copied().unwrap_or(0)
    }

    /// Evicts the oldest written records until the cache is within its limit.
    pub(crate) fn trim(&mut self, written_ticket: u64) {
        self.copies.retain(|_, ticket| *ticket > written_ticket);
        while self.bytes > self.limit_bytes {
            let Some(&(topic, partition, ticket)) = self.order.front() else { return };
            if ticket > written_ticket {
                return;
            }
            self.order.pop_front();
            // A deleted topic's records and queue entries were already removed.
            let Some(records) = self.partitions.get_mut(&(topic, partition)) else { continue };
            if let Some(gone) = records.pop_front() {
                self.bytes -= cost(&gone.stored);
            }
        }
    }

    pub(crate) fn drop_topic(&mut self, topic: TopicIncarnation) {
        let gone: Vec<_> = self
            .partitions
            .range((topic, Partition::ZERO)..=(topic, Partition::MAX))
            .map(|(place, records)| (*place, records.iter().map(|kept| cost(&kept.stored)).sum::<u64>()))
            .collect();
        for (place, bytes) in gone {
            self.bytes -= bytes;
            self.partitions.remove(&place);
        }
        self.copies.retain(|(of, _), _| *of != topic);
        // Remove its queue entries too. Below the limit nothing is evicted, so short-lived topics would leak them.
        self.order.retain(|(held, ..)| *held != topic);
    }

    pub(crate) fn get(&self, topic: TopicIncarnation, partition: Partition, seq: Seq) -> Option<&Stored> {
        let records = self.partitions.get(&(topic, partition))?;
        records.get(place_of(records, seq)?).map(|kept| &kept.stored)
    }

    /// The index entries of consecutive messages from `from` on, limited by [`useful`]; `None` if `from` is not cached.
    pub(crate) fn facts(
        &self,
        topic: TopicIncarnation,
        partition: Partition,
        from: Seq,
        most: usize,
        now: ClusterTime,
    ) -> Option<Vec<MessageMeta>> {
        let records = self.partitions.get(&(topic, partition))?;
        let place = place_of(records, from).filter(|place| *place < records.len())?;
        Some(useful(records.range(place..).map(|kept| kept.fact), most, now))
    }

    /// The first cached sequence of a partition.
    pub(crate) fn first(&self, topic: TopicIncarnation, partition: Partition) -> Option<Seq> {
        Some(self.partitions.get(&(topic, partition))?.front()?.stored.seq)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The bytes that a record counts toward the limit.
fn cost(stored: &Stored) -> u64 {
    stored.record.len() as u64 + COST_BYTES
}

/// The index of a sequence in its partition's queue. It may be past the end.
fn place_of(records: &VecDeque<Kept>, seq: Seq) -> Option<usize> {
    let first = records.front()?.stored.seq;
    usize::try_from(seq.get().checked_sub(first.get())?).ok()
}

#[cfg(test)]
mod tests {
    use super::{COST_BYTES, Recent, Stored};
    use bytes::Bytes;
    use mortarmq_delivery::MessageMeta;
    use mortarmq_types::{KeyHash, Partition, Position, Seq, TopicIncarnation, WallTime};

    #[test]
    fn only_what_is_written_is_forgotten() {
        let mut recent = Recent::new(2 * (5 + COST_BYTES));
        let topic = TopicIncarnation::new(1);
        for seq in 1..=5 {
            let stored = Stored {
                seq: Seq::new(seq),
                position: Position::default(),
                published_at: WallTime::ZERO,
                record: Bytes::from_static(b"12345"),
            };
            let fact = MessageMeta { key_hash: KeyHash::NONE, size_bytes: 5, expires_at_ms: 0 };
            recent.push(topic, Partition::ZERO, stored, fact, seq);
        }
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
