//! Unreadable records: their messages are held, neither delivered nor dropped, and the next leader retries them
//! (failure rule 3). A damaged index entry does not hold its message, because the entry is rebuilt from the record.

use std::collections::VecDeque;

use mortarmq_shard::SettleKind;
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_storage::{DamagedRange, IndexEntry, StoredRecord};
use mortarmq_types::{Partition, PathId};

use crate::api::output::ReadJob;
use crate::api::request::Unsent;
use crate::dead_letters::envelope::key_and_size;
use crate::node::Node;
use crate::read::index_ranges::PathPartitionId;

/// A delivery that was not sent because its record cannot be read.
#[derive(Clone, Debug)]
pub(crate) struct HeldBack {
    pub(crate) lease: Unsent,
    /// The error, with file and offset.
    pub(crate) reason: String,
}

/// Held messages that are queued for a retry.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    left: VecDeque<(PathId, Unsent)>,
}

impl Retries {
    /// Queues held messages for a retry.
    pub(crate) fn add(&mut self, held: impl Iterator<Item = (PathId, Unsent)>) {
        self.left.extend(held);
    }
}

impl Node {
    /// Holds messages of a path. Ended leases are skipped: their records may have been removed, which is not corruption.
    pub(crate) fn hold(&mut self, path: PathId, mut held: Vec<HeldBack>) {
        let found = self.shard.state().paths.get(&path);
        let is_live = |lease: &Unsent| {
            let entry = found.and_then(|path| path.partitions.get(lease.partition.index())?.lease_of(lease.seq));
            entry.and_then(|entry| entry.lease()).is_some_and(|live| live.delivery_id == lease.delivery_id)
        };
        held.retain(|held| is_live(&held.lease));
        self.reads.unreadable += held.len() as u64;
        let settles = held.into_iter().map(|held| (held.lease, SettleKind::Hold { error: held.reason }));
        self.add_broker_settles(path, settles);
    }

    /// Queues all held messages for a retry on a new leader, whose disk may be intact or may have been repaired.
    pub(crate) fn begin_retries(&mut self) {
        let paths = self.shard.state().paths.iter();
        let partitions = paths.flat_map(|(id, path)| path.partitions.made().map(|found| (*id, found)));
        let held = partitions.flat_map(|(id, (number, partition))| {
            let partition_number = Partition::from_index(number);
            let lease = move |(seq, delivery_id)| Unsent { partition: partition_number, seq, delivery_id };
            partition.held().map(move |held| (id, lease(held)))
        });
        self.leader_state_mut().retries.left = held.collect();
    }

    /// Adds some of the retries to the open batch; the rest join later batches.
    pub(crate) fn add_retries(&mut self) {
        let mut budget = ITEMS_MAX;
        while budget > 0 && !self.batch().is_full() {
            let left = &mut self.leader_state_mut().retries.left;
            let Some(&(path, _)) = left.front() else { return };
            let of_path = left.iter().take(budget).take_while(|(of, _)| *of == path).count();
            let tried: Vec<_> = left.drain(..of_path).map(|(_, lease)| (lease, SettleKind::Resume)).collect();
            budget -= of_path;
            self.add_broker_settles(path, tried.into_iter());
        }
    }

    /// Falls back to reading records when the index is unreadable at a lagging path's position.
    pub(crate) fn read_index_from_records(&mut self, key: PathPartitionId) {
        let (id, partition) = key;
        let Some(topic) = self.shard.state().topic_read_by(id) else { return };
        let Some(from) = self.reads.ranges.next_unread(key) else { return };
        // A record does not hold its expiry time, and a copy would lose it for good, so a link skips no intact index entry.
        let count = if self.shard.state().links.get(id).is_some() { 1 } else { RECORDS_MAX };
        let job = ReadJob::Records { topic, partition, from, to: from.plus(count), max_bytes: RECORDS_BYTES };
        let ticket = self.read(self.writes.segments().last_ticket(), job);
        self.reads.ranges.reading_records(ticket, key, from);
        // The records serve this read; repair the index for later ones.
        self.request_repair(DamagedRange::Records { topic, partition, seq: from }, None);
    }
}

/// Rebuilds index entries from records, stopping at the first record that cannot be decoded.
pub(crate) fn index_of(records: &[StoredRecord]) -> Vec<IndexEntry> {
    let entry = |stored: &StoredRecord| {
        let (key_hash, payload_bytes) = key_and_size(&stored.record)?;
        Some(IndexEntry { seq: stored.seq, key_hash, payload_bytes, expires_at_ms: 0 })
    };
    records.iter().map_while(entry).collect()
}

/// The limits of one fallback read, which is likely to extend a few entries past the damaged part of the index.
const RECORDS_MAX: u64 = 256;
const RECORDS_BYTES: u64 = 1 << 20;
