//! `basic.get`: a pull by a passive member, followed by a count of the remaining messages.

use amq_protocol::protocol::basic::{self, AMQPMethod};
use amq_protocol::types::ShortString;
use mortarmq_calls::{Delivery, MemberAction};
use mortarmq_shard::{Role, SettleKind};
use mortarmq_types::Cause;

use super::deliveries::Unacked;
use super::member::{Lease, Member, Purpose};
use super::members::{Request, Urgency};
use crate::Exception;
use crate::channel::methods::{Lookup, Step};
use crate::channel::{Channel, FoundQueue, Frames, TopologyRequest, Upstream};
use crate::message::Delivered;

/// A `basic.get` whose pull was requested.
pub(in crate::channel) struct Pull {
    method: basic::Get,
    pub(super) subscription: u16,
    pub(super) delivery: Option<Delivery>,
    pub(super) ready: u64,
}

impl<U: Upstream> Channel<U> {
    pub(in crate::channel) fn get(&mut self, method: basic::Get) {
        let Some(subscription) = self.members.use_getter(method.queue.as_str()) else {
            return self.request(TopologyRequest::FindQueue(method.queue.to_string()), Lookup::Get(method));
        };

        self.members.request_settles();
        self.members.request(subscription, Request::Pull);
        self.step = Some(Step::Pull(Box::new(Pull { method, subscription, delivery: None, ready: 0 })));
    }

    pub(in crate::channel) fn join_getter(&mut self, method: basic::Get, queue: FoundQueue) -> Result<(), Exception> {
        let purpose = Purpose::Get { was_used: true };
        let member = Member::new(self.upstream.random_id()?, method.queue.to_string(), queue, purpose);

        self.step = Some(Step::Get(method));
        self.join(member, Role::Passive, 0)
    }

    /// Keeps a delivery for the open `basic.get`, or releases it: a repeated pull can lease a second message.
    pub(super) fn accept_pulled(&mut self, subscription: u16, delivery: Delivery) {
        match &mut self.step {
            Some(Step::Pull(pull)) if pull.subscription == subscription && pull.delivery.is_none() => {
                pull.delivery = Some(delivery);
                self.members.request(subscription, MemberAction::CountReady.into());
            }
            _ => self.release(subscription, Some(delivery)),
        }
    }

    pub(in crate::channel) fn finish_get(&mut self, pull: Pull, frames: &mut Frames<'_>) {
        let Pull { method, subscription, delivery, ready } = pull;
        if frames.is_muted {
            return self.release(subscription, delivery);
        }

        let is_late = delivery.as_ref().is_some_and(|delivery| delivery.send_before <= self.now);
        let member = self.members.get(subscription).filter(|member| matches!(member.purpose, Purpose::Get { .. }));
        let (Some(member), false) = (member, is_late) else {
            // The queue was deleted and may have a successor, or failure rule 7 applies.
            self.step = Some(Step::Get(method));
            return self.release(subscription, delivery);
        };
        let Some(delivery) = delivery else { return frames.basic(AMQPMethod::GetEmpty(basic::GetEmpty {})) };

        let message = Delivered::new(&delivery, member.source());
        frames.basic(AMQPMethod::GetOk(basic::GetOk {
            delivery_tag: self.deliveries.next_tag(),
            redelivered: delivery.cause != Cause::First,
            exchange: ShortString::truncated(message.exchange),
            routing_key: ShortString::truncated(message.routing_key),
            message_count: u32::try_from(ready).unwrap_or(u32::MAX),
        }));
        frames.content(&message.properties, message.body);

        let lease = Lease::new(subscription, &delivery);
        let timeout_at = member.timeout_at(self.now, &delivery);
        self.deliveries
            .track(self.now, Unacked { lease, timeout_at, end: frames.writer.end(), is_no_ack: method.no_ack });
    }

    pub(super) fn release(&mut self, subscription: u16, delivery: Option<Delivery>) {
        if let Some(delivery) = delivery {
            self.members.settle(Lease::new(subscription, &delivery), SettleKind::Release, Urgency::Awaited);
        }
    }
}
