//! Sends leased messages, in order per subscription: immediately if the record is in memory, otherwise after a segment read.

use std::collections::VecDeque;

use mortarmq_calls::refusal::back_pressure;
use mortarmq_calls::{Failure, Unsent};
use mortarmq_delivery::Leased;
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::{DeliverEffect, Grant, Refusal, SettleKind};
use mortarmq_storage::DamagedRange;
use mortarmq_types::{Epoch, GroupId, Mutant, Partition, TopicIncarnation};

use crate::api::address::{Address, Destination, StreamOutput};
use crate::api::output::ReadResult;
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::batches::{
    complete, drop_ended, fill, is_scattered, is_shared, ownership_epoch, ready, start_read,
};
use crate::consume::sends::{Batch, Pending, ReadTurn, Slot, Unread};
use crate::consume::sessions::SessionKey;
use crate::consume::takes::take_failure;
use crate::engine::Engine;
use crate::read::Held;
use crate::read::index_ranges::GroupPartitionId;
use crate::read::recent::Stored;

impl Consumers {
    /// Queues leased messages for their member. A disconnected member keeps its leases, and gets the messages when it resumes.
    pub(crate) fn send(&mut self, engine: &mut Engine, deliver: DeliverEffect, epoch: Epoch) {
        if !engine.base.is_leader() || epoch != engine.base.replica.epoch() {
            // An earlier leader may have sent the messages that it leased; its failure does not prove that they never
            // arrived. Those leases run until they expire, and their handles can be settled on any node.
            return;
        }
        self.note_served(&engine.base, &deliver);
        engine.reads.note_leased((deliver.group, deliver.partition), deliver.leases.len());

        let pull = match deliver.grant {
            Grant::Pull { node_incarnation, pull_id, .. }
                if node_incarnation == engine.base.config.node_incarnation =>
            {
                self.dispatch().pulls.by_deliver_id(deliver.group, pull_id)
            }
            Grant::Take(_) => return self.dispatch_mut().takes.keep_granted(deliver),
            Grant::Push { .. } | Grant::Pull { .. } => None,
        };
        // If the pull has ended through a disconnect or a timeout, its leases stay with the member.
        let connected =
            || self.dispatch().sessions.get((deliver.group, deliver.member)).and_then(|session| session.connection);
        let Some(destination) = pull.map(|(_, destination)| destination).or_else(connected) else { return };
        if engine.connections.is_evicted(destination.0) {
            let unsent = |lease: &Leased| Unsent {
                partition: deliver.partition,
                seq: lease.seq,
                delivery_id: lease.delivery_id,
            };
            let unsent: Vec<Unsent> = deliver.leases.iter().map(unsent).collect();
            return engine.release_unsent(deliver.group, &unsent);
        }
        let pull = pull.map(|(id, _)| id);
        if let Some(id) = pull {
            self.dispatch_mut().pulls.note_leased(id, &deliver);
        }
        self.send_to(engine, destination, deliver, pull, false);
    }

    /// Queues the messages that a command of the last applied batch has leased.
    pub(super) fn send_to(
        &mut self,
        engine: &mut Engine,
        destination: Destination,
        deliver: DeliverEffect,
        pull: Option<u64>,
        is_repeat: bool,
    ) {
        let state = engine.base.state();
        let now = state.topic_now(deliver.topic);
        let begun = engine.base.clock.monotonic(state.time);
        let unread = |lease: Leased| {
            // A lease that is reported a second time has already partly elapsed.
            let left_ms = lease.deadline.since_ms(now.lease);
            Unread {
                lease,
                lease_until: begun.after_ms(left_ms),
                send_before: begun.after_ms(left_ms / 2),
                position: deliver.granted_at,
                is_repeat,
            }
        };
        let messages = deliver.leases.into_iter().map(unread).collect();
        self.queue(engine, destination, deliver.topic, (deliver.group, deliver.partition), messages, pull);
    }

    /// Appends messages of one partition to a subscription's queue, and sends what is ready.
    pub(crate) fn queue(
        &mut self,
        engine: &mut Engine,
        destination: Destination,
        topic: TopicIncarnation,
        (group, partition): GroupPartitionId,
        messages: Vec<Unread>,
        pull: Option<u64>,
    ) {
        let mut held = Vec::new();
        let is_shared = is_shared(engine.base.state().groups.get(&group));
        let messages = messages
            .into_iter()
            .map(|unread| match engine.reads.recent().get(topic, partition, unread.lease.seq) {
                // Always read a redriven message from its dead letter, so that its content does not depend on the cache.
                _ if unread.lease.source.is_some() => Slot::Missing(unread),
                Some(stored) => complete(&unread, topic, partition, stored, &mut held),
                None => match engine.reads.ahead.take((group, partition), unread.lease.seq, is_shared) {
                    Some(stored) => complete(&unread, topic, partition, &stored, &mut held),
                    None => Slot::Missing(unread),
                },
            })
            .collect();
        engine.hold(group, held);
        let batch = Batch { group, topic, partition, messages, pull, read: None, has_waited: false };
        self.sends.push(destination, Pending::Messages(batch));
        self.advance(engine, destination);
        self.sends.note_waiting(destination);
        engine.reads.refill_read_ahead(&mut engine.base, topic, (group, partition));
    }

    /// Stops or resumes leasing and sending to a connection.
    pub(crate) fn set_congested(&mut self, engine: &mut Engine, address: Address, is_congested: bool) {
        if !engine.connections.set_congested(address, is_congested) || is_congested {
            return;
        }
        let live = engine.connections.subscriptions(address);
        for (_, (group, _)) in &live {
            self.wake_group(*group);
        }
        for destination in self.sends.queued_destinations(address) {
            if !Mutant::LeaveKeepsQueue.is_on() || live.iter().any(|(subscription, _)| *subscription == destination.1) {
                self.advance(engine, destination);
            }
        }
    }

    /// Stops leasing to a connection for good, and releases its unsent messages.
    pub(crate) fn evict(&mut self, engine: &mut Engine, address: Address) {
        let Some(refused) = engine.connections.evict(address) else { return };
        for (subscription, unsent) in refused {
            engine.release((address, subscription), &unsent);
        }
        for batch in self.sends.drop_connection(address) {
            engine.release_unsent(batch.group, &batch.unsent());
        }
    }

    /// Called when a connection's responses are sent: unblocks the subscriptions that waited for their SUB response.
    pub(crate) fn open_gates(&mut self, engine: &mut Engine, address: Address) {
        for (destination, slot) in self.sends.gates_of(address) {
            if engine.connections.has_responded(address, slot) {
                self.sends.open_gate(destination);
                self.advance(engine, destination);
            }
        }
    }

    /// Ends a pull. Its response is queued after its messages.
    pub(crate) fn end_pull(&mut self, engine: &mut Engine, destination: Destination, result: Result<u16, Failure>) {
        self.sends.push(destination, Pending::PullEnded(result));
        self.advance(engine, destination);
    }

    /// Handles records that were read for a subscription. Returns the corrupt ones, each with the message that is held for it.
    pub(crate) fn records_read(
        &mut self,
        engine: &mut Engine,
        ticket: u64,
        result: ReadResult,
    ) -> Vec<(DamagedRange, Held)> {
        let Some(destination) = self.sends.end_read(ticket) else { return Vec::new() };
        // Sorted by sequence.
        let (mut found, reason): (VecDeque<Stored>, _) = match result {
            ReadResult::Records(records) => {
                (records.into_iter().map(Stored::from).collect(), "the record is not in its segment".to_owned())
            }
            ReadResult::Failed(reason) => (VecDeque::new(), reason),
            ReadResult::Index(_)
            | ReadResult::Trace { .. }
            | ReadResult::History(_)
            | ReadResult::Search(_)
            | ReadResult::Matching { .. }
            | ReadResult::Since(_)
            | ReadResult::Keys(_)
            | ReadResult::File(_)
            | ReadResult::Piece(_)
            | ReadResult::Done
            | ReadResult::Range(_) => {
                unreachable!("a record read returns records or an error")
            }
        };

        let mut held = Vec::new();
        let mut damaged = Vec::new();
        if let Some(Pending::Messages(batch)) = self.sends.queue_mut(destination).and_then(|queue| queue.front_mut())
            && batch.read == Some(ticket)
        {
            batch.read = None;
            let wanted = batch.missing();
            // A record that was deleted with its topic is not corrupt.
            let is_there = engine.base.state().topics.contains_key(&batch.topic);
            let is_shared = is_shared(engine.base.state().groups.get(&batch.group));
            for slot in &mut batch.messages {
                let Slot::Missing(unread) = slot else { continue };
                let (seq, location) = (unread.lease.seq, unread.location());
                let Some(wanted) = wanted.filter(|wanted| wanted.first.in_dlq == location.in_dlq) else { continue };
                if let Ok(at) = found.binary_search_by_key(&location.seq, |stored| stored.seq) {
                    if is_shared {
                        found[at] = found[at].clone().detached();
                    }
                    *slot = complete(unread, batch.topic, batch.partition, &found[at], &mut held);
                } else if wanted.first == location && found.front().is_none_or(|first| first.seq >= wanted.to) {
                    // Requested but not returned: the record is corrupt. It is not served (P11), and the message is held.
                    damaged.extend(location.damage(engine.base.state(), (batch.group, batch.partition, seq)));
                    *slot = unread.unreadable(batch.partition, reason.clone(), &mut held);
                }
            }
            let is_scattered = is_scattered(engine.base.state().groups.get(&batch.group));
            if let Some(wanted) = wanted.filter(|wanted| !wanted.first.in_dlq && !is_scattered) {
                let ahead = found.split_off(found.partition_point(|stored| stored.seq < wanted.to));
                if is_there && !ahead.is_empty() {
                    engine.reads.ahead.keep((batch.group, batch.partition), ahead);
                }
            }
            if is_there {
                engine.hold(batch.group, held);
            }
        }

        self.advance(engine, destination);
        damaged
    }

    /// Sends what is ready at the front of a subscription's queue, and starts the read that the next item needs.
    pub(crate) fn advance(&mut self, engine: &mut Engine, destination: Destination) {
        self.advance_in_turn(engine, destination, self.sends.read_turn());
    }

    /// Advances the next queue that waits for its turn to read. Returns whether there was one.
    pub(crate) fn poll_read_turn(&mut self, engine: &mut Engine) -> bool {
        let next = self.sends.next_turn(|address| engine.connections.is_congested(address));
        let Some(destination) = next else { return false };

        self.advance_in_turn(engine, destination, ReadTurn::Now);
        true
    }

    fn advance_in_turn(&mut self, engine: &mut Engine, destination: Destination, turn: ReadTurn) {
        let (address, subscription) = destination;
        if engine.connections.is_congested(address) || self.sends.is_gated(destination) {
            return;
        }
        let Some(queue) = self.sends.queue_mut(destination) else { return };

        let mut held = Vec::new();
        let mut released = Vec::new();
        let mut pulled = Vec::new();
        while let Some(pending) = queue.front_mut() {
            let output = match pending {
                Pending::Messages(batch) if batch.read.is_some() => break,
                Pending::Messages(batch) => {
                    let group = engine.base.state().groups.get(&batch.group);
                    held.push((batch.group, fill(batch, &mut engine.reads, is_shared(group))));
                    if let Some(missing) = batch.missing() {
                        // A pull or a call counts its batches, so those stay whole.
                        if batch.pull.is_none()
                            && !matches!(address, Address::Call(_))
                            && let Some(first_part) = batch.take_ready(PART_BYTES)
                        {
                            queue.push_front(Pending::Messages(first_part));
                            continue;
                        }
                        if turn == ReadTurn::Later && batch.is_unread() {
                            self.sends.await_turn(destination);
                            break;
                        }

                        let (ticket, bytes) = start_read(engine, batch, missing);
                        batch.read = Some(ticket);
                        self.sends.begin_read(ticket, destination, bytes);
                        break;
                    }

                    if batch.messages.iter().any(|slot| matches!(slot, Slot::UnreadableRepeat)) {
                        let failure = match group {
                            Some(_) => back_pressure(UNREADABLE_REPEAT),
                            None => take_failure(&engine.base, batch.topic, &Refusal::UnknownGroup),
                        };
                        return self.fail_repeat(engine, destination, failure);
                    }
                    if batch.has_waited && !Mutant::EndedLeaseSent.is_on() {
                        let applied_at = engine.base.clock.monotonic(engine.base.state().time);
                        drop_ended(batch, group, matches!(address, Address::Call(_)).then_some(applied_at));
                    }
                    let (messages, unsent) = ready(batch, group);
                    pulled.extend(batch.pull.map(|id| (id, messages.len())));
                    released.push((batch.group, unsent));
                    if messages.is_empty() {
                        queue.pop_front();
                        continue;
                    }
                    StreamOutput::Deliveries { subscription, ownership_epoch: ownership_epoch(batch, group), messages }
                }
                Pending::Notice(notice) => StreamOutput::Notice { subscription, notice: *notice },
                Pending::PullEnded(result) => {
                    StreamOutput::PullEnded { subscription, position: engine.base.position(), result: result.clone() }
                }
            };
            queue.pop_front();
            engine.base.outputs.send(address, output);
        }
        self.sends.remove_if_empty(destination);

        for (group, held) in held {
            engine.hold(group, held);
        }
        for (group, unsent) in released {
            engine.release_unsent(group, &unsent);
        }
        for (id, count) in pulled {
            self.pull_sent(engine, id, count);
        }
    }

    /// Fails a repeated receive that lacks a record. Its leases keep running.
    fn fail_repeat(&mut self, engine: &mut Engine, (address, _): Destination, failure: Failure) {
        let Address::Call(slot) = address else { unreachable!("only a call repeats a receive") };
        self.sends.drop_connection(address);
        self.forget_sending(slot);
        engine.fail_call(slot, failure);
    }

    /// Forgets a group that was deleted.
    pub(crate) fn forget_group(&mut self, engine: &mut Engine, group: GroupId) {
        self.rotations.remove(&group);
        let Some(dispatch) = &mut self.dispatch else { return };

        dispatch.rate_timers.set(group, None);
        self.end_takes_of(engine, group);
        self.dispatch_mut().woken.remove(&group);
        self.dispatch_mut().widened.remove(&group);
        for key in self.dispatch().sessions.of_group(group) {
            self.forget_member(engine, key);
        }
    }

    /// Ends the subscription and the session of a member that is gone.
    pub(crate) fn forget_member(&mut self, engine: &mut Engine, key: SessionKey) {
        if engine.base.is_leader() {
            self.report_deletion(engine, key);
            self.end_subscription(engine, key);
            self.dispatch_mut().sessions.close(key);
        }
    }

    /// Queues all held messages for a retry on a new leader, whose disk may be intact or may have been repaired.
    pub(crate) fn begin_retries(&mut self, base: &Base) {
        let groups = base.state().groups.iter();
        let partitions = groups.flat_map(|(id, group)| group.partitions.made().map(|found| (*id, found)));
        let held = partitions.flat_map(|(id, (number, partition))| {
            let partition_number = Partition::from_index(number);
            let lease = move |(seq, delivery_id)| Unsent { partition: partition_number, seq, delivery_id };
            partition.held().map(move |held| (id, lease(held)))
        });
        self.dispatch_mut().retries = held.collect();
    }

    /// Adds some of the retries to the open batch; the rest join later batches.
    pub(crate) fn add_retries(&mut self, engine: &mut Engine) {
        let mut budget = ITEMS_MAX;
        while budget > 0 && !engine.writes.batch().is_full() {
            let left = &mut self.dispatch_mut().retries;
            let Some(&(group, _)) = left.front() else { return };
            let of_group = left.iter().take(budget).take_while(|(of, _)| *of == group).count();
            let tried: Vec<_> = left.drain(..of_group).map(|(_, lease)| (lease, SettleKind::Resume)).collect();
            budget -= of_group;
            engine.add_broker_settles(group, tried.into_iter());
        }
    }

    /// Queues held messages for a retry.
    pub(crate) fn retry_held(&mut self, held: impl Iterator<Item = (GroupId, Unsent)>) {
        self.dispatch_mut().retries.extend(held);
    }
}

/// The loaded part of a batch that is sent without waiting for the rest: half of a read.
const PART_BYTES: usize = 512 << 10;

const UNREADABLE_REPEAT: &str = "a message of the repeated receive is unreadable until it is repaired: retry";
