//! Reads whole queues from a node's files, for the checks that a history cannot express.

use mortarmq_shard::record::{Record, open_record};
use mortarmq_shard::{MessageLocation, State};
use mortarmq_storage::SegmentReader;
use mortarmq_types::{Partition, Seq};

pub(super) struct StoredRecord {
    /// The index of its queue's name.
    pub(super) queue: usize,
    pub(super) at: MessageLocation,
    pub(super) record: Record,
}

/// Reads every record of those queues that exist.
pub(super) fn read_queues(reader: &SegmentReader, state: &State, names: &[&str]) -> Result<Vec<StoredRecord>, String> {
    let mut records = Vec::new();
    for (queue, name) in names.iter().enumerate() {
        let Some((topic, found)) = state.topic_by_name(name) else { continue };

        for (number, partition) in found.partitions.iter().enumerate() {
            for seq in (1..=partition.last_seq.get()).map(Seq::new) {
                let at = MessageLocation { topic, partition: Partition::from_index(number), seq };
                records.push(StoredRecord { queue, at, record: read(reader, at)? });
            }
        }
    }
    Ok(records)
}

fn read(reader: &SegmentReader, at: MessageLocation) -> Result<Record, String> {
    let read = reader.read_records(at.topic, at.partition, at.seq, at.seq.next(), 0);
    let stored = read.map_err(|error| format!("P4: cannot read {at:?}: {error}"))?.pop();
    stored.and_then(|stored| open_record(&stored.record).ok()).ok_or_else(|| format!("P4: {at:?} is missing"))
}
