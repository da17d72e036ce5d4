//! Reads the next piece of a moving family. Every entry passes its checksum, so a move spreads no corruption (P11).

use mortarmq_shard::command::{Chunk, ImportedEvent, ImportedRecord};
use mortarmq_shard::family::LedgerOffset;
use mortarmq_storage::{DamagedRange, IndexEntry, LedgerRecord, ReadError, SegmentReader, StoredRecord};
use mortarmq_types::Seq;
use mortarmq_util::error_chain;

/// Fills the chunks in order. Returns them with the size of what follows.
pub(super) fn read(
    reader: &SegmentReader,
    mut chunks: Vec<Chunk>,
    mut max_bytes: u64,
) -> Result<(Vec<Chunk>, u64), (DamagedRange, String)> {
    let mut remaining_bytes = 0;
    for chunk in &mut chunks {
        let Chunk { topic, partition, first_seq: seq, .. } = *chunk;
        let limit = chunk.bytes() + max_bytes;

        if max_bytes > 0 {
            let range = DamagedRange::Records { topic, partition, seq };
            read_records(reader, chunk, max_bytes).map_err(|error| (range, error_chain(&error)))?;
        }
        remaining_bytes += reader.bytes_from(topic, partition, chunk.end().seq);

        let events = read_events(reader, chunk, limit.saturating_sub(chunk.bytes()));
        remaining_bytes += events.map_err(|error| (ledger_damage(chunk, &error), error_chain(&error)))?;
        max_bytes = limit.saturating_sub(chunk.bytes());
    }
    Ok((chunks, remaining_bytes))
}

fn read_records(reader: &SegmentReader, chunk: &mut Chunk, max_bytes: u64) -> Result<(), ReadError> {
    let records = reader.read_records(chunk.topic, chunk.partition, chunk.first_seq, Seq::MAX, max_bytes as usize)?;
    let Some(first) = records.first() else { return Ok(()) };
    chunk.first_seq = first.seq;
    let index = reader.read_index(chunk.topic, chunk.partition, first.seq, records.len())?;

    for (stored, entry) in records.into_iter().zip(index) {
        // Retention may have removed a segment between two reads.
        if [stored.seq, entry.seq] != [chunk.end().seq; 2] {
            break;
        }

        let StoredRecord { commit_index, epoch, published_at, record, .. } = stored;
        let IndexEntry { key_hash, payload_bytes, expires_at_ms, .. } = entry;
        chunk.records.push(ImportedRecord {
            commit_index,
            epoch,
            published_at,
            key_hash,
            expires_at_ms,
            payload_bytes,
            record,
        });
    }
    Ok(())
}

/// Returns the size of the later events.
fn read_events(reader: &SegmentReader, chunk: &mut Chunk, max_bytes: u64) -> Result<u64, ReadError> {
    let LedgerOffset { file, offset } = chunk.ledger_end;
    let page = reader.read_ledger_page(chunk.topic, chunk.partition, (file, offset), max_bytes)?;

    let event = |LedgerRecord { first_seq, count, payload, .. }| ImportedEvent { first_seq, count, payload };
    chunk.events = page.records.into_iter().map(event).collect();
    chunk.ledger_end = LedgerOffset { file: page.end.0, offset: page.end.1 };
    Ok(page.remaining_bytes)
}

fn ledger_damage(chunk: &Chunk, error: &ReadError) -> DamagedRange {
    let (path, offset) = match error {
        ReadError::Io { path, offset, .. } | ReadError::Corrupt { path, offset, .. } => (path, *offset),
        ReadError::UnknownVersion { path, .. } => (path, 0),
    };
    let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).unwrap_or(chunk.ledger_end.file);

    DamagedRange::Ledger { topic: chunk.topic, partition: chunk.partition, number, offset }
}
