//! Executes read jobs, such as payloads for deliveries, peeks and traces.

use bytes::Bytes;
use mortarmq_delivery::Comparison;
use mortarmq_shard::record;
use mortarmq_storage::{LedgerCursor, ReadError, SegmentReader, StoredRecord};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use mortarmq_util::error_chain;

use crate::api::output::{ReadJob, ReadResult};
use crate::envelope::key_and_size;
use crate::history::{JobKey, Outline};
use crate::search::matching_dead_letters;

/// Executes one read. Unreadable or corrupt data yields `Failed` and is never served (P11).
#[must_use]
pub fn read(reader: &SegmentReader, job: &ReadJob) -> ReadResult {
    try_read(reader, job).unwrap_or_else(failed)
}

fn try_read(reader: &SegmentReader, job: &ReadJob) -> Result<ReadResult, ReadError> {
    match *job {
        ReadJob::Records { topic, partition, from, to, max_bytes, ref scattered } => {
            let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
            let mut records = reader.read_records(topic, partition, from, to, max_bytes)?;
            if !scattered.is_empty() && records.first().is_some_and(|first| first.seq == from) {
                let read_one = |seq: &Seq| reader.read_records(topic, partition, *seq, seq.next(), 0).ok()?.pop();
                add_within(&mut records, scattered.iter().filter_map(read_one), max_bytes);
            }
            Ok(ReadResult::Records(records))
        }
        ReadJob::Index { topic, partition, from, max } => {
            reader.read_index(topic, partition, from, max as usize).map(ReadResult::Index)
        }
        ReadJob::RebuiltIndex { topic, partition, from } => {
            reader.rebuild_index(topic, partition, from, key_and_size).map(ReadResult::Index)
        }
        ReadJob::Since { topic, ref ends, time } => {
            let since = |(number, end): (usize, &Seq)| {
                reader.first_since(topic, Partition::from_index(number), Seq::FIRST, *end, time)
            };
            ends.iter().enumerate().map(since).collect::<Result<_, _>>().map(ReadResult::Since)
        }
        ReadJob::Keys { topic, partition, ref pairs, ref cached } => {
            let stored = |seq| Some(read_record(reader, topic, partition, seq).ok()??.record);
            Ok(ReadResult::Keys(compare_keys(pairs, |seq| cached.get(&seq).cloned().or_else(|| stored(seq)))))
        }
        ReadJob::BackgroundWork(ref work) => {
            work.run();
            Ok(ReadResult::Done)
        }
        ReadJob::Piece { ref chunks, max_bytes, ref draft, ref image } => {
            _ = (draft.encoded(), image.as_ref().map(|image| draft.encode_image(image)));
            Ok(ReadResult::Piece(super::piece::read(reader, chunks.clone(), max_bytes)))
        }
        ReadJob::File { ref file, offset, bytes } => reader.read_file(file, offset, bytes).map(ReadResult::File),
        ReadJob::Range { ref range } => reader.read_range_for_repair(range).map(ReadResult::Range),
        ReadJob::Trace { topic, partition, seq } => {
            let record = read_record(reader, topic, partition, seq);
            let mut outline = Outline::default();
            reader
                .visit_ledger(topic, partition, seq, &mut LedgerCursor::default(), |_, payload| outline.add(payload))?;
            Ok(ReadResult::Trace { record, ledger: outline.finish() })
        }
        ReadJob::Status(ref status) => {
            let JobKey { topic, partition, seq, .. } = status.job;
            let record = read_record(reader, topic, partition, seq);
            Ok(status.run(reader).map_or_else(failed, |ledger| ReadResult::Trace { record, ledger }))
        }
        ReadJob::Search(ref search) => Ok(ReadResult::Search(search.run(reader).into())),
        ReadJob::Matching { source, dead_letters, partition, ref range, max_bytes, ref criteria } => {
            let records = reader.read_records(dead_letters, partition, range.start, range.end, max_bytes)?;
            let matches = matching_dead_letters(reader, source, partition, &records, criteria);
            Ok(ReadResult::Matching { records, matches })
        }
        ReadJob::History(ref history) => Ok(history.run(reader).map(Box::new).map_or_else(failed, ReadResult::History)),
    }
}

/// Compares pairs until it has seen [`COMPARED_BYTES_MAX`], so that large messages do not hold up other reads.
fn compare_keys(pairs: &[(Seq, Seq)], record_of: impl Fn(Seq) -> Option<Bytes>) -> Vec<Comparison> {
    let mut bytes = 0;
    let compare = |&(earlier, later): &(Seq, Seq)| {
        if bytes > COMPARED_BYTES_MAX {
            return None;
        }
        let records = record_of(earlier).zip(record_of(later));
        bytes += records.as_ref().map_or(0, |(one, other)| one.len() + other.len());
        let is_same = records.is_some_and(|(one, other)| record::key(&one) == record::key(&other));
        Some(Comparison { earlier, later, is_same })
    };
    pairs.iter().map_while(compare).collect()
}

const COMPARED_BYTES_MAX: usize = 16 << 20;

fn read_record(
    reader: &SegmentReader,
    topic: TopicIncarnation,
    partition: Partition,
    seq: Seq,
) -> Result<Option<StoredRecord>, String> {
    let records = reader.read_records(topic, partition, seq, seq.next(), 0).map_err(|error| error_chain(&error))?;
    Ok(records.into_iter().find(|record| record.seq == seq))
}

fn failed(error: impl std::error::Error) -> ReadResult {
    ReadResult::Failed(error_chain(&error))
}

/// Adds records until `max_bytes` are reached, and sorts all of them.
fn add_within(records: &mut Vec<StoredRecord>, mut more: impl Iterator<Item = StoredRecord>, max_bytes: usize) {
    let mut bytes: usize = records.iter().map(|stored| stored.record.len()).sum();
    while bytes < max_bytes
        && let Some(stored) = more.next()
    {
        bytes += stored.record.len();
        records.push(stored);
    }
    records.sort_unstable_by_key(|stored| stored.seq);
}
