//! Joins moves to the other subsystems: dispatches their steps, sends requests for other shards back, and follows the families
//! that leave or arrive.

use mortarmq_calls::refusal::back_pressure;
use mortarmq_calls::{MoveCall, Needs, Request};
use mortarmq_shard::State;
use mortarmq_shard::family::Key;
use mortarmq_types::{MoveId, Mutant, TopicIncarnation};

use crate::api::address::{Address, ReplySlot};
use crate::api::config::Now;
use crate::calls::serve::moved;
use crate::moves::target;
use crate::node::Node;

impl Node {
    /// Takes a step whose read index is confirmed.
    pub(super) fn take_move_step(&mut self, query: u64, id: MoveId, call: MoveCall) {
        let Self { engine, outgoing_moves, redrives, .. } = self;
        let result = match call {
            MoveCall::Status => return engine.base.reply(query, target::status(engine.base.state(), id)),
            MoveCall::Prepare => target::prepare(engine, query, id),
            MoveCall::Import(piece) => target::import(engine, query, id, piece),
            MoveCall::Read { progress, allowance_bytes } => {
                outgoing_moves.read(engine, query, id, progress, allowance_bytes)
            }
            MoveCall::Export(family) if family.topics().any(|topic| redrives.is_running(topic)) => {
                Err(back_pressure("a redrive or purge of the family's dead letters is in progress"))
            }
            MoveCall::Export(family) => outgoing_moves.export(engine, query, id, family),
        };

        if let Err(failure) = result {
            engine.base.reply(query, Err(failure));
        }
    }

    /// Sends a request back to its origin if it needs another shard, and returns whether it did.
    pub(super) fn send_back(&mut self, to: ReplySlot, request: &Request) -> bool {
        let is_misrouted = self.is_misrouted(to.address, request);
        match to.address {
            _ if !is_misrouted => {}
            Address::Call(_) if Mutant::MovedMeansGone.is_on() => return false,
            Address::Call(slot) => self.engine.connections.finish_call(slot, moved()),
            Address::Client(_) | Address::Stream(_) => self.engine.connections.cut(to),
        }
        is_misrouted
    }

    fn is_misrouted(&mut self, address: Address, request: &Request) -> bool {
        let connections = &mut self.engine.connections;
        let absent = connections.replace_absent(address, Vec::new());
        let topic = match address {
            // The call may have been parked since it was checked, and only it knows the topic of its group.
            Address::Call(slot) => return self.calls.served.is_misplaced(&self.engine.base, slot),
            _ if connections.is_cut(address) && !Mutant::CutStreamServed.is_on() => return true,
            _ => request.subscription().and_then(|used| {
                let (group, _) = connections.member(address, used)?;
                Some(self.engine.base.state().groups.get(&group)?.topic)
            }),
        };

        // The host answers lookups.
        let needs = Needs::of_request(request).with(topic.map(Key::Id));
        matches!(request, Request::Metadata { .. }) || self.engine.base.is_misplaced(&needs, &absent)
    }

    /// Closes a stream that was cut, once its replies are routed. Returns whether there was one.
    pub(super) fn close_cut_stream(&mut self, now: Now) -> bool {
        let Some(address) = self.engine.connections.poll_cut() else { return false };
        if self.is_leader() {
            self.engine.writes.proposer_mut().forget_parked(address);
        }

        match address {
            Address::Client(connection) => self.calls.router.cut_local(connection),
            Address::Stream(number) => self.calls.followers.cut(number),
            Address::Call(_) => {}
        }
        self.execute_routed(now);
        true
    }

    pub(super) fn family_exported(&mut self, image: &State) {
        self.calls.served.note_export(image);
        for group in image.group_ids() {
            self.consumers.interrupt_group(&mut self.engine, group);
            self.group_deleted(group);
        }
        for topic in image.topics.keys() {
            self.tasks.wake_topic(&self.engine.base, *topic);
            self.tasks.wakes.forget_topic(*topic);
            self.admin.waiters.wake_topic(*topic);
            self.admin.recent_events.forget_topic(*topic);
        }
    }

    /// Takes up a family's work, as a new leader does. Its sessions get a full timeout.
    pub(super) fn family_adopted(&mut self, now: Now, topics: &[TopicIncarnation]) {
        if !self.is_ready() {
            return;
        }

        self.consumers.begin_sessions(&self.engine.base, now);
        self.consumers.begin_retries(&self.engine.base);
        self.forwarder.wake_all(&self.engine.base);
        for topic in topics {
            self.wake_topic(*topic);
            self.tasks.wakes.adopt_topic(self.engine.base.state(), *topic);
        }
    }
}
