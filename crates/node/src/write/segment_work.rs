//! Translates the effects of a batch into work for the segment writer. A running node and a replay use the same code, so they
//! write the same files.

use bytes::Bytes;
use mortarmq_shard::command::{Chunk, ImportedEvent, ImportedRecord};
use mortarmq_shard::{AppendEffect, Effect, FeedEffect, MessageLocation, PlacedCopy, Rule, State};
use mortarmq_storage::{LedgerRecord, SegmentRecord, TrimBounds};
use mortarmq_types::{Epoch, Partition, Seq, TopicIncarnation, WallTime};

use crate::api::copies::CopyWork;
use crate::api::output::SegmentWork;
use crate::read::recent::Recent;

/// The segment work of one batch.
pub(crate) struct BatchWork {
    items: Vec<SegmentWork>,
    /// The approximate size of the work.
    pub(crate) bytes: u64,
    /// The part of `bytes` that links have copied.
    pub(crate) copied_bytes: u64,
    timestamp: (Epoch, WallTime),
    ticket: u64,
    /// The topic of the last item.
    topic: Option<TopicIncarnation>,
    /// That topic's `retention_bytes`, if it bounds the topic's files.
    limit: Option<u64>,
}

impl BatchWork {
    /// Starts the work that the segment writer will receive under `ticket`, for this many effects.
    pub(crate) fn new(timestamp: (Epoch, WallTime), ticket: u64, effects: usize) -> Self {
        Self {
            items: Vec::with_capacity(effects),
            bytes: 0,
            copied_bytes: 0,
            timestamp,
            ticket,
            topic: None,
            limit: None,
        }
    }

    /// Adds the work of an effect, and caches its records until they are written. `state` is the state after the batch.
    pub(crate) fn add(&mut self, effect: Effect, state: &State, recent: &mut Recent) {
        let (epoch, wall) = self.timestamp;
        match effect {
            Effect::Append(append) => {
                self.enter(append.topic, state);
                self.bytes += append.record.len() as u64;
                self.items.push(SegmentWork::Append(segment_record(&append, epoch, wall)));
                recent.cache(append, epoch, wall, self.ticket);
            }
            Effect::Copy(copy) => {
                self.enter(copy.to.topic, state);
                self.bytes += u64::from(copy.payload_bytes);
                recent.note_copy(copy.to.topic, copy.to.partition, self.ticket);
                self.items.push(SegmentWork::Copy(Box::new(CopyWork::for_dead_letter(*copy, epoch, wall))));
            }
            Effect::Feed(feed) => {
                self.enter(feed.child, state);
                let copied = self.add_feed(&feed, recent);
                self.bytes += copied;
                self.copied_bytes += copied;
            }
            Effect::Link(link) => {
                let seqs = (link.event.first_seq, link.event.count);
                self.add_event((link.topic, link.partition), seqs, link.event.encode(), state);
            }
            Effect::Ledger(ledger) => {
                let seqs = (ledger.event.first_seq, ledger.event.count);
                self.add_event((ledger.topic, ledger.partition), seqs, ledger.event.encode(), state);
            }
            Effect::SegmentBytes(bytes) => self.items.push(SegmentWork::SegmentBytes(bytes)),
            Effect::TopicDeleted(topic) => self.items.push(SegmentWork::DropTopic(topic)),
            Effect::Trim { topic, partition, below, history_below } => {
                let below = TrimBounds { records: below, history: history_below };
                // A replay must roll only where the release that wrote the log did.
                if state.has(Rule::TrimRollsSegment) {
                    self.items.push(SegmentWork::Roll { topic, partition, below });
                }
                self.items.push(SegmentWork::Trim { topic, partition, below });
            }
            Effect::Arriving(topic, arrival) => self.items.push(SegmentWork::BeginArrival(topic, arrival)),
            Effect::Import(chunk) => self.add_chunk(*chunk, recent),
            Effect::Jumped(_, position) => self.timestamp.0 = position.epoch,
            Effect::Deliver(_)
            | Effect::Exported(_)
            | Effect::Adopted(_)
            | Effect::BackgroundWork(_)
            | Effect::GroupDeleted(_)
            | Effect::MemberEnded { .. }
            | Effect::GroupProgressed(_)
            | Effect::Notice(..)
            | Effect::GroupChanged(_)
            | Effect::GroupExpired { .. }
            | Effect::TopicProgressed(_) => {}
        }
    }

    /// The items, in order.
    pub(crate) fn finish(mut self) -> Vec<SegmentWork> {
        self.set_limit(None);
        self.items
    }

    /// Adds the copies of a link, and returns their approximate size. The log holds only references, so each node takes the bytes
    /// from memory if it can, and otherwise has its segment writer read them from the parent.
    fn add_feed(&mut self, feed: &FeedEffect, recent: &mut Recent) -> u64 {
        let (epoch, wall) = self.timestamp;
        let run_end = feed.from.seq.plus(feed.copies.len() as u64);

        let mut bytes = 0;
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
                self.items.push(SegmentWork::Append(record));
                recent.cache(append, epoch, wall, self.ticket);
            } else {
                bytes += u64::from(entry.size_bytes) + size_of::<CopyWork>() as u64;
                self.items.push(SegmentWork::Copy(Box::new(CopyWork::unchanged(from, run_end, record))));
                recent.note_copy(feed.child, partition, self.ticket);
            }
        }
        bytes
    }

    /// Adds the entries that a move brings. They keep their positions, but this shard decides where its files end.
    fn add_chunk(&mut self, chunk: Chunk, recent: &mut Recent) {
        let Chunk { topic, partition, first_seq, retention_bytes, .. } = chunk;
        self.bytes += chunk.bytes();
        self.topic = None;
        self.set_limit((retention_bytes > 0).then_some(retention_bytes));
        recent.note_copy(topic, partition, self.ticket);

        self.items.push(SegmentWork::ContinueAt(topic, partition, first_seq));
        for (offset, imported) in (0..).zip(chunk.records) {
            let ImportedRecord { commit_index, epoch, published_at, key_hash, expires_at_ms, payload_bytes, record } =
                imported;
            self.items.push(SegmentWork::Append(SegmentRecord {
                topic,
                partition,
                seq: first_seq.plus(offset),
                commit_index,
                epoch,
                published_at,
                key_hash,
                payload_bytes,
                expires_at_ms,
                record,
            }));
        }
        for ImportedEvent { first_seq, count, payload } in chunk.events {
            self.items.push(SegmentWork::Ledger(LedgerRecord { topic, partition, first_seq, count, payload }));
        }
    }

    fn add_event(
        &mut self,
        (topic, partition): (TopicIncarnation, Partition),
        (first_seq, count): (Seq, u32),
        payload: Bytes,
        state: &State,
    ) {
        self.enter(topic, state);
        self.bytes += LEDGER_EVENT_BYTES.max(payload.len() as u64);
        self.items.push(SegmentWork::Ledger(LedgerRecord { topic, partition, first_seq, count, payload }));
        let Some(limit) = self.limit else { return };
        let found = &state.topics[&topic];
        let messages = &found.partitions[partition.index()];
        let readers = (found.groups.len() + found.children.len()).max(1) as u64;
        let allowance = messages.last_seq.next().above(messages.kept.first_seq).saturating_mul(readers * HISTORY_BYTES);
        let keep_bytes = limit.max(FILE_BYTES_MIN).saturating_add(allowance);
        self.items.push(SegmentWork::TrimLedger { topic, partition, keep_bytes });
    }

    /// Applies a topic's size limit to the following items.
    fn enter(&mut self, topic: TopicIncarnation, state: &State) {
        if self.topic.replace(topic) != Some(topic) {
            let limit = state.topics.get(&topic).map(|topic| state.retention(topic).bytes);
            // A replay must start its files where the release that wrote the log did.
            self.set_limit(limit.filter(|bytes| *bytes > 0 && state.has(Rule::FilesFollowRetentionBytes)));
        }
    }

    /// Space is freed in whole files, so a topic with a size limit needs files that are small in comparison.
    fn set_limit(&mut self, limit: Option<u64>) {
        if std::mem::replace(&mut self.limit, limit) != limit {
            let bytes = limit.map_or(u64::MAX, |bytes| (bytes / FILES_PER_LIMIT).max(FILE_BYTES_MIN));
            self.items.push(SegmentWork::FileBytesMax(bytes));
        }
    }
}

/// The segment record of an appended message.
fn segment_record(append: &AppendEffect, epoch: Epoch, published_at: WallTime) -> SegmentRecord {
    SegmentRecord {
        topic: append.topic,
        partition: append.partition,
        seq: append.seq,
        commit_index: append.commit_index,
        epoch,
        published_at,
        key_hash: append.key_hash,
        payload_bytes: append.payload_bytes,
        expires_at_ms: append.expires_at_ms,
        record: append.record.clone(),
    }
}

/// The approximate size of a ledger event without a long error text.
const LEDGER_EVENT_BYTES: u64 = 128;
/// The history that each retained message may have in each group, on top of `retention_bytes`: about twenty deliveries.
const HISTORY_BYTES: u64 = 4 << 10;
const FILES_PER_LIMIT: u64 = 4;
const FILE_BYTES_MIN: u64 = 256 << 10;
