//! Records that cannot be read: their messages are held, neither delivered nor dropped, and tried again by the next
//! leader (failure rule 3). A damaged index entry holds nothing: what it says is read from its record.

use std::collections::VecDeque;

use mortarmq_shard::SettleKind;
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::record::{key_hash, open_record};
use mortarmq_storage::{DamagedRange, IndexEntry, StoredRecord};
use mortarmq_types::{Partition, PathId};
use mortarmq_wire::RecordBody;

use crate::api::output::ReadJob;
use crate::api::request::Unsent;
use crate::node::Node;
use crate::read::index_ranges::PathPartitionId;

/// A delivery that did not leave, because its record cannot be read.
#[derive(Clone, Debug)]
pub(crate) struct HeldBack {
    pub(crate) lease: Unsent,
    /// Why, with file and offset.
    pub(crate) reason: String,
}

/// Held messages that are to be tried again.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    left: VecDeque<(PathId, Unsent)>,
}

impl Retries {
    /// Adds some.
    pub(crate) fn add(&mut self, held: impl Iterator<Item = (PathId, Unsent)>) {
        self.left.extend(held);
    }
}

impl Node {
    /// Holds messages of a path. One whose lease has ended meanwhile may have been let go of: then nothing is damaged.
    pub(crate) fn hold(&mut self, path: PathId, mut held: Vec<HeldBack>) {
        let found = self.shard.state().paths.get(&path);
        let is_live = |lease: &Unsent| {
            let entry = found.and_then(|path| path.partitions.get(lease.partition.index())?.lease_of(lease.seq));
            entry.and_then(|entry| entry.lease()).is_some_and(|live| live.delivery_id == lease.delivery_id)
        };
        held.retain(|held| is_live(&held.lease));
        self.reads.unreadable += held.len() as u64;
        let said = held.into_iter().map(|held| (held.lease, SettleKind::Hold { error: held.reason }));
        self.settle_by_itself(path, said);
    }

    /// A new leader tries everything again that was held: its disk may be sound, or may have been mended.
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
            self.settle_by_itself(path, tried.into_iter());
        }
    }

    /// The index of a backlog cannot be read where a path stands: what is needed of it is read from the records.
    pub(crate) fn read_facts_from_records(&mut self, place: PathPartitionId) {
        let (id, partition) = place;
        let Some(path) = self.shard.state().paths.get(&id) else { return };
        let topic = path.topic;
        let Some(from) = self.reads.ranges.next_unread(place) else { return };
        let job = ReadJob::Records { topic, partition, from, to: from.plus(RECORDS_MAX), max_bytes: RECORDS_BYTES };
        let ticket = self.read(self.writes.segments().last_ticket(), job);
        self.reads.ranges.reading_records(ticket, place, from);
        // The records say what is needed now; the index is mended for the next who asks.
        self.want_repair(DamagedRange::Records { topic, partition, seq: from }, None);
    }
}

/// What the index says of records, taken from themselves, up to the first that says nothing.
pub(crate) fn index_of(records: &[StoredRecord]) -> Vec<IndexEntry> {
    let entry = |stored: &StoredRecord| {
        let record = open_record(&stored.record).ok()?;
        let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
        let payload_bytes = u32::try_from(body.payload_len()).ok()?;
        Some(IndexEntry { seq: stored.seq, key_hash: key_hash(body.key()), payload_bytes, expires_at_ms: 0 })
    };
    records.iter().map_while(entry).collect()
}

/// Of records, as much is read at once as is likely to hold a few good index entries more.
const RECORDS_MAX: u64 = 256;
const RECORDS_BYTES: u64 = 1 << 20;
