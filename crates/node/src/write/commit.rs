//! Handling of a committed batch: applies it, executes its effects, and responds to its waiters.

use mortarmq_replica::{Entry, EntryKind};
use mortarmq_shard::{
    AppendEffect, Applied, CopyEffect, Effect, LedgerEffect, LinkEffect, Outcome, Refusal, SettleCode, State,
};
use mortarmq_storage::{LedgerRecord, SegmentRecord};
use mortarmq_types::{CommitIndex, ConnectionId, Epoch, Position, WallTime};

use crate::api::config::Now;
use crate::api::output::{Output, SegmentWork};
use crate::api::refusal::{back_pressure, failure};
use crate::api::reply::{Failure, Reply, Response};
use crate::calls::serve::CALLS;
use crate::links::records;
use crate::node::Node;
use crate::tasks::apply_version::assert_supported;
use crate::write::copies::CopyWork;
use crate::write::open_batch::{Waiter, WaiterKind};

impl Node {
    /// Applies one committed entry.
    ///
    /// # Panics
    /// If the entry cannot be decoded or needs a later apply version. Another build wrote it, and a replica must not skip it.
    pub(crate) fn handle_committed(&mut self, now: Now, entry: Entry) {
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return;
        }
        let epoch = Epoch::new(entry.term);
        let applied = match self.shard.apply(entry.data, epoch) {
            Ok(applied) => applied,
            Err(error) => panic!("P11: committed log entry {} cannot be applied: {error}", entry.log_index),
        };
        assert_supported(&self.config, &self.shard);
        let waiters = self.take_waiters(entry.log_index, epoch);
        let Applied { first_index, outcomes, effects, gone, stamp } = applied;
        self.carry_out(now, effects, epoch, stamp.wall);
        self.forget_gone(gone);
        if self.is_leader() && !self.is_ready() && epoch == self.replica.epoch() {
            self.settle_in(now);
        }
        if !waiters.is_empty() {
            self.connections.begin_round();
        }
        self.delivers_applied(entry.log_index);
        self.tell(now, waiters, outcomes, Positions { first_index, epoch });
        if let Some(leader) = &mut self.leading {
            leader.dispatch.batch_applied();
        }
    }

    fn tell(&mut self, now: Now, waiters: Vec<Waiter>, outcomes: Vec<Outcome>, mut told: Positions) {
        let mut outcomes = outcomes.into_iter();
        for waiter in waiters {
            if let WaiterKind::Operator { query } = waiter.kind {
                let (mut taken, mut position) = (Vec::new(), self.position());
                for _ in 0..waiter.commands {
                    taken.push(outcomes.next().expect("a batch has an outcome for each of its commands"));
                    position = told.next();
                }
                self.act_applied(query, taken, position);
                continue;
            }
            for place in 0..waiter.commands {
                let outcome = outcomes.next().expect("a batch has an outcome for each of its commands");
                let position = told.next();
                assert!(position <= self.position(), "P1: a response would report {position:?}, which is not applied");
                match &waiter.kind {
                    WaiterKind::Nobody => self.adopt(now, &outcome),
                    WaiterKind::Connection { connection, slot } => {
                        let reply = Reply { position, result: answer(outcome, self.shard.state(), *connection) };
                        self.connections.answer_applied(*connection, slot + u64::from(place), reply);
                    }
                    WaiterKind::Join { connection, slot, session } => {
                        let result = self.open_session(now, (*connection, *slot), session, outcome);
                        self.connections.answer_applied(*connection, *slot, Reply { position, result });
                    }
                    WaiterKind::Pull { pull_id } => self.pull_delivered(now, *pull_id, &outcome),
                    WaiterKind::Take { slot } => self.take_applied(*slot, outcome, position.commit_index),
                    WaiterKind::Feed(feed) => self.feed_applied(now, *feed, &outcome, position.commit_index),
                    WaiterKind::Redrive { query } => self.letters_applied(*query, outcome, position),
                    WaiterKind::Change { query, change } => {
                        self.change_applied(*query, (**change).clone(), outcome, position);
                    }
                    WaiterKind::Operator { .. } => unreachable!("an admin operation gets a single response, see above"),
                }
            }
        }
    }

    fn carry_out(&mut self, now: Now, effects: Vec<Effect>, epoch: Epoch, wall: WallTime) {
        if effects.is_empty() {
            return;
        }
        let ticket = self.writes.segments().last_ticket() + 1;
        let mut work = Vec::new();
        let (mut bytes, mut last_topic) = (0, None);
        for effect in effects {
            match effect {
                Effect::Append(append) => {
                    if last_topic.replace(append.topic) != Some(append.topic) {
                        self.wake_takers(append.topic);
                    }
                    bytes += append.record.len() as u64;
                    work.push(SegmentWork::Append(segment_record(&append, epoch, wall)));
                    self.reads.recent_mut().keep(append, epoch, wall, ticket);
                }
                Effect::Copy(copy) => {
                    bytes += u64::from(copy.payload_bytes);
                    self.reads.recent_mut().note_copy(copy.to.topic, copy.to.partition, ticket);
                    self.wake_topic(copy.to.topic);
                    work.push(copy_work(*copy, epoch, wall));
                }
                Effect::Feed(feed) => {
                    let copied = records::add_work(&feed, (epoch, wall), (self.reads.recent_mut(), ticket), &mut work);
                    bytes += copied;
                    self.tasks.note_copied(copied);
                    self.wake_topic(feed.child);
                }
                Effect::Link(link) => {
                    bytes += LEDGER_EVENT_BYTES;
                    work.push(link_work(&link));
                }
                Effect::Ledger(ledger) => {
                    bytes += LEDGER_EVENT_BYTES;
                    work.push(ledger_work(&ledger));
                }
                Effect::Deliver(deliver) => self.send(deliver, epoch),
                Effect::SegmentBytes(bytes) => work.push(SegmentWork::SegmentBytes(bytes)),
                Effect::TopicDeleted(topic) => {
                    self.reads.forget_topic(topic);
                    self.note_topic_deleted();
                    work.push(SegmentWork::DropTopic(topic));
                }
                Effect::Trim { topic, partition, below } => {
                    self.tasks.note_trim();
                    work.push(SegmentWork::Trim { topic, partition, below });
                }
                Effect::PathDeleted(path) => self.forget_path(path),
                Effect::MemberEnded { path, member } => self.forget_member((path, member)),
                // Only the leader reports it.
                Effect::GroupExpired { .. } if !self.is_leader() => {}
                Effect::GroupExpired { topic, group, dropped } => {
                    let topic = self.shard.state().topics.get(&topic).map(|topic| topic.name.clone());
                    let topic = topic.unwrap_or_default();
                    self.outputs.push_back(Output::GroupExpired { topic, group, dropped });
                }
                Effect::PathChanged(path) => self.follow_settings(now, path),
                Effect::PathMoved(path) => self.wake_path(path),
                Effect::TopicMoved(topic) => self.wake_topic(topic),
            }
        }
        if !work.is_empty() {
            self.write_segments(work, bytes);
        }
    }
}

/// The approximate size of one ledger event.
pub(crate) const LEDGER_EVENT_BYTES: u64 = 128;

/// Assigns positions to the commands of a batch.
struct Positions {
    first_index: CommitIndex,
    epoch: Epoch,
}

impl Positions {
    fn next(&mut self) -> Position {
        let position = Position { epoch: self.epoch, commit_index: self.first_index };
        self.first_index = self.first_index.next();
        position
    }
}

fn answer(outcome: Outcome, state: &State, connection: ConnectionId) -> Result<Response, Failure> {
    match outcome {
        Outcome::Published(published) => Ok(Response::Published(published)),
        Outcome::PublishedBatch(published) => Ok(Response::PublishedBatch(published)),
        Outcome::TopicDeclared { topic, partitions, existed } => {
            // The name is empty if the same batch also deleted the topic.
            let name = state.topics.get(&topic).map_or_else(String::new, |topic| topic.name.clone());
            Ok(Response::Declared { topic, name, partitions, existed })
        }
        Outcome::TopicDeleted { topic } => Ok(Response::Deleted { existed: topic.is_some() }),
        Outcome::Settled(codes) if connection == CALLS => Ok(Response::Settled(codes)),
        Outcome::Settled(mut codes) => {
            // On the wire, a repeated settle gets the same response as the first (wire rule 3).
            codes.iter_mut().filter(|code| **code == SettleCode::Again).for_each(|code| *code = SettleCode::Done);
            Ok(Response::Settled(codes))
        }
        // The client cannot know the schema's version. A retry is validated against the new one.
        Outcome::Refused(Refusal::SchemaVersion { .. }) if connection != CALLS => {
            Err(back_pressure("the topic's schema has just changed; nothing was stored: retry"))
        }
        Outcome::Refused(refusal) => Err(failure(&refusal)),
        // Apart from the commands above, a connection only waits for the end of its own member.
        Outcome::Done
        | Outcome::GroupDeclared { .. }
        | Outcome::Joined { .. }
        | Outcome::Delivered { .. }
        | Outcome::Fed { .. }
        | Outcome::Moved { .. }
        | Outcome::Letters(_)
        | Outcome::Changed => Ok(Response::Heartbeat),
    }
}

/// The segment record of an appended message.
pub(crate) fn segment_record(append: &AppendEffect, epoch: Epoch, published_at: WallTime) -> SegmentRecord {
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

/// The segment work of a dead letter.
pub(crate) fn copy_work(copy: CopyEffect, epoch: Epoch, published_at: WallTime) -> SegmentWork {
    SegmentWork::Copy(Box::new(CopyWork::of(copy, epoch, published_at)))
}

/// The segment work of a ledger event.
pub(crate) fn ledger_work(ledger: &LedgerEffect) -> SegmentWork {
    SegmentWork::Ledger(LedgerRecord {
        topic: ledger.topic,
        partition: ledger.partition,
        first_seq: ledger.event.first_seq,
        count: ledger.event.count,
        payload: ledger.event.encode(),
    })
}

/// The segment work of a link's ledger event.
pub(crate) fn link_work(&LinkEffect { topic, partition, ref event }: &LinkEffect) -> SegmentWork {
    let (first_seq, count) = (event.first_seq, event.count);
    SegmentWork::Ledger(LedgerRecord { topic, partition, first_seq, count, payload: event.encode() })
}
