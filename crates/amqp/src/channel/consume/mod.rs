//! Consuming: how the channel starts and ends its [`Members`], and reacts to their events.

mod consumers;
mod deliveries;
mod get;
mod member;
mod members;

use amq_protocol::protocol::{AMQPClass, basic, queue};
use amq_protocol::types::ShortString;
use mortarmq_calls::{Delivery, Failure, MemberAction, Response};
use mortarmq_shard::Role;

pub(super) use self::consumers::{NewConsumer, Prefetch};
pub(super) use self::deliveries::{Deliveries, Settle, Verdict};
pub(super) use self::get::Pull;
use self::member::{Member, Phase, Purpose};
use self::members::MemberEvent;
pub(super) use self::members::Members;
use super::methods::Step;
use super::{Channel, Ending, ExclusiveQueue, FoundQueue, Frames, MethodId, Output, TopologyReply, Upstream};
use crate::Exception;

impl<U: Upstream> Channel<U> {
    /// Creates a queue that is deleted when this channel closes, and reports the result in [`Output::Created`]. Exclusive queues
    /// outlive the client's channels, so a connection keeps a channel of its own for them.
    pub fn create_exclusive(&mut self, requester: u16, queue: ExclusiveQueue) {
        if let Err(exception) = self.lock(requester, queue) {
            self.outputs.push_back(Output::Created { requester, result: Err(exception) });
        }
    }

    fn lock(&mut self, requester: u16, ExclusiveQueue { name, queue }: ExclusiveQueue) -> Result<(), Exception> {
        if !self.accepts_input() {
            return Err(Exception::connection_forced("the connection is closing"));
        }

        let topic = FoundQueue { name: self.config.vhost.qualify(&name), ..FoundQueue::default() };
        let member = Member::new(self.upstream.random_id()?, name, topic, Purpose::Lock { requester });
        self.members.join(member, MemberAction::Lock(queue))
    }

    fn join(&mut self, mut member: Member, role: Role, credit_messages: u16) -> Result<(), Exception> {
        member.timeout_ms = member.queue.consumer_timeout_ms.unwrap_or(self.config.consumer_timeout_ms);

        let (terms, client) = (member.terms(role), self.config.client.clone());
        let priority = member.consumer().map_or(0, |consumer| consumer.priority);
        self.members.join(member, MemberAction::Join { terms, credit_messages, client, priority })
    }

    pub(super) fn handle_deliveries(&mut self, subscription: u16, deliveries: Vec<Delivery>) {
        if !self.members.hold(subscription, deliveries.len()) {
            return;
        }

        let is_consumer = self.members.get(subscription).and_then(Member::consumer).is_some();
        for delivery in deliveries {
            if is_consumer {
                self.deliveries.push(subscription, delivery);
            } else {
                self.accept_pulled(subscription, delivery);
            }
        }
    }

    pub(super) fn handle_member_reply(&mut self, result: Result<Response, Failure>, frames: &mut Frames<'_>) {
        if let Some(event) = self.members.handle_reply(self.now, result, &self.config) {
            self.handle_member_event(event, frames);
        }
    }

    pub(super) fn handle_pull_end(&mut self, result: Result<u16, Failure>, frames: &mut Frames<'_>) {
        if let Some(event) = self.members.handle_pull_end(self.now, result, &self.config) {
            self.handle_member_event(event, frames);
        }
    }

    pub(super) fn handle_deleted(&mut self, subscription: u16, frames: &mut Frames<'_>) {
        self.write_deliveries(frames);
        let Some(Purpose::Consumer(consumer)) = self.members.handle_deleted(subscription) else { return };
        self.deliveries.release_unwanted(&mut self.members);

        // The client's own cancel deletes an auto-delete queue.
        let is_canceling = matches!(self.step, Some(Step::Cancel { subscription: own, .. }) if own == subscription);
        if self.config.accepts_cancel && !is_canceling {
            self.canceled.push(consumer.tag);
            self.write_cancels(frames);
        }
    }

    /// Tells the client of the consumers that have lost their queues. A program may close at that, so its own delete is answered first.
    pub(super) fn write_cancels(&mut self, frames: &mut Frames<'_>) {
        if self.method == MethodId::QUEUE_DELETE && (self.lookup.is_some() || self.step.is_some()) {
            return;
        }
        for consumer_tag in self.canceled.drain(..) {
            frames.basic(basic::AMQPMethod::Cancel(basic::Cancel { consumer_tag, nowait: true }));
        }
    }

    pub(super) fn handle_session_end(&mut self, subscription: u16) {
        let Some(member) = self.members.get(subscription) else { return };
        if member.phase != Phase::Joined {
            return;
        }

        let text = format!("the session on queue '{}' has expired, and its unacked messages are requeued", member.name);
        self.members.handle_deleted(subscription);
        self.fail(Exception::connection_forced(text), MethodId::default());
    }

    /// Returns all unsettled deliveries, so that the members can leave. `written` is the offset that the socket has reached.
    pub(super) fn stop_consuming(&mut self, written: u64) {
        if let Some(Step::Pull(pull)) = self.step.take() {
            self.release(pull.subscription, pull.delivery);
        }

        self.members.retire_all();
        self.deliveries.roll_back();
        self.deliveries.release_unwanted(&mut self.members);

        if self.closing.ending == Some(Ending::Lost) {
            self.deliveries.abandon(written, &mut self.members);
        } else {
            self.deliveries.requeue_unacked(&mut self.members);
        }
    }

    fn handle_member_event(&mut self, event: MemberEvent, frames: &mut Frames<'_>) {
        match event {
            MemberEvent::Joined(subscription) => self.handle_joined(subscription, frames),
            MemberEvent::JoinRefused(Purpose::Lock { requester }, exception) => {
                self.outputs.push_back(Output::Created { requester, result: Err(exception) });
            }
            MemberEvent::JoinRefused(_, exception) => self.fail(exception, self.method),
            MemberEvent::Counted(ready) => {
                if let Some(Step::Pull(pull)) = &mut self.step {
                    pull.ready = ready;
                }
            }
            MemberEvent::Deleted(subscription) => self.handle_deleted(subscription, frames),
            MemberEvent::Unconfirmed(exception) => self.fail(exception, MethodId::default()),
            MemberEvent::Failed(exception) => self.abort(exception),
        }
    }

    fn handle_joined(&mut self, subscription: u16, frames: &mut Frames<'_>) {
        let Some(member) = self.members.get(subscription) else { return };

        match &member.purpose {
            // This reply cannot wait for other work, because deliveries follow.
            Purpose::Consumer(consumer) => {
                if matches!(self.step.take(), Some(Step::Consume { wants_reply: true })) && self.is_running() {
                    frames.basic(basic::AMQPMethod::ConsumeOk(basic::ConsumeOk { consumer_tag: consumer.tag.clone() }));
                }
            }
            Purpose::Lock { requester } => {
                let queue = ShortString::truncated(member.name.as_str());
                let declared = queue::DeclareOk { queue, message_count: 0, consumer_count: 0 };
                let reply = TopologyReply::Method(AMQPClass::Queue(queue::AMQPMethod::DeclareOk(declared)));
                self.outputs.push_back(Output::Created { requester: *requester, result: Ok(reply) });
            }
            Purpose::Get { .. } | Purpose::Retired => {}
        }
    }
}
