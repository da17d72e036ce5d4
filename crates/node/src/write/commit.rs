//! Handling of a committed batch: applies it, executes its effects, and responds to its waiters.

use mortarmq_calls::Failure;
use mortarmq_replica::{Entry, EntryKind};
use mortarmq_shard::{AppendEffect, Applied, Effect, Outcome, Refusal, SettleCode, State};
use mortarmq_types::{CommitIndex, ConnectionId, Epoch, Position, WallTime};

use crate::api::config::Now;
use crate::api::output::Output;
use crate::api::refusal::{back_pressure, failure};
use crate::api::reply::{Reply, Response};
use crate::calls::serve::CALLS;
use crate::node::Node;
use crate::tasks::apply_version::assert_supported;
use crate::write::open_batch::{Waiter, WaiterKind};
use crate::write::segment_work::BatchWork;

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
        let missed_before_ms = self.shard.state().missed_ms;
        let applied = match self.shard.apply(entry.data, epoch) {
            Ok(applied) => applied,
            Err(error) => panic!("P11: committed log entry {} cannot be applied: {error}", entry.log_index),
        };
        assert_supported(&self.config, &self.shard);
        if let ms @ 1.. = self.shard.state().missed_ms - missed_before_ms {
            self.outputs.push_back(Output::DelaysAdvanced { ms });
        }
        let waiters = self.take_waiters(entry.log_index, epoch);
        let Applied { first_index, outcomes, effects, gone, stamp: timestamp } = applied;
        self.execute_effects(now, effects, epoch, timestamp.wall);
        self.forget_deleted(gone);
        if self.is_leader() && !self.is_ready() && epoch == self.replica.epoch() {
            self.become_ready(now);
        }
        if !waiters.is_empty() {
            self.connections.begin_round();
        }
        self.delivers_applied(entry.log_index);
        self.respond_to_waiters(now, waiters, outcomes, Positions { first_index, epoch });
        if let Some(leader) = &mut self.leading {
            leader.dispatch.batch_applied();
        }
    }

    fn respond_to_waiters(&mut self, now: Now, waiters: Vec<Waiter>, outcomes: Vec<Outcome>, mut positions: Positions) {
        let mut outcomes = outcomes.into_iter();
        for waiter in waiters {
            if let WaiterKind::Admin { query } = waiter.kind {
                let (mut taken, mut position) = (Vec::new(), self.position());
                for _ in 0..waiter.commands {
                    taken.push(outcomes.next().expect("a batch has an outcome for each of its commands"));
                    position = positions.next();
                }
                self.operation_applied(query, taken, position);
                continue;
            }
            for offset in 0..waiter.commands {
                let outcome = outcomes.next().expect("a batch has an outcome for each of its commands");
                let position = positions.next();
                assert!(position <= self.position(), "P1: a response would report {position:?}, which is not applied");
                match &waiter.kind {
                    WaiterKind::Nobody => self.adopt(now, &outcome),
                    WaiterKind::Connection { connection, slot } => {
                        let reply = Reply { position, result: to_response(outcome, self.shard.state(), *connection) };
                        self.connections.respond_applied(*connection, slot + u64::from(offset), reply);
                    }
                    WaiterKind::Join { connection, slot, session } => {
                        let result = self.open_session(now, (*connection, *slot), session, outcome);
                        self.connections.respond_applied(*connection, *slot, Reply { position, result });
                    }
                    WaiterKind::Resume { connection, slot, resume } => {
                        let result = self.continue_session((*connection, *slot), resume, &outcome);
                        self.connections.respond_applied(*connection, *slot, Reply { position, result });
                    }
                    WaiterKind::Pull { pull_id } => self.pull_delivered(now, *pull_id, &outcome),
                    WaiterKind::Take { slot } => self.take_applied(*slot, outcome, position.commit_index),
                    WaiterKind::Feed(feed) => self.feed_applied(now, *feed, &outcome, position.commit_index),
                    WaiterKind::Redrive { query } => self.run_command_applied(*query, outcome, position),
                    WaiterKind::Change { query, change } => {
                        self.change_applied(*query, (**change).clone(), outcome, position);
                    }
                    WaiterKind::Admin { .. } => unreachable!("an admin operation gets a single response, see above"),
                }
            }
        }
    }

    fn execute_effects(&mut self, now: Now, effects: Vec<Effect>, epoch: Epoch, wall: WallTime) {
        if effects.is_empty() {
            return;
        }
        let mut work = BatchWork::new((epoch, wall), self.writes.segments().last_ticket() + 1, effects.len());
        let mut last_topic = None;
        for effect in effects {
            match effect {
                Effect::Deliver(deliver) => {
                    self.send(deliver, epoch);
                    continue;
                }
                Effect::Append(AppendEffect { topic, .. }) => {
                    if last_topic.replace(topic) != Some(topic) {
                        self.wake_consumers(topic);
                    }
                }
                Effect::Copy(ref copy) => self.wake_topic(copy.to.topic),
                Effect::Feed(ref feed) => self.wake_topic(feed.child),
                Effect::Link(_) | Effect::Ledger(_) | Effect::SegmentBytes(_) => {}
                Effect::TopicDeleted(topic) => {
                    self.reads.forget_topic(topic);
                    self.note_topic_deleted();
                }
                Effect::Trim { .. } => self.tasks.note_trim(),
                Effect::PathDeleted(path) => self.forget_path(path),
                Effect::MemberEnded { path, member } => self.forget_member((path, member)),
                // Only the leader reports it.
                Effect::GroupExpired { .. } if !self.is_leader() => {}
                Effect::GroupExpired { topic, ref group, dropped } => {
                    let topic = self.shard.state().topics.get(&topic).map(|topic| topic.name.clone());
                    let (topic, group) = (topic.unwrap_or_default(), group.clone());
                    self.outputs.push_back(Output::GroupExpired { topic, group, dropped });
                }
                Effect::Notice(path, notice) => self.notify(path, notice),
                Effect::PathChanged(path) => self.follow_settings(now, path),
                Effect::PathMoved(path) => self.wake_path(path),
                Effect::TopicMoved(topic) => self.wake_topic(topic),
            }
            work.add(effect, self.shard.state(), self.reads.recent_mut());
        }
        self.tasks.note_copied(work.copied_bytes);
        let (bytes, work) = (work.bytes, work.finish());
        if !work.is_empty() {
            self.write_segments(work, bytes);
        }
    }
}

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

fn to_response(outcome: Outcome, state: &State, connection: ConnectionId) -> Result<Response, Failure> {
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
        Outcome::Refused(Refusal::LeaseGone { are_all_acked: true, is_committed: Some(is_committed), .. })
            if connection == CALLS =>
        {
            Ok(Response::AlreadyAcked { is_committed })
        }
        Outcome::Refused(Refusal::LeaseGone { are_all_acked: true, .. }) if connection == CALLS => {
            Ok(Response::Settled(vec![SettleCode::Again]))
        }
        Outcome::Refused(refusal) => Err(failure(&refusal)),
        // Apart from the commands above, a connection only waits for the end of its own member or of a revocation.
        Outcome::Done
        | Outcome::GroupDeclared { .. }
        | Outcome::RecurringSet { .. }
        | Outcome::Joined { .. }
        | Outcome::Delivered { .. }
        | Outcome::Fed { .. }
        | Outcome::Moved { .. }
        | Outcome::Letters(_)
        | Outcome::Job { .. }
        | Outcome::Changed => Ok(Response::Heartbeat),
    }
}
