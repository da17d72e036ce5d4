//! Unreadable records: their messages are held, neither delivered nor dropped, and the next leader retries them
//! (failure rule 3). A damaged index entry does not hold its message, because the entry is rebuilt from the record.

use mortarmq_calls::Unsent;
use mortarmq_shard::State;
use mortarmq_storage::{DamagedRange, IndexEntry};
use mortarmq_types::{Seq, TopicTime};

use crate::api::output::ReadJob;
use crate::base::Base;
use crate::read::index_ranges::{FailedRead, GroupPartitionId};
use crate::read::{ReadEffect, Reads};

/// A delivery that was not sent because its record cannot be read.
#[derive(Clone, Debug)]
pub(crate) struct HeldBack {
    pub(crate) lease: Unsent,
    /// The error, with file and offset.
    pub(crate) reason: String,
}

impl Reads {
    /// Handles a failed read of a lagging group's index entries.
    pub(super) fn handle_failed(&mut self, base: &mut Base, failed: FailedRead) -> Option<ReadEffect> {
        let ((group, partition), seq) = match failed {
            FailedRead::Repositioned(group) => return Some(ReadEffect::Wake(group)),
            // The records serve this read; the index is repaired for later ones.
            FailedRead::Index(key) => (key, self.read_index_from_records(base, key)?),
            // Neither the index nor the record gives the message's key, so no later message may overtake it (P8, P11).
            FailedRead::Records(key, from) => {
                self.unreadable += 1;
                (key, from)
            }
        };
        let topic = base.state().topic_read_by(group)?;
        Some(ReadEffect::Repair(DamagedRange::Records { topic, partition, seq }))
    }

    /// Starts reading records in place of the index, unless a repair is worth waiting for. Returns the first sequence.
    fn read_index_from_records(&mut self, base: &mut Base, key: GroupPartitionId) -> Option<Seq> {
        let (id, partition) = key;
        let topic = base.state().topic_read_by(id)?;
        let from = self.ranges.next_unread(key)?;

        // No record holds its expiry time, so only a peer is sure to have it. The repair wakes the group, and a link retries.
        let has_ttl = base.state().topics.get(&topic)?.has_ttl;
        if has_ttl && base.has_peers() && self.ranges.await_repair(key, from, base.clock.last_turn()) {
            return Some(from);
        }

        let job = ReadJob::RebuiltIndex { topic, partition, from };
        let ticket = self.start(base, base.segments.last_ticket(), job);
        self.ranges.reading_records(ticket, key, from);
        Some(from)
    }
}

/// Gives an entry that was rebuilt without its expiry time, here or by a restore, the latest one that it can have had.
pub(super) fn bound_lost_expiries(state: &State, (id, partition): GroupPartitionId, entries: &mut [IndexEntry]) {
    let topic = state.topic_read_by(id).and_then(|topic| state.topics.get(&topic));
    let Some(stored) = topic.and_then(|topic| topic.partitions.get(partition.index())) else { return };

    for entry in entries.iter_mut().filter(|entry| entry.expires_at_ms == 0) {
        entry.expires_at_ms = stored.kept.expired_by(entry.seq).map_or(0, TopicTime::get);
    }
}
