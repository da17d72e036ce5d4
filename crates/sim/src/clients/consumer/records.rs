//! History records written by a consumer.

use std::borrow::Cow;

use mortarmq_history::{
    Cause, Deliver, Extend, Nack, NackTo, Operate, OperateKind, Outcome, Record, Settle, Visibility,
};
use mortarmq_node::Delivery;
use mortarmq_types::{DeliveryId, TopicIncarnation};

use super::checks::ROUNDING_MS;
use super::{PendingSettle, What};
use crate::clients::value;
use crate::history::path_name;
use crate::world::World;

impl World {
    pub(super) fn path_of(&self, number: usize, topic: TopicIncarnation) -> (TopicIncarnation, String) {
        let incarnation = self.letters.get(&topic).copied().unwrap_or(topic);
        let name = path_name(&self.topics, incarnation, self.consumers[number].group).unwrap_or_default();
        (incarnation, name)
    }

    /// Records a delivery and the identity of its message.
    pub(super) fn record_deliver(&mut self, number: usize, delivery: &Delivery, known: value::Held, lease_ms: u64) {
        let (call, ret) = ((self.samples.before(delivery) + 1) * 1000, self.now_ns());
        if known.key.is_some() && self.plan_of(number).is_some_and(|plan| plan.is_variable) {
            // The lease may end with an earlier one of its key, which a history without an order can only show in this way.
            self.record_operation(number, OperateKind::Revoke, delivery.topic, call.min(ret), None);
        }

        let (incarnation, path) = self.path_of(number, delivery.topic);
        let client = self.consumers[number].name();
        let record = Record::Deliver(Deliver {
            client: Some(Cow::Owned(client)),
            path: Cow::Owned(path),
            msg: Cow::Owned(known.message),
            key: known.key.map(Cow::Owned),
            call: call.min(ret),
            ret: Some(ret),
            partition: Some(u32::from(delivery.partition.get())),
            seq: Some(delivery.seq.get()),
            delivery_id: Some(delivery.delivery_id.get()),
            attempt: Some(delivery.attempt.get()),
            cause: Some(cause(delivery.cause)),
            prev: (delivery.previous != DeliveryId::ZERO).then(|| delivery.previous.get()),
            // The node's clock counts milliseconds.
            lease_ms: Some(lease_ms.saturating_sub(1)),
            hash: Some(Cow::Owned(known.hash)),
            commit: Some(delivery.position.commit_index.get()),
            epoch: Some(delivery.position.epoch.get()),
            origin: known.origin.filter(|_| self.consumers[number].group.is_none()).map(|origin| {
                // Histories give each incarnation its own name.
                let group = origin.rsplit_once('/').map_or("", |(_, group)| group);
                let name = self.topics.incarnation(incarnation).map_or("", |known| known.name.as_str());
                Cow::Owned(format!("{name}/{group}"))
            }),
            txn: None,
            priority: self.strict_priority(number, delivery),
        });
        self.histories.record(incarnation, &record);
    }

    /// The priority of a delivery that may not have passed any higher one.
    fn strict_priority(&self, number: usize, delivery: &Delivery) -> Option<u8> {
        let consumer = &self.consumers[number];
        let plan = self.topics.get(consumer.topic);
        let is_pinned = consumer.calls.as_ref().is_some_and(|calls| calls.is_pinned);
        let group = &plan.groups[consumer.group?];
        // The lease of a unique message is a limit on its key.
        let is_unlimited = group.is_unlimited && !(plan.has_unique && group.is_queue());

        let is_strict = plan.has_priorities && is_unlimited && !is_pinned;
        is_strict.then(|| u8::try_from(delivery.partition.get()).expect("at most 255"))
    }

    /// The fields that all settles have, and the history that they belong to.
    fn settle_of(
        &self,
        number: usize,
        said: &PendingSettle,
        position: Option<mortarmq_types::Position>,
        outcome: Outcome,
        ret: Option<u64>,
    ) -> (TopicIncarnation, Settle<'static>) {
        let (incarnation, path) = self.path_of(number, said.held.topic);
        let settle = Settle {
            client: Some(Cow::Owned(self.consumers[number].name())),
            path: Cow::Owned(path),
            msg: Cow::Owned(said.held.message.clone()),
            delivery_id: Some(said.delivery_id),
            call: said.call,
            ret,
            outcome,
            commit: position.map(|position| position.commit_index.get()),
            epoch: position.map(|position| position.epoch.get()),
            txn: said.txn.clone().map(Cow::Owned),
            visibility: match said.what {
                What::AckMessage => Some(Visibility::AckMessage),
                What::AckHidden => Some(Visibility::AckHidden),
                What::Hide { .. } => Some(Visibility::Hide),
                _ => None,
            },
        };
        (incarnation, settle)
    }

    /// Records that a repeated receive restarted a lease. The position of its reply may be later than that of the restart.
    pub(super) fn record_repeat(&mut self, number: usize, said: &PendingSettle, lease_ms: u64) {
        let (incarnation, settle) = self.settle_of(number, said, None, Outcome::Ok, Some(self.now_ns()));
        let settle = Settle { visibility: Some(Visibility::Repeat), ..settle };
        let record = Record::Extend(Extend { settle, lease_ms: Some(lease_ms.saturating_sub(1)) });
        self.histories.record(incarnation, &record);
    }

    pub(super) fn record_settle(
        &mut self,
        number: usize,
        said: &PendingSettle,
        position: Option<mortarmq_types::Position>,
        outcome: Outcome,
        ret: Option<u64>,
    ) {
        let (incarnation, settle) = self.settle_of(number, said, position, outcome, ret);
        let record = match said.what {
            What::Ack | What::AckLate | What::AckTwice | What::AckMessage | What::AckHidden => Record::Ack(settle),
            What::Hide { for_ms } => {
                Record::Extend(Extend { settle, lease_ms: Some(u64::from(for_ms).saturating_sub(ROUNDING_MS)) })
            }
            What::Nack { .. } | What::ExtendFor { lease_ms: 0 } => Record::Nack(Nack { settle, to: NackTo::Retry }),
            What::Dead => Record::Nack(Nack { settle, to: NackTo::Dead }),
            What::Release | What::Postpone { .. } => Record::Nack(Nack { settle, to: NackTo::Release }),
            What::Extend => Record::Extend(Extend { settle, lease_ms: None }),
            // The node's clock counts milliseconds.
            What::ExtendFor { lease_ms } => Record::Extend(Extend { settle, lease_ms: Some(u64::from(lease_ms) - 1) }),
        };
        self.histories.record(incarnation, &record);
    }

    /// Records that a member left, crashed or went silent. If unconfirmed, the session may have ended as early as its timeout.
    pub(super) fn record_left(&mut self, number: usize, call: u64, position: Option<mortarmq_types::Position>) {
        let Some(member) = self.consumers[number].member else { return };
        let call = if position.is_none() { call.min(self.session_end_ns(number)) } else { call };
        self.record_operation(number, OperateKind::Leave, member.topic, call, position);
    }

    pub(super) fn record_operation(
        &mut self,
        number: usize,
        kind: OperateKind,
        topic: TopicIncarnation,
        call: u64,
        position: Option<mortarmq_types::Position>,
    ) {
        let (incarnation, path) = self.path_of(number, topic);
        let record = Record::Operate(Operate {
            client: Some(Cow::Owned(self.consumers[number].name())),
            kind,
            path: Cow::Owned(path),
            msg: None,
            call,
            ret: position.is_some().then(|| self.now_ns()),
            outcome: if position.is_some() { Outcome::Ok } else { Outcome::Unknown },
            commit: position.map(|position| position.commit_index.get()),
            epoch: position.map(|position| position.epoch.get()),
            action: None,
        });
        self.histories.record(incarnation, &record);
    }
}

pub(super) fn cause(cause: mortarmq_types::Cause) -> Cause {
    cause.word().parse().expect("the history format has every cause")
}
