//! Prepares a queued batch of leased messages for sending: adds their records, and removes those that must not be sent.

use mortarmq_calls::{Delivery, Unsent};
use mortarmq_delivery::GroupPartition;
use mortarmq_shard::Group;
use mortarmq_shard::record::open_record;
use mortarmq_types::{MonotonicTime, Partition, Seq, TopicIncarnation};

use crate::api::output::ReadJob;
use crate::consume::sends::{Batch, Missing, Slot, Unread};
use crate::engine::Engine;
use crate::envelope::unwrapped;
use crate::read::Reads;
use crate::read::read_ahead::AHEAD_RECORDS;
use crate::read::recent::Stored;
use crate::read::unreadable::HeldBack;

/// Combines a lease with its record, verifying the record's checksum once more before it is sent.
pub(super) fn complete(
    unread: &Unread,
    topic: TopicIncarnation,
    partition: Partition,
    stored: &Stored,
    held: &mut Vec<HeldBack>,
) -> Slot {
    let opened = match unread.location().in_dlq {
        true => unwrapped(&stored.record),
        false => open_record(&stored.record).map_err(|error| error.to_string()),
    };
    let record = match opened {
        Ok(record) => record,
        Err(error) => return unread.unreadable(partition, error, held),
    };
    Slot::Ready(Delivery {
        topic,
        partition,
        seq: unread.lease.seq,
        delivery_id: unread.lease.delivery_id,
        attempt: unread.lease.attempt,
        cause: unread.lease.cause,
        previous: unread.lease.previous,
        lease_until: unread.lease_until,
        send_before: unread.send_before,
        published_at: stored.published_at,
        position: unread.position,
        first_received: unread.lease.first_received,
        record,
        salt: None,
    })
}

/// Whether several members share the records read for a group.
pub(super) fn is_shared(group: Option<&Group>) -> bool {
    group.is_some_and(|group| group.members.len() > 1)
}

/// Whether a group's keys take turns. Its leases then lie anywhere in the backlog, so one read fetches all that a batch lacks, and no more.
pub(super) fn is_scattered(group: Option<&Group>) -> bool {
    group.is_some_and(|group| group.settings.takes_turns())
}

/// Fills a batch from the read-ahead cache. Returns the deliveries whose records are unreadable.
pub(super) fn fill(batch: &mut Batch, reads: &mut Reads, is_shared: bool) -> Vec<HeldBack> {
    let mut held = Vec::new();
    for slot in &mut batch.messages {
        let Slot::Missing(unread) = slot else { continue };
        if unread.location().in_dlq {
            continue;
        }
        if let Some(stored) = reads.ahead.take((batch.group, batch.partition), unread.lease.seq, is_shared) {
            *slot = complete(unread, batch.topic, batch.partition, &stored, &mut held);
        }
    }
    held
}

/// Starts reading records that a batch lacks, and returns the ticket and the expected size.
pub(super) fn start_read(engine: &mut Engine, batch: &Batch, Missing { first, mut to }: Missing) -> (u64, u64) {
    let Batch { mut topic, partition, .. } = *batch;
    let (mut max_bytes, mut scattered) = (READ_BYTES, Vec::new());
    if first.in_dlq {
        // If the topic was deleted, there is nothing to read and no recipient.
        topic = engine.base.state().dead_letters_of(topic).unwrap_or_default();
    } else if is_scattered(engine.base.state().groups.get(&batch.group)) {
        scattered.extend(batch.missing_in_topic().filter(|seq| !(first.seq..to).contains(seq)));
    } else if reads_ahead(engine, batch, first.seq) {
        to = to.plus(AHEAD_RECORDS);
        max_bytes = engine.base.config.read_ahead_bytes;
    }

    let job = ReadJob::Records { topic, partition, from: first.seq, to, max_bytes, scattered };
    let needed_ticket = engine.reads.recent().needed_ticket(topic, partition);
    // A read that waits for the segment writer must not hold up the others, whose acks may free the disk.
    let bytes = if needed_ticket > 0 { 0 } else { read_bytes(batch) };
    (engine.read(needed_ticket, job), bytes)
}

/// The size of a batch's next read. A read returns at least one record.
fn read_bytes(batch: &Batch) -> u64 {
    let first_bytes = batch.missing_sizes().next().unwrap_or(0);
    batch.missing_sizes().sum::<u64>().min(READ_BYTES.max(first_bytes))
}

/// Whether a read from `first` should read ahead: the extra records would reach the group's position, and the missing
/// ones take at most a quarter of `read_ahead_bytes`.
fn reads_ahead(engine: &Engine, batch: &Batch, first: Seq) -> bool {
    let bytes = engine.base.config.read_ahead_bytes;
    let group = engine.base.state().groups.get(&batch.group);
    let position = group.and_then(|group| group.partitions.get(batch.partition.index())).map(GroupPartition::position);
    bytes > 0
        && batch.missing_sizes().sum::<u64>() <= bytes / 4
        && position.is_some_and(|position| position.above(first) <= AHEAD_RECORDS)
        && engine.reads.ahead.has_capacity((batch.group, batch.partition))
}

/// Drops messages whose leases ended while they were queued; they are redelivered under new leases. The leases of
/// messages queued after a held one end together with it (P8).
///
/// A call keeps the leases that expired by `keeps_until`. Its node then sees that the reply is late and receives again,
/// whereas an empty reply would end the wait early. With a `lease_ms` of 0, the call wants such leases.
pub(super) fn drop_ended(batch: &mut Batch, group: Option<&Group>, keeps_until: Option<MonotonicTime>) {
    let partition = group.and_then(|group| group.partitions.get(batch.partition.index()));
    let is_live = |delivery: &Delivery| {
        let entry = partition.and_then(|partition| partition.lease_of(delivery.seq));
        entry.and_then(|entry| entry.lease()).is_some_and(|lease| lease.delivery_id == delivery.delivery_id)
    };
    let is_kept = |delivery: &Delivery| is_live(delivery) || Some(delivery.lease_until) <= keeps_until;
    batch.messages.retain(|slot| !matches!(slot, Slot::Ready(delivery) if !is_kept(delivery)));
}

/// Splits a batch into messages to send and leases to release. Later messages of the same key must not overtake one
/// whose record is unreadable (P8), so they are released and delivered after it. All others are sent.
pub(super) fn ready(batch: &mut Batch, group: Option<&Group>) -> (Vec<Delivery>, Vec<Unsent>) {
    let mut messages = Vec::with_capacity(batch.messages.len());
    let mut unsent = Vec::new();
    let mut held_keys = Vec::new();
    let partition = group.and_then(|group| group.partitions.get(batch.partition.index()));
    // Take the key from the state: a dead letter with a corrupt source is still ordered by its key, but lacks the key's bytes.
    let key_of = |seq| {
        let entry = partition.and_then(|partition| partition.lease_of(seq));
        entry.map(|entry| entry.key_hash).filter(|key| key.is_some())
    };
    for slot in std::mem::take(&mut batch.messages) {
        match slot {
            Slot::Unreadable(seq) => held_keys.extend(key_of(seq)),
            Slot::Ready(delivery)
                if !held_keys.is_empty() && key_of(delivery.seq).is_some_and(|key| held_keys.contains(&key)) =>
            {
                let (seq, delivery_id) = (delivery.seq, delivery.delivery_id);
                unsent.push(Unsent { partition: batch.partition, seq, delivery_id });
            }
            Slot::Ready(delivery) => messages.push(delivery),
            Slot::Missing(_) | Slot::UnreadableRepeat => unreachable!("a batch is sent only when no record is missing"),
        }
    }
    (messages, unsent)
}

/// The epoch of the ownership of a batch's partition; 0 in a shared group.
pub(super) fn ownership_epoch(batch: &Batch, group: Option<&Group>) -> u64 {
    let owner = group.and_then(|group| group.assignment.as_ref()?.owners[batch.partition.index()]);
    owner.map_or(0, |owner| owner.epoch)
}

/// The size limit of one read for a subscription, without read-ahead.
const READ_BYTES: u64 = 1 << 20;
