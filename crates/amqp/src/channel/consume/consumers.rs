//! `basic.consume`, `basic.cancel` and `basic.qos`.

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::basic::{self, AMQPMethod};
use amq_protocol::types::ShortString;
use mortarmq_admin_api::ConsumerView;
use mortarmq_calls::{MemberAction, member_text};
use mortarmq_shard::Role;
use mortarmq_shard::queue::QUEUE_GROUP;

use super::member::{Consumer, Member, Purpose};
use super::members::Request;
use crate::Exception;
use crate::channel::methods::{Lookup, Step};
use crate::channel::{Channel, FoundQueue, Frames, TopologyRequest, Upstream};
use crate::names::REPLY_TO;
use crate::topology::Arguments;

/// A `basic.consume` that waits for its queue.
pub(in crate::channel) struct NewConsumer {
    consumer: Consumer,
    role: Role,
    timeout_ms: Option<u64>,
    wants_reply: bool,
}

/// The limits that `basic.qos` has set; 0 for none.
#[derive(Clone, Copy, Default)]
pub(in crate::channel) struct Prefetch {
    per_consumer: u16,
    per_channel: u16,
    /// Whether the channel's limit was set last.
    is_global: bool,
}

impl<U: Upstream> Channel<U> {
    pub(in crate::channel) fn consume(&mut self, mut method: basic::Consume) -> Result<(), Exception> {
        self.default_queue(&mut method.queue)?;

        let mut tag = method.consumer_tag;
        if tag.is_empty() {
            tag = format!("amq.ctag-{:016x}", self.upstream.random_id()?).into();
        }
        let is_direct_reply = method.queue.as_str() == REPLY_TO;
        let (arguments, ignored) = (Arguments::from(&method.arguments), &self.config.ignored_arguments);
        let (prefetch, priority) = (self.prefetch.per_consumer, arguments.consumer_priority(ignored)?);
        let consumer = Consumer { tag, is_no_ack: method.no_ack, is_direct_reply, prefetch, priority };
        self.check_consumer(&consumer)?;

        let new = NewConsumer {
            consumer,
            role: if method.exclusive { Role::Sole } else { Role::Consumer },
            timeout_ms: arguments.consumer_timeout_ms(ignored)?,
            wants_reply: !method.nowait,
        };
        if new.consumer.is_direct_reply {
            self.request(TopologyRequest::ReplyQueue, Lookup::ReplyQueue(new));
        } else {
            self.find_queue(method.queue.into(), new);
        }
        Ok(())
    }

    pub(in crate::channel) fn find_queue(&mut self, name: String, new: NewConsumer) {
        self.request(TopologyRequest::FindQueue(name.clone()), Lookup::Consume(name, new));
    }

    pub(in crate::channel) fn join_consumer(
        &mut self,
        name: String,
        new: NewConsumer,
        mut queue: FoundQueue,
    ) -> Result<(), Exception> {
        let NewConsumer { consumer, role, timeout_ms, wants_reply } = new;
        if queue.is_single_active && consumer.priority != 0 {
            let text =
                "invalid arg 'x-priority': the queue has a single active consumer, which is the oldest one; use 0";
            return Err(Exception::precondition_failed(text));
        }

        let credit = if consumer.is_no_ack { CREDIT_MAX } else { self.credit(&consumer) };
        queue.consumer_timeout_ms = timeout_ms.or(queue.consumer_timeout_ms);
        let member = Member::new(self.upstream.random_id()?, name, queue, Purpose::Consumer(consumer));

        self.step = Some(Step::Consume { wants_reply });
        self.join(member, role, credit)
    }

    pub(in crate::channel) fn cancel(&mut self, method: basic::Cancel) {
        let subscription = self.find_consumer(&method.consumer_tag);
        let reply = AMQPClass::Basic(AMQPMethod::CancelOk(basic::CancelOk { consumer_tag: method.consumer_tag }));
        let Some(subscription) = subscription else {
            self.step = (!method.nowait).then_some(Step::Reply(reply));
            return;
        };

        self.members.request(subscription, MemberAction::Cancel.into());
        if method.nowait {
            // The client has already forgotten the consumer.
            self.retire(subscription);
        } else {
            self.step = Some(Step::Cancel { subscription, reply });
        }
    }

    pub(in crate::channel) fn finish_cancel(&mut self, subscription: u16, reply: AMQPClass, frames: &mut Frames<'_>) {
        self.write_deliveries(frames);
        self.retire(subscription);
        self.step = Some(Step::Reply(reply));
    }

    pub(in crate::channel) fn set_qos(&mut self, qos: basic::Qos) -> Result<(), Exception> {
        let limit = if qos.global { &mut self.prefetch.per_channel } else { &mut self.prefetch.per_consumer };
        *limit = qos.prefetch_count;
        self.prefetch.is_global = qos.global;
        self.check_channel_limit(None)?;

        if qos.global || self.config.updates_running_consumers {
            let credits: Vec<_> = self.credits().collect();
            for (subscription, credit) in credits {
                self.members.request(subscription, Request::Credit(credit));
            }
        }
        self.step = Some(Step::Reply(AMQPClass::Basic(AMQPMethod::QosOk(basic::QosOk {}))));
        Ok(())
    }

    /// Its consumers, for operators.
    pub(crate) fn consumer_views(&self) -> impl Iterator<Item = ConsumerView> {
        self.members.consumers().filter_map(|(subscription, consumer)| {
            let member = self.members.get(subscription)?;
            let limit = Some(self.credit(consumer)).filter(|credit| *credit < CREDIT_MAX && !consumer.is_no_ack);
            Some(ConsumerView {
                topic: member.queue.name.clone(),
                group: QUEUE_GROUP.to_owned(),
                member: member_text(member.id),
                channel: Some(self.number),
                tag: Some(consumer.tag.to_string()),
                prefetch: Some(limit.unwrap_or(0)),
                priority: Some(consumer.priority),
            })
        })
    }

    fn retire(&mut self, subscription: u16) {
        self.members.retire(subscription);
        self.deliveries.release_unwanted(&mut self.members);
    }

    fn check_consumer(&self, consumer: &Consumer) -> Result<(), Exception> {
        if self.find_consumer(&consumer.tag).is_some() {
            return Err(Exception::not_allowed(format_args!("attempt to reuse consumer tag '{}'", consumer.tag)));
        }
        if consumer.is_direct_reply && !consumer.is_no_ack {
            return Err(Exception::precondition_failed("reply consumer cannot acknowledge; consume with no-ack"));
        }
        if consumer.is_direct_reply && self.members.reply_queue().is_some() {
            return Err(Exception::precondition_failed(
                "reply consumer already set; cancel it, or use another channel",
            ));
        }
        self.check_channel_limit((!consumer.is_no_ack).then_some(consumer))
    }

    /// Each consumer has its own credit, so the channel's limit holds only if their sum is within it. Released programs
    /// rely on a later limit per consumer to lift this check.
    fn check_channel_limit(&self, new: Option<&Consumer>) -> Result<(), Exception> {
        let credits = self.credits().map(|(_, credit)| credit).chain(new.map(|consumer| self.credit(consumer)));
        let limit = u64::from(self.prefetch.per_channel);
        if self.prefetch.is_global && limit > 0 && credits.map(u64::from).sum::<u64>() > limit {
            let text = "a global prefetch limit that several consumers would have to share; \
                set a limit per consumer whose sum is within it, or use a channel for each";
            return Err(Exception::not_implemented(text));
        }
        Ok(())
    }

    fn find_consumer(&self, tag: &ShortString) -> Option<u16> {
        self.members.consumers().find(|(_, consumer)| consumer.tag == *tag).map(|(subscription, _)| subscription)
    }

    /// The consumers to which a prefetch limit applies, each with its credit.
    fn credits(&self) -> impl Iterator<Item = (u16, u16)> {
        let limited = self.members.consumers().filter(|(_, consumer)| !consumer.is_no_ack);
        limited.map(|(subscription, consumer)| (subscription, self.credit(consumer)))
    }

    fn credit(&self, consumer: &Consumer) -> u16 {
        let own = if self.config.updates_running_consumers { self.prefetch.per_consumer } else { consumer.prefetch };
        [own, self.prefetch.per_channel].into_iter().filter(|limit| *limit > 0).fold(CREDIT_MAX, u16::min)
    }
}

/// The highest value would select the group's setting.
const CREDIT_MAX: u16 = u16::MAX - 1;
