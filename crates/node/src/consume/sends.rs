//! Per-subscription send queues for leased messages, in lease order. A message whose record is in memory is sent
//! immediately; the others wait for a read.
//!
//! Subscriptions take turns at reading. Otherwise all those of one connection would load their messages before the first
//! delivery shows that it is congested (failure rule 9).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mortarmq_calls::{Delivery, Failure, Unsent};
use mortarmq_shard::State;
use mortarmq_storage::DamagedRange;
use mortarmq_types::{GroupId, Mutant, Partition, Seq, TopicIncarnation};

use crate::api::address::{Address, Destination};
use crate::read::Held;
use crate::read::unreadable::HeldBack;

/// The send queues: messages that wait for a read, and everything queued after them.
#[derive(Debug, Default)]
pub(crate) struct Sends {
    queues: BTreeMap<Destination, VecDeque<Pending>>,
    /// The queue that each in-flight read belongs to, and its part of `reading_bytes`, by ticket.
    pub(super) reads: BTreeMap<u64, (Destination, u64)>,
    reading_bytes: u64,
    /// The queues that wait for their turn to read, oldest first. A congested one keeps its position.
    turns: VecDeque<Destination>,
    /// The same queues, for lookup.
    has_turn: BTreeSet<Destination>,
    /// Whether a queue in `turns` may belong to a connection that is not congested.
    has_open_turn: bool,
    /// Subscriptions that are blocked until their SUB response is sent, with the slot of that response. The client does
    /// not know a subscription before then.
    gates: BTreeMap<Destination, u64>,
}

/// When a queue may start a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadTurn {
    Now,
    Later,
}

/// One item in a subscription's queue.
#[derive(Debug)]
pub(crate) enum Pending {
    /// Messages of one partition; those without a record wait for a read.
    Messages(Batch),
    /// A change of the member's partitions.
    Notice(mortarmq_shard::Notice),
    /// The response that ends a pull, queued after its messages.
    PullEnded(Result<u16, Failure>),
}

/// Leased messages of one partition.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) group: GroupId,
    pub(crate) topic: TopicIncarnation,
    pub(crate) partition: Partition,
    /// The messages; the record is missing until it is read.
    pub(crate) messages: Vec<Slot>,
    /// The pull that they were leased to.
    pub(crate) pull: Option<u64>,
    /// The ticket of its in-flight read.
    pub(crate) read: Option<u64>,
    /// Whether it had to wait in the queue, in which case some of its leases may have ended.
    pub(crate) has_waited: bool,
}

/// One message of a batch.
#[derive(Debug)]
pub(crate) enum Slot {
    /// Ready to send.
    Ready(Delivery),
    /// Its record is not in memory.
    Missing(Unread),
    /// Its record cannot be read, so the message is held.
    Unreadable(Seq),
    /// Its record cannot be read for a repeated receive, which therefore fails.
    UnreadableRepeat,
}

/// A delivery without its record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unread {
    pub(crate) lease: mortarmq_delivery::Leased,
    pub(crate) lease_until: mortarmq_types::MonotonicTime,
    pub(crate) send_before: mortarmq_types::MonotonicTime,
    pub(crate) position: mortarmq_types::Position,
    /// Whether an earlier response may have passed this lease to the client.
    pub(crate) is_repeat: bool,
}

/// The location of a record within a partition: in the topic itself, or in its dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    pub(crate) in_dlq: bool,
    pub(crate) seq: Seq,
}

/// A range of consecutive records to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Missing {
    pub(crate) first: RecordLocation,
    pub(crate) to: Seq,
}

impl RecordLocation {
    /// The range to repair for a message that is held because this record is corrupt; `None` if its topic or group is gone.
    pub(super) fn damage(self, state: &State, held: Held) -> Option<(DamagedRange, Held)> {
        let (group, partition, _) = held;
        let own = state.groups.get(&group).map(|group| group.topic).filter(|topic| state.topics.contains_key(topic))?;
        let topic = if self.in_dlq { state.dead_letters_of(own)? } else { own };
        Some((DamagedRange::Records { topic, partition, seq: self.seq }, held))
    }
}

impl Unread {
    /// The location of its record. A redriven message is read from its dead letter.
    pub(crate) fn location(&self) -> RecordLocation {
        let source = self.lease.source;
        RecordLocation { in_dlq: source.is_some(), seq: source.unwrap_or(self.lease.seq) }
    }

    /// The slot of this delivery if its record cannot be read. The message is added to `held`, unless that would end a lease on
    /// which the client is working (P5).
    pub(crate) fn unreadable(&self, partition: Partition, reason: String, held: &mut Vec<HeldBack>) -> Slot {
        if self.is_repeat && !Mutant::RepeatEndsLease.is_on() {
            return Slot::UnreadableRepeat;
        }

        let lease = Unsent { partition, seq: self.lease.seq, delivery_id: self.lease.delivery_id };
        held.push(HeldBack { lease, reason });
        Slot::Unreadable(self.lease.seq)
    }
}

impl Batch {
    /// The leases of the batch that are still to be sent.
    pub(crate) fn unsent(&self) -> Vec<Unsent> {
        let lease = |slot: &Slot| match slot {
            Slot::Ready(delivery) => Some((delivery.seq, delivery.delivery_id)),
            Slot::Missing(unread) => Some((unread.lease.seq, unread.lease.delivery_id)),
            Slot::Unreadable(_) | Slot::UnreadableRepeat => None,
        };
        let unsent = |(seq, delivery_id)| Unsent { partition: self.partition, seq, delivery_id };
        self.messages.iter().filter_map(lease).map(unsent).collect()
    }

    /// Whether its first record is missing, so that it can wait for a read without holding memory.
    pub(super) fn is_unread(&self) -> bool {
        matches!(self.messages.first(), Some(Slot::Missing(_)))
    }

    /// Splits off the messages at its start that are ready to send, if they have at least `min_bytes`.
    pub(super) fn take_ready(&mut self, min_bytes: usize) -> Option<Self> {
        let sizes = self.messages.iter().map_while(|slot| match slot {
            Slot::Ready(delivery) => Some(delivery.record.body().len()),
            Slot::Missing(_) | Slot::Unreadable(_) | Slot::UnreadableRepeat => None,
        });
        let count = sizes.clone().count();
        if sizes.sum::<usize>() < min_bytes {
            return None;
        }

        let messages = self.messages.drain(..count).collect();
        Some(Self { messages, ..*self })
    }

    /// The sizes of the records that are missing.
    pub(super) fn missing_sizes(&self) -> impl Iterator<Item = u64> {
        self.messages.iter().filter_map(|slot| match slot {
            Slot::Missing(unread) => Some(u64::from(unread.lease.size_bytes)),
            Slot::Ready(_) | Slot::Unreadable(_) | Slot::UnreadableRepeat => None,
        })
    }

    /// The missing records that are not dead letters.
    pub(super) fn missing_in_topic(&self) -> impl Iterator<Item = Seq> {
        self.missing_locations().filter(|location| !location.in_dlq).map(|location| location.seq)
    }

    fn missing_locations(&self) -> impl Iterator<Item = RecordLocation> {
        self.messages.iter().filter_map(|slot| match slot {
            Slot::Missing(unread) => Some(unread.location()),
            Slot::Ready(_) | Slot::Unreadable(_) | Slot::UnreadableRepeat => None,
        })
    }

    /// The first run of consecutive records that are missing.
    pub(crate) fn missing(&self) -> Option<Missing> {
        let mut missing = self.missing_locations();
        let first = missing.next()?;
        let mut to = first.seq.next();
        for location in missing {
            if location != (RecordLocation { seq: to, ..first }) {
                break;
            }
            to = to.next();
        }
        Some(Missing { first, to })
    }
}

impl Sends {
    /// Appends an item to a subscription's queue.
    pub(crate) fn push(&mut self, destination: Destination, pending: Pending) {
        self.queues.entry(destination).or_default().push_back(pending);
    }

    /// The queue of a subscription.
    pub(crate) fn queue_mut(&mut self, destination: Destination) -> Option<&mut VecDeque<Pending>> {
        self.queues.get_mut(&destination)
    }

    /// Records a read of about this many bytes.
    pub(super) fn begin_read(&mut self, ticket: u64, destination: Destination, bytes: u64) {
        self.reads.insert(ticket, (destination, bytes));
        self.reading_bytes += bytes;
    }

    /// Forgets a read, and returns the queue that it belongs to.
    pub(super) fn end_read(&mut self, ticket: u64) -> Option<Destination> {
        let (destination, bytes) = self.reads.remove(&ticket)?;
        self.reading_bytes -= bytes;
        Some(destination)
    }

    /// The turn of a queue that needs a read now.
    pub(super) fn read_turn(&self) -> ReadTurn {
        if self.turns.is_empty() && self.reading_bytes < READING_BYTES_MAX { ReadTurn::Now } else { ReadTurn::Later }
    }

    /// Makes a queue wait for its turn to read.
    pub(super) fn await_turn(&mut self, destination: Destination) {
        self.has_open_turn = true;
        if self.has_turn.insert(destination) {
            self.turns.push_back(destination);
        }
    }

    /// Takes the queue that may read next, if there is capacity.
    pub(super) fn next_turn(&mut self, is_congested: impl Fn(Address) -> bool) -> Option<Destination> {
        if !self.has_open_turn || self.reading_bytes >= READING_BYTES_MAX {
            return None;
        }

        let index = self.turns.iter().position(|(address, _)| !is_congested(*address));
        self.has_open_turn = index.is_some();
        let destination = self.turns.remove(index?)?;
        self.has_turn.remove(&destination);
        Some(destination)
    }

    /// Whether anything is queued for a connection.
    pub(crate) fn has_unsent(&self, address: Address) -> bool {
        self.queues.range((address, 0)..=(address, u16::MAX)).any(|(_, queue)| !queue.is_empty())
    }

    /// Records that the last item in a subscription's queue was not sent immediately.
    pub(crate) fn note_waiting(&mut self, destination: Destination) {
        if let Some(Pending::Messages(batch)) = self.queues.get_mut(&destination).and_then(VecDeque::back_mut) {
            batch.has_waited = true;
        }
    }

    /// For [`Mutant::LeaveKeepsQueue`](mortarmq_types::Mutant::LeaveKeepsQueue): marks a leaving member's queue as not delayed.
    pub(crate) fn mark_fresh(&mut self, destination: Destination) {
        for pending in self.queues.get_mut(&destination).into_iter().flatten() {
            if let Pending::Messages(batch) = pending {
                batch.has_waited = false;
            }
        }
    }

    /// The subscriptions of a connection that have a queue, including those that have ended.
    pub(crate) fn queued_destinations(&self, address: Address) -> Vec<Destination> {
        self.queues.range((address, 0)..=(address, u16::MAX)).map(|(destination, _)| *destination).collect()
    }

    /// Forgets a queue that is empty.
    pub(crate) fn remove_if_empty(&mut self, destination: Destination) {
        if self.queues.get(&destination).is_some_and(VecDeque::is_empty) {
            self.queues.remove(&destination);
        }
    }

    /// Blocks a subscription until the response in this slot of its connection is sent.
    pub(crate) fn close_gate(&mut self, destination: Destination, slot: u64) {
        self.gates.insert(destination, slot);
    }

    pub(crate) fn open_gate(&mut self, destination: Destination) {
        self.gates.remove(&destination);
    }

    pub(crate) fn is_gated(&self, destination: Destination) -> bool {
        self.gates.contains_key(&destination)
    }

    pub(crate) fn gates_of(&self, address: Address) -> Vec<(Destination, u64)> {
        let gates = self.gates.range((address, 0)..=(address, u16::MAX));
        gates.map(|(destination, slot)| (*destination, *slot)).collect()
    }

    /// Drops the messages and notices of an ended subscription. Pull responses in its queue become the error `why`.
    pub(crate) fn end(&mut self, destination: Destination, why: &Failure) {
        let Some(queue) = self.queues.get_mut(&destination) else { return };
        queue.retain(|pending| matches!(pending, Pending::PullEnded(_)));
        for pending in queue {
            *pending = Pending::PullEnded(Err(why.clone()));
        }
    }

    /// Drops all queues and gates of a connection, and returns the unsent batches.
    pub(crate) fn drop_connection(&mut self, address: Address) -> Vec<Batch> {
        self.gates.retain(|destination, _| destination.0 != address);
        let keys: Vec<_> = self.queues.range((address, 0)..=(address, u16::MAX)).map(|(key, _)| *key).collect();
        let mut unsent = Vec::new();
        for key in keys {
            for pending in self.queues.remove(&key).into_iter().flatten() {
                if let Pending::Messages(batch) = pending {
                    unsent.push(batch);
                }
            }
        }
        unsent
    }
}

/// The reads in flight at which further ones wait: enough to keep a disk busy.
const READING_BYTES_MAX: u64 = 8 << 20;
