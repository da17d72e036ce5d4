//! A member of an exclusive group. It confirms a revocation at once, after a while or never, and checks that it receives only from
//! partitions that it alone owns.

use std::collections::BTreeMap;

use mortarmq_history::OperateKind;
use mortarmq_node::{Delivery, ErrorCode, Reply, Request};
use mortarmq_shard::{Notice, NoticeKind};
use mortarmq_types::Partition;

use super::{CONFIRM, Expect, SUBSCRIPTION};
use crate::world::{Client, Event, World};

/// What a member has been told on its current connection.
#[derive(Default)]
pub(super) struct Partitions {
    /// The latest notice of each partition.
    notices: BTreeMap<Partition, Notice>,
    /// The ownership epochs of the revocations to confirm.
    to_confirm: Vec<u64>,
}

impl World {
    pub(super) fn noticed(&mut self, number: usize, notice: Notice) {
        let (is_healing, session_us) = (self.is_healing, self.session_ms(number) * 1000);
        let consumer = &mut self.consumers[number];
        if !consumer.is_joined {
            return;
        }
        let before = consumer.partitions.notices.insert(notice.partition, notice);
        let follows = match notice.kind {
            NoticeKind::Assign => {
                before.is_none_or(|it| it.kind == NoticeKind::Revoke && it.ownership_epoch < notice.ownership_epoch)
            }
            NoticeKind::Revoke => {
                before.is_some_and(|it| (it.kind, it.ownership_epoch) == (NoticeKind::Assign, notice.ownership_epoch))
            }
        };
        if !follows {
            return self.fail(format!("consumer {number} was sent {notice:?} after {before:?}"));
        }
        if notice.kind == NoticeKind::Assign {
            return;
        }
        // A late confirmation only just misses the deadline, because few connections last much longer.
        let late_us = if is_healing { 10 } else { session_us + 50_000 };
        let pause_us = *consumer.rng.pick(&[10, 10, 20_000, late_us, late_us]);
        consumer.partitions.to_confirm.push(notice.ownership_epoch);
        self.at(self.now_us + pause_us, Event::Act { client: Client::Consumer(number), token: CONFIRM });
        self.record_revocation(number);
    }

    /// Confirms the latest revocation.
    pub(super) fn confirm_revocation(&mut self, number: usize) {
        let consumer = &mut self.consumers[number];
        let (true, Some(connection)) = (consumer.is_joined, consumer.connection) else { return };
        let Some(ownership_epoch) = consumer.partitions.to_confirm.pop() else { return };
        consumer.expects.push_back(Expect::Confirmed);
        let request = Request::ConfirmNotice { subscription: SUBSCRIPTION, kind: NoticeKind::Revoke, ownership_epoch };
        self.send(connection, vec![request]);
    }

    pub(super) fn revocation_confirmed(&mut self, number: usize, reply: &Reply) {
        match &reply.result {
            Ok(_) => self.tally.reach("revocation confirmed"),
            Err(failure) if failure.code == ErrorCode::StaleGeneration => self.tally.reach("revocation timed out"),
            Err(failure) => _ = self.leave_if_not_served(number, failure),
        }
    }

    /// Forgets a member's partitions when it stops receiving notices. They may be revoked without its knowledge from then on.
    pub(super) fn forget_partitions(&mut self, number: usize) {
        self.consumers[number].partitions = Partitions::default();
        if self.plan_of(number).is_some_and(|plan| plan.is_exclusive) {
            self.record_revocation(number);
        }
    }

    fn record_revocation(&mut self, number: usize) {
        if let Some(member) = self.consumers[number].member {
            let call = self.consumers[number].joined_call_ns;
            self.record_operation(number, OperateKind::Revoke, member.topic, call, None);
        }
    }

    /// Checks that a delivery follows the assignment of its partition, and that no other member holds a lease there.
    pub(super) fn check_owner(&mut self, number: usize, delivery: &Delivery) {
        if !self.plan_of(number).is_some_and(|plan| plan.is_exclusive) {
            return;
        }
        if !self.consumers[number].partitions.notices.contains_key(&delivery.partition) {
            return self.fail(format!("delivery {} arrived before its partition was assigned", delivery.delivery_id));
        }
        let found = self
            .group_of(number, delivery.topic)
            .and_then(|(_, group)| group.partitions.get(delivery.partition.index()));
        let Some(partition) = found else { return };
        let mut holders =
            partition.unsettled().filter_map(|(_, entry)| Some(partition.granted(&entry.lease()?).member));
        let first = holders.next();
        if holders.filter(|other| Some(*other) != first).count() > 0 {
            self.fail(format!("P5: two members hold leases in partition {}", delivery.partition));
        }
    }
}
