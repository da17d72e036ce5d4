//! Sends leased messages, in order per subscription: immediately if the record is in memory, otherwise after a segment read.

use mortarmq_calls::{Delivery, Failure};
use mortarmq_delivery::Leased;
use mortarmq_shard::{DeliverEffect, Gone, Grant};
use mortarmq_storage::DamagedRange;
use mortarmq_types::{ConnectionId, Epoch, Mutant, Partition, PathId, TopicIncarnation};
use std::collections::VecDeque;

use crate::api::config::Now;
use crate::api::output::{Output, ReadJob, ReadResult};
use crate::api::request::Unsent;
use crate::calls::serve::is_call;
use crate::cluster::repair::Held;
use crate::consume::batches::{complete, drop_ended, fill, is_shared, ownership_epoch, reads_ahead, ready};
use crate::consume::sends::{Batch, Destination, Missing, Pending, RecordLocation, Slot, Unread};
use crate::consume::sessions::SessionKey;
use crate::node::Node;
use crate::read::read_ahead::AHEAD_RECORDS;
use crate::read::recent::Stored;

/// The size limit of one read for a subscription, without read-ahead.
const READ_BYTES: u64 = 1 << 20;

impl Node {
    /// Queues leased messages for their member. A disconnected member keeps its leases, and gets the messages when it resumes.
    pub(crate) fn send(&mut self, deliver: DeliverEffect, epoch: Epoch) {
        if !self.is_leader() || epoch != self.replica.epoch() {
            // An earlier leader may have sent the messages that it leased; its failure does not prove that they never
            // arrived. Those leases run until they expire, and their handles can be settled on any node.
            return;
        }
        self.note_served(&deliver);
        self.reads.note_leased((deliver.path, deliver.partition), deliver.leases.len());

        let pull = match deliver.grant {
            Grant::Pull { node_incarnation, pull_id, .. } if node_incarnation == self.config.node_incarnation => {
                self.dispatch().pulls.by_deliver_id(deliver.path, pull_id)
            }
            Grant::Take(_) => return self.dispatch_mut().takes.keep_granted(deliver),
            Grant::Push { .. } | Grant::Pull { .. } => None,
        };
        // If the pull has ended through a disconnect or a timeout, its leases stay with the member.
        let connected =
            || self.dispatch().sessions.get((deliver.path, deliver.member)).and_then(|session| session.connection);
        let Some(destination) = pull.map(|(_, destination)| destination).or_else(connected) else { return };
        if self.connections.is_evicted(destination.0) {
            let unsent = |lease: &Leased| Unsent {
                partition: deliver.partition,
                seq: lease.seq,
                delivery_id: lease.delivery_id,
            };
            let unsent: Vec<Unsent> = deliver.leases.iter().map(unsent).collect();
            return self.release_unsent(deliver.path, &unsent);
        }
        let pull = pull.map(|(id, _)| id);
        if let Some(id) = pull {
            self.dispatch_mut().pulls.note_leased(id, &deliver);
        }
        self.send_to(destination, deliver, pull);
    }

    /// Queues the messages that a command of the last applied batch has leased.
    pub(super) fn send_to(&mut self, destination: Destination, deliver: DeliverEffect, pull: Option<u64>) {
        let state = self.shard.state();
        let (now, begun) = (state.now(), self.clock.monotonic(state.time));
        let unread = |lease: Leased| {
            // A lease that is reported a second time has already partly elapsed.
            let left_ms = lease.deadline.since_ms(now.lease);
            Unread {
                lease,
                lease_until: begun.after_ms(left_ms),
                send_before: begun.after_ms(left_ms / 2),
                position: deliver.granted_at,
            }
        };
        let messages = deliver.leases.into_iter().map(unread).collect();
        self.queue(destination, deliver.path, deliver.topic, deliver.partition, messages, pull);
    }

    /// Appends messages of one partition to a subscription's queue, and sends what is ready.
    pub(crate) fn queue(
        &mut self,
        destination: Destination,
        path: PathId,
        topic: TopicIncarnation,
        partition: Partition,
        messages: Vec<Unread>,
        pull: Option<u64>,
    ) {
        let mut held = Vec::new();
        let is_shared = is_shared(self.shard.state().paths.get(&path));
        let messages = messages
            .into_iter()
            .map(|unread| match self.reads.recent().get(topic, partition, unread.lease.seq) {
                // Always read a redriven message from its dead letter, so that its content does not depend on the cache.
                _ if unread.lease.source.is_some() => Slot::Missing(unread),
                Some(stored) => complete(&unread, topic, partition, stored, &mut held),
                None => match self.reads.take_ahead((path, partition), unread.lease.seq, is_shared) {
                    Some(stored) => complete(&unread, topic, partition, &stored, &mut held),
                    None => Slot::Missing(unread),
                },
            })
            .collect();
        self.hold(path, held);
        let batch = Batch { path, topic, partition, messages, pull, read: None, has_waited: false };
        self.consumers.sends.push(destination, Pending::Messages(batch));
        self.advance(destination);
        self.consumers.sends.note_waiting(destination);
        self.refill_read_ahead(topic, (path, partition));
    }

    /// Reports that a connection has become congested, or has recovered. While it is congested its members get no
    /// leases and no reads, so a slow consumer costs little memory and does not affect others (failure rule 9).
    pub fn handle_congestion(&mut self, now: Now, connection: ConnectionId, is_congested: bool) {
        self.turn(now);
        if !self.connections.set_congested(connection, is_congested) || is_congested {
            return;
        }
        let live = self.connections.subscriptions(connection);
        live.iter().for_each(|(_, (path, _))| self.wake_path(*path));
        for destination in self.consumers.sends.queued_destinations(connection) {
            if !Mutant::LeaveKeepsQueue.is_on() || live.iter().any(|(subscription, _)| *subscription == destination.1) {
                self.advance(destination);
            }
        }
    }

    /// Reports that a connection is being evicted for reading too slowly. It gets no more leases, and its unsent
    /// messages are released to other members immediately, because a resumed session would be just as slow.
    pub fn handle_evicted(&mut self, now: Now, connection: ConnectionId) {
        self.turn(now);
        let Some(refused) = self.connections.evict(connection) else { return };
        for (path, unsent) in refused {
            self.release_unsent(path, &unsent);
        }
        for batch in self.consumers.sends.drop_connection(connection) {
            self.release_unsent(batch.path, &batch.unsent());
        }
    }

    /// Reports messages that a closing connection did not accept. The driver then reports why it closes, through
    /// [`Node::handle_evicted`] or [`Node::handle_disconnected`].
    pub fn handle_refused(&mut self, now: Now, connection: ConnectionId, subscription: u16, messages: &[Delivery]) {
        self.turn(now);
        let Some((path, _)) = self.connections.member(connection, subscription) else { return };
        let unsent = |message: &Delivery| Unsent {
            partition: message.partition,
            seq: message.seq,
            delivery_id: message.delivery_id,
        };
        let unsent: Vec<Unsent> = messages.iter().map(unsent).collect();
        if self.connections.is_evicted(connection) {
            return self.release_unsent(path, &unsent);
        }
        self.connections.keep_refused(connection, path, unsent);
    }

    /// Called when a connection's responses are sent: unblocks the subscriptions that waited for their SUB response.
    pub(crate) fn open_gates(&mut self, connection: ConnectionId) {
        for (destination, slot) in self.consumers.sends.gates_of(connection) {
            if self.connections.has_responded(connection, slot) {
                self.consumers.sends.open_gate(destination);
                self.advance(destination);
            }
        }
    }

    /// Ends a pull. Its response is queued after its messages.
    pub(crate) fn end_pull(&mut self, connection: ConnectionId, subscription: u16, result: Result<u16, Failure>) {
        let destination = (connection, subscription);
        self.consumers.sends.push(destination, Pending::PullEnded(result));
        self.advance(destination);
    }

    /// Handles records that were read for a subscription or a query.
    pub(crate) fn handle_read_records(&mut self, _now: Now, ticket: u64, result: ReadResult) {
        let Some(destination) = self.consumers.sends.read_done(ticket) else {
            return self.handle_query_read(ticket, result);
        };
        // Sorted by sequence.
        let (mut found, reason): (VecDeque<Stored>, _) = match result {
            ReadResult::Records(records) => {
                (records.into_iter().map(Stored::from).collect(), "the record is not in its segment".to_owned())
            }
            ReadResult::Failed(reason) => (VecDeque::new(), reason),
            ReadResult::Index(_)
            | ReadResult::Trace { .. }
            | ReadResult::Since(_)
            | ReadResult::File(_)
            | ReadResult::Range(_) => {
                unreachable!("a record read returns records or an error")
            }
        };
        let (mut held, mut damaged) = (Vec::new(), Vec::new());
        let mut of_path = None;
        if let Some(Pending::Messages(batch)) =
            self.consumers.sends.queue_mut(destination).and_then(|queue| queue.front_mut())
            && batch.read == Some(ticket)
        {
            batch.read = None;
            let wanted = batch.missing();
            // A record that was deleted with its topic is not corrupt.
            let is_there = self.shard.state().topics.contains_key(&batch.topic);
            let is_shared = is_shared(self.shard.state().paths.get(&batch.path));
            of_path = is_there.then_some(batch.path);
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
                    held.push(unread.held_in(batch.partition, reason.clone()));
                    damaged.push((location, (batch.path, batch.partition, seq)));
                    *slot = Slot::Unreadable(seq);
                }
            }
            if let Some(wanted) = wanted.filter(|wanted| !wanted.first.in_dlq) {
                let ahead = found.split_off(found.partition_point(|stored| stored.seq < wanted.to));
                if is_there && !ahead.is_empty() {
                    self.reads.keep_ahead((batch.path, batch.partition), ahead);
                }
            }
        }
        if let Some(path) = of_path {
            self.hold(path, held);
            self.request_record_repairs(&damaged);
        }
        self.advance(destination);
    }

    /// Requests repair of unreadable records, in a path's topic or in its dead-letter topic.
    fn request_record_repairs(&mut self, damaged: &[(RecordLocation, Held)]) {
        for (location, held) in damaged {
            let (path, partition, _) = held;
            let state = self.shard.state();
            let own = state.paths.get(path).map(|path| path.topic);
            let topic = own.and_then(|topic| if location.in_dlq { state.dead_letters_of(topic) } else { Some(topic) });
            if let Some(topic) = topic {
                self.request_repair(
                    DamagedRange::Records { topic, partition: *partition, seq: location.seq },
                    Some(*held),
                );
            }
        }
    }

    /// Sends what is ready at the front of a subscription's queue, and starts the read that the next item needs.
    pub(crate) fn advance(&mut self, destination: Destination) {
        if self.connections.is_congested(destination.0) || self.consumers.sends.is_gated(destination) {
            return;
        }
        let ((connection, subscription), mut read) = (destination, None);
        let (mut held_back, mut held, mut pulled) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(queue) = self.consumers.sends.queue_mut(destination) {
            match queue.front_mut() {
                None => break,
                Some(Pending::Messages(batch)) if batch.read.is_some() => break,
                Some(Pending::Messages(batch)) => {
                    let path = self.shard.state().paths.get(&batch.path);
                    held.push((batch.path, fill(batch, &mut self.reads, is_shared(path))));
                    if let Some(Missing { first, to }) = batch.missing() {
                        let bytes = self.config.read_ahead_bytes;
                        let reads_ahead = !first.in_dlq && reads_ahead(batch, first.seq, path, bytes, &self.reads);
                        let partition = batch.partition;
                        let topic = match first.in_dlq {
                            // If the topic was deleted, there is nothing to read and no recipient.
                            true => self.shard.state().dead_letters_of(batch.topic).unwrap_or_default(),
                            false => batch.topic,
                        };
                        let (to, max_bytes) =
                            if reads_ahead { (to.plus(AHEAD_RECORDS), bytes) } else { (to, READ_BYTES) };
                        read = Some(ReadJob::Records { topic, partition, from: first.seq, to, max_bytes });
                        break;
                    }
                    if batch.has_waited && !Mutant::EndedLeaseSent.is_on() {
                        let applied_at = self.clock.monotonic(self.shard.state().time);
                        drop_ended(batch, path, is_call(destination).then_some(applied_at));
                    }
                    let (ownership_epoch, (messages, unsent)) = (ownership_epoch(batch, path), ready(batch, path));
                    pulled.extend(batch.pull.map(|id| (id, messages.len())));
                    held_back.push((batch.path, unsent));
                    queue.pop_front();
                    if !messages.is_empty() {
                        self.outputs.push_back(Output::Deliveries {
                            connection,
                            subscription,
                            ownership_epoch,
                            messages,
                        });
                    }
                }
                Some(Pending::Notice(_) | Pending::PullEnded(_)) => {
                    let output = match queue.pop_front() {
                        Some(Pending::Notice(notice)) => Output::Notice { connection, subscription, notice },
                        Some(Pending::PullEnded(result)) => {
                            Output::PullEnded { connection, subscription, position: self.position(), result }
                        }
                        Some(Pending::Messages(_)) | None => unreachable!("the front was checked above"),
                    };
                    self.outputs.push_back(output);
                }
            }
        }
        self.consumers.sends.remove_if_empty(destination);
        for (path, held) in held {
            self.hold(path, held);
        }
        for (path, unsent) in held_back {
            self.release_unsent(path, &unsent);
        }
        if let Some(job) = read {
            self.read_front(destination, job);
        }
        for (id, count) in pulled {
            self.pull_sent(id, count);
        }
    }

    /// Starts the read that the front of a subscription's queue waits for.
    fn read_front(&mut self, destination: Destination, job: ReadJob) {
        let ReadJob::Records { topic, partition, .. } = job else { unreachable!("a batch needs only records") };
        let ticket = self.read(self.reads.recent().needed_ticket(topic, partition), job);
        self.consumers.sends.reading(ticket, destination);
        if let Some(Pending::Messages(batch)) =
            self.consumers.sends.queue_mut(destination).and_then(|queue| queue.front_mut())
        {
            batch.read = Some(ticket);
        }
    }

    /// Forgets members and paths that were deleted with their topic. Until then they are treated like any missing path.
    pub(crate) fn forget_deleted(&mut self, gone: Vec<Gone>) {
        for one in gone {
            match one {
                Gone::Member(path, member) => self.forget_member((path, member)),
                Gone::Path(path) => self.forget_path(path),
            }
        }
    }

    /// Forgets a path that was deleted.
    pub(crate) fn forget_path(&mut self, path: PathId) {
        self.consumers.rotations.remove(&path);
        self.reads.forget_path(path);
        if !self.is_leader() {
            return;
        }
        self.dispatch_mut().rate_timers.set(path, None);
        self.leader_state_mut().feeds.forget(path);
        self.end_takes_of(path);
        self.dispatch_mut().woken.remove(&path);
        self.dispatch_mut().widened.remove(&path);
        for key in self.dispatch().sessions.of_path(path) {
            self.forget_member(key);
        }
    }

    /// Ends the subscription and the session of a member that is gone.
    pub(crate) fn forget_member(&mut self, key: SessionKey) {
        if self.is_leader() {
            self.end_subscription(key);
            self.dispatch_mut().sessions.close(key);
        }
    }
}
