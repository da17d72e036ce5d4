//! The records of a link's copies. The log holds only references, so each node takes the bytes from memory if it can, and
//! otherwise has its segment writer read them from the parent.

use mortarmq_shard::{AppendEffect, FeedEffect, MessageLocation, PlacedCopy};
use mortarmq_types::{Epoch, WallTime};

use crate::api::output::SegmentWork;
use crate::read::recent::Recent;
use crate::write::copies::CopyWork;
use crate::write::segment_work::segment_record;

/// Adds the segment work of a feed, which `ticket` will write, and returns its approximate size in bytes.
pub(crate) fn add_work(
    feed: &FeedEffect,
    (epoch, wall): (Epoch, WallTime),
    (recent, ticket): (&mut Recent, u64),
    work: &mut Vec<SegmentWork>,
) -> u64 {
    let (mut bytes, run_end) = (0, feed.from.seq.plus(feed.copies.len() as u64));
    for (offset, &PlacedCopy { partition, seq, fact: entry }) in (0..).zip(&feed.copies) {
        let from = MessageLocation { seq: feed.from.seq.plus(offset), ..feed.from };
        let cached = recent.get(from.topic, from.partition, from.seq).map(|stored| stored.record.clone());
        let is_cached = cached.is_some();
        let append = AppendEffect {
            topic: feed.child,
            partition,
            seq,
            commit_index: feed.commit_index,
            key_hash: entry.key_hash,
            payload_bytes: entry.size_bytes,
            expires_at_ms: entry.expires_at_ms,
            record: cached.unwrap_or_default(),
        };
        let record = segment_record(&append, epoch, wall);
        if is_cached {
            bytes += append.record.len() as u64;
            work.push(SegmentWork::Append(record));
            recent.cache(append, epoch, wall, ticket);
        } else {
            bytes += u64::from(entry.size_bytes) + size_of::<CopyWork>() as u64;
            work.push(SegmentWork::Copy(Box::new(CopyWork::unchanged(from, run_end, record))));
            recent.note_copy(feed.child, partition, ticket);
        }
    }
    bytes
}
