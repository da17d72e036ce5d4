//! Handling of a committed batch: applies it, executes its effects, and responds to its waiters.

use std::collections::VecDeque;

use mortarmq_calls::Failure;
use mortarmq_replica::{Entry, EntryKind};
use mortarmq_shard::{AppendEffect, Applied, Effect, Gone, Outcome, State};
use mortarmq_types::{CommitIndex, Epoch, GroupId, Position, TopicIncarnation, WallTime, mutant};

use crate::admin::operations::operation_applied;
use crate::api::address::Address;
use crate::api::config::Now;
use crate::api::output::Output;
use crate::api::reply::{Reply, Response};
use crate::calls;
use crate::connections;
use crate::node::Node;
use crate::tasks::apply_version::assert_supported;
use crate::write::segment_work::BatchWork;
use crate::write::waiter::{Waiter, WaiterKind};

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
        let reported_epoch = epoch.max(self.engine.base.state().epoch);
        let missed_before_ms = self.engine.base.state().missed_ms;
        let applied = match self.engine.base.shard.apply(entry.data, epoch) {
            Ok(applied) => applied,
            Err(error) => panic!("P11: committed log entry {} cannot be applied: {error}", entry.log_index),
        };
        assert_supported(&self.engine.base.config, &self.engine.base.shard);
        if let ms @ 1.. = self.engine.base.state().missed_ms - missed_before_ms {
            self.engine.base.outputs.push(Output::DelaysAdvanced { ms });
        }
        let waiters = self.take_waiters(entry.log_index, epoch);
        let Applied { first_index, outcomes, effects, gone, stamp: timestamp } = applied;
        let mut positions = Positions { first_index, epoch: reported_epoch, jumps: VecDeque::new() };
        self.execute_effects(now, effects, epoch, timestamp.wall, &mut positions);
        self.outgoing_moves.batch_applied(&mut self.engine.base, entry.log_index);
        self.forget_deleted(gone);
        if self.is_leader() && !self.is_ready() && epoch == self.engine.base.replica.epoch() {
            self.become_ready(now);
        }
        if !waiters.is_empty() {
            self.engine.connections.begin_round();
        }
        self.consumers.delivers_applied(&self.engine.base, entry.log_index);
        self.respond_to_waiters(now, waiters, outcomes, positions);
        self.consumers.batch_applied();
    }

    fn respond_to_waiters(&mut self, now: Now, waiters: Vec<Waiter>, outcomes: Vec<Outcome>, mut positions: Positions) {
        let mut outcomes = outcomes.into_iter();
        for waiter in waiters {
            self.engine.writes.end_wait(&waiter.kind);
            if let WaiterKind::Admin { query } = waiter.kind {
                let (mut taken, mut position) = (Vec::new(), self.position());
                for _ in 0..waiter.commands {
                    taken.push(outcomes.next().expect("a batch has an outcome for each of its commands"));
                    position = positions.next();
                }
                operation_applied(&mut self.engine.base, query, taken, position);
                continue;
            }
            for offset in 0..waiter.commands {
                let outcome = outcomes.next().expect("a batch has an outcome for each of its commands");
                let position = positions.next();
                assert!(position <= self.position(), "P1: a response would report {position:?}, which is not applied");
                match &waiter.kind {
                    WaiterKind::Nobody => self.consumers.adopt(&self.engine.base, now, &outcome),
                    WaiterKind::Connection(to) => {
                        let result = to_response(to.address, outcome, self.engine.base.state());
                        self.engine.connections.respond_applied(to.plus(u64::from(offset)), Reply { position, result });
                    }
                    WaiterKind::Join { to, session, .. } => {
                        let result = self.consumers.open_session(&mut self.engine, now, *to, session, outcome);
                        self.engine.connections.respond_applied(*to, Reply { position, result });
                    }
                    WaiterKind::Resume { to, resume, .. } => {
                        let result = self.consumers.continue_session(&mut self.engine, *to, resume, &outcome);
                        self.engine.connections.respond_applied(*to, Reply { position, result });
                    }
                    WaiterKind::Member { to, request } => {
                        let result = self.member_applied(now, *to, request, outcome);
                        self.engine.connections.respond_applied(*to, Reply { position, result });
                    }
                    WaiterKind::Pull { pull_id } => {
                        self.consumers.pull_delivered(&mut self.engine, now, *pull_id, &outcome)
                    }
                    WaiterKind::Take { slot } => {
                        self.consumers.take_applied(&mut self.engine, *slot, outcome, position.commit_index)
                    }
                    WaiterKind::Feed(feed) => {
                        self.feeds.feed_applied(&mut self.engine, now, *feed, &outcome, position.commit_index)
                    }
                    WaiterKind::Forward(key) => self.forwarder.end_turn(&self.engine.base, *key),
                    WaiterKind::Redrive { query } => {
                        self.redrives.command_applied(&mut self.engine.base, *query, outcome, position)
                    }
                    WaiterKind::Change { query, change } => {
                        self.change_applied(*query, (**change).clone(), outcome, position);
                    }
                    WaiterKind::Admin { .. } => unreachable!("an admin operation gets a single response, see above"),
                }
            }
        }
    }

    fn execute_effects(
        &mut self,
        now: Now,
        effects: Vec<Effect>,
        epoch: Epoch,
        wall: WallTime,
        positions: &mut Positions,
    ) {
        if effects.is_empty() {
            return;
        }
        let mut work =
            BatchWork::new((positions.epoch, wall), self.engine.base.segments.last_ticket() + 1, effects.len());
        let mut last_topic = None;
        for effect in effects {
            match effect {
                Effect::Deliver(deliver) => {
                    self.consumers.send(&mut self.engine, deliver, epoch);
                    continue;
                }
                Effect::BackgroundWork(work) => {
                    crate::moves::target::start_background_work(&mut self.engine, work);
                    continue;
                }
                Effect::Append(ref append @ AppendEffect { topic, .. }) => {
                    self.admin.tasks.note_append(self.engine.base.state(), append);
                    if last_topic.replace(topic) != Some(topic) {
                        self.consumers.wake_consumers(&self.engine.base, topic);
                        self.tasks.wake_topic(&self.engine.base, topic);
                    }
                }
                Effect::Copy(ref copy) => {
                    self.wake_topic(copy.to.topic);
                    self.forwarder.wake(&self.engine.base, (copy.to.topic, copy.to.partition));
                }
                Effect::Feed(ref feed) => self.wake_topic(feed.child),
                Effect::Ledger(ref event) => {
                    self.admin.note_event(&self.engine.base, event);
                    self.tasks.wakes.note_event(&self.engine.base, event);
                }
                Effect::Link(_) | Effect::SegmentBytes(_) | Effect::Arriving(..) | Effect::Import(_) => {}
                Effect::Exported(ref image) => self.family_exported(image),
                Effect::Adopted(ref topics) => self.family_adopted(now, topics),
                Effect::Jumped(at, to) => positions.jumps.push_back((at, to)),
                Effect::TopicDeleted(topic) => self.topic_deleted(topic),
                Effect::Trim { topic, .. } => {
                    self.tasks.retention.note_trim();
                    self.admin.waiters.wake_topic(topic);
                }
                Effect::GroupDeleted(group) => {
                    self.admin.waiters.wake_group(group);
                    self.group_deleted(group);
                }
                Effect::MemberEnded { group, member } => {
                    self.consumers.forget_member(&mut self.engine, (group, member))
                }
                // Only the leader reports it.
                Effect::GroupExpired { .. } if !self.is_leader() => {}
                Effect::GroupExpired { topic, ref group, dropped } => {
                    let topic = self.engine.base.state().topics.get(&topic).map(|topic| topic.name.clone());
                    let (topic, group) = (topic.unwrap_or_default(), group.clone());
                    self.engine.base.outputs.push(Output::GroupExpired { topic, group, dropped });
                }
                Effect::Notice(group, notice) => self.consumers.notify(&mut self.engine, group, notice),
                Effect::GroupChanged(group) => self.consumers.follow_settings(&self.engine.base, now, group),
                Effect::GroupProgressed(group) => self.wake_group(group),
                Effect::TopicProgressed(topic) => self.wake_topic(topic),
            }
            work.add(effect, self.engine.base.state(), self.engine.reads.recent_mut());
        }
        self.tasks.checkpoints.note_copied(work.copied_bytes);
        let (bytes, work) = (work.bytes, work.finish());
        if !work.is_empty() {
            self.engine.base.write_segments(work, bytes);
        }
    }

    fn topic_deleted(&mut self, topic: TopicIncarnation) {
        self.tasks.wake_topic(&self.engine.base, topic);
        self.tasks.wakes.forget_topic(topic);
        self.admin.waiters.wake_topic(topic);
        self.admin.recent_events.forget_topic(topic);
        self.engine.reads.forget_topic(topic);
        self.tasks.checkpoints.note_topic_deleted(&self.engine.base);
    }

    pub(super) fn wake_topic(&mut self, topic: TopicIncarnation) {
        self.consumers.wake_topic(&self.engine.base, topic);
        self.tasks.wake_topic(&self.engine.base, topic);
    }

    pub(super) fn wake_group(&mut self, group: GroupId) {
        self.consumers.wake_group(group);
        self.tasks.wake_group(&self.engine.base, group);
    }

    /// Forgets members and groups that were deleted with their topic. Until then they are treated like any missing group.
    pub(crate) fn forget_deleted(&mut self, gone: Vec<Gone>) {
        for one in gone {
            match one {
                Gone::Member(group, member) => self.consumers.forget_member(&mut self.engine, (group, member)),
                Gone::Group(group) => self.group_deleted(group),
            }
        }
    }

    pub(super) fn group_deleted(&mut self, group: GroupId) {
        self.engine.reads.forget_group(group);
        self.consumers.forget_group(&mut self.engine, group);
        self.feeds.forget(group);
    }
}

/// Assigns positions to the commands of a batch.
struct Positions {
    first_index: CommitIndex,
    epoch: Epoch,
    /// See [`Effect::Jumped`].
    jumps: VecDeque<(CommitIndex, Position)>,
}

impl Positions {
    fn next(&mut self) -> Position {
        let position = Position { epoch: self.epoch, commit_index: self.first_index };
        mutant!(PositionShared, return position);

        while let Some((_, to)) = self.jumps.pop_front_if(|(at, _)| *at == self.first_index) {
            self.first_index = to.commit_index;
            self.epoch = to.epoch;
        }
        self.first_index = self.first_index.next();
        position
    }
}

fn to_response(address: Address, outcome: Outcome, state: &State) -> Result<Response, Failure> {
    match address {
        Address::Call(_) => calls::serve::to_response(outcome, state),
        Address::Client(_) | Address::Stream(_) => connections::to_response(outcome, state),
    }
}
