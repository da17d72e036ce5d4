//! End of a consumer's membership: it leaves, crashes, learns that its session expired, or its node stops serving it.

use mortarmq_history::{OperateKind, Outcome};
use mortarmq_node::{ErrorCode, Failure, Request};
use mortarmq_types::{ConnectionId, Position, TopicIncarnation};

use super::{Expect, SUBSCRIPTION};
use crate::world::World;

impl World {
    /// Handles a join with an unknown outcome. The member, if it was created, is abandoned.
    pub(super) fn joined_in_vain(&mut self, number: usize, topic: Option<TopicIncarnation>) {
        let Some(topic) = topic else { return };
        let call = self.consumers[number].joined_call_ns;
        self.record_operation(number, OperateKind::Leave, topic, call, None);
        self.be_another(number);
    }

    /// Notes that a group exists if a join was rejected for its settings, which an operator may have changed.
    pub(super) fn note_mismatch(&mut self, number: usize, topic: Option<TopicIncarnation>, failure: &Failure) {
        let consumer = &self.consumers[number];
        if let Some(group) = consumer.group.filter(|_| failure.code == ErrorCode::GroupExistsMismatch) {
            self.topics.get_mut(consumer.topic).note_group(group, topic);
        }
    }

    /// Discards the current member and gives the consumer a new identity.
    pub(super) fn be_another(&mut self, number: usize) {
        self.forget_partitions(number);
        let consumer = &mut self.consumers[number];
        consumer.member = None;
        consumer.is_joined = false;
        consumer.member_number += 1;
        consumer.held.clear();
        consumer.plans.clear();
        consumer.unanswered.clear();
        consumer.open_transactions.clear();
        consumer.forgotten_pulls += u64::from(consumer.pull.take().is_some());
    }

    /// Crashes a consumer without settling its deliveries.
    pub(crate) fn die(&mut self, number: usize) {
        let Some(connection) = self.consumers.get(number).and_then(|consumer| consumer.connection) else { return };
        let now_ns = self.now_ns();
        let expects = std::mem::take(&mut self.consumers[number].expects);
        for expect in expects {
            match expect {
                Expect::Settled(said) => {
                    for said in said {
                        self.record_settle(number, &said, None, Outcome::Unknown, None);
                    }
                }
                Expect::Left { call } => self.record_left(number, call, None),
                Expect::Joined { is_resume: false } => {
                    let topic = self.consumers[number].incarnation;
                    self.joined_in_vain(number, topic);
                }
                Expect::Transacted(transaction) => self.record_transaction(number, &transaction, Outcome::Unknown),
                Expect::Found
                | Expect::Joined { is_resume: true }
                | Expect::Heartbeat { .. }
                | Expect::Confirmed
                | Expect::Probed(_) => {}
            }
        }
        self.record_left(number, now_ns, None);
        self.be_another(number);
        self.break_link(connection);
    }

    /// Makes a consumer leave and, if `is_back_at_once`, rejoin immediately with the same subscription number.
    pub(crate) fn leave(&mut self, number: usize, is_back_at_once: bool) {
        let now_ns = self.now_ns();
        let Some(consumer) = self.consumers.get_mut(number).filter(|consumer| consumer.is_joined) else { return };
        let Some(connection) = consumer.connection else { return };
        consumer.is_joined = false;
        consumer.plans.clear();
        consumer.expects.push_back(Expect::Left { call: now_ns });
        self.send(connection, vec![Request::Heartbeat { subscription: SUBSCRIPTION, leave: true }]);
        if is_back_at_once {
            self.join_as(number, None);
        }
    }

    /// Whether the consumer on a connection waits for the response to a leave.
    pub(crate) fn is_leaving(&self, connection: ConnectionId) -> bool {
        let consumer = self.consumers.iter().find(|consumer| consumer.connection == Some(connection));
        consumer.is_some_and(|consumer| consumer.expects.iter().any(|expect| matches!(expect, Expect::Left { .. })))
    }

    /// Handles the response to a leave, which has a position if it succeeded.
    pub(super) fn left(&mut self, number: usize, call: u64, position: Option<Position>) {
        if position.is_some() {
            self.note_leave(number);
        }
        self.record_left(number, call, position);
        self.be_another(number);
        if position.is_none() {
            // The subscription may still exist and hold its number. Closing the connection ends it.
            let connection = self.consumers[number].connection;
            return self.go_elsewhere(connection);
        }
        if !self.consumers[number].expects.iter().any(|expect| matches!(expect, Expect::Joined { .. })) {
            self.find_later(number);
        }
    }

    /// Leaves the node if it no longer serves the member, and returns `Some` if so. In a cluster, a session can outlive its
    /// subscription, so the member tries to resume.
    pub(super) fn leave_if_not_served(&mut self, number: usize, failure: &Failure) -> Option<()> {
        let is_unknown = failure.code == ErrorCode::UnknownMember;
        if self.sends_elsewhere(failure) || (is_unknown && self.has_peers()) {
            let connection = self.consumers[number].connection;
            self.go_elsewhere(connection);
            return Some(());
        }
        is_unknown.then(|| self.member_is_gone(number))
    }

    /// Handles the end of a consumer's session: it rejoins with a new identity.
    pub(super) fn member_is_gone(&mut self, number: usize) {
        if self.consumers[number].expects.iter().any(|expect| matches!(expect, Expect::Left { .. })) {
            // The consumer is leaving, and that request gets its own response.
            return;
        }
        if self.consumers[number].member.is_some() {
            self.tally.reach("session ended");
            let heard_ns = self.consumers[number].heard_ns;
            self.expect_over(number);
            self.record_left(number, heard_ns, None);
            self.be_another(number);
        }
        self.find_later(number);
    }

    /// Checks that an ended session lasted its full timeout since the node's last response, unless the topic was
    /// deleted.
    pub(super) fn expect_over(&mut self, number: usize) {
        let consumer = &self.consumers[number];
        let (Some(_), Some(member)) = (consumer.group, consumer.member) else { return };
        let topic = self.topics.get(consumer.topic);
        let may_be_over = self.topics.incarnation(member.topic).is_none_or(|known| known.may_end);
        if topic.current != Some(member.topic) || may_be_over {
            return;
        }
        let end_ns = self.session_end_ns(number);
        if let Some(early_ns) = end_ns.checked_sub(self.now_ns()).filter(|early_ns| *early_ns > 0) {
            self.fail(format!("P7: the session of consumer {number} expired {} us too early", early_ns / 1000));
        }
    }

    /// Returns the earliest time that the member's session can expire: its timeout after the node last responded.
    pub(super) fn session_end_ns(&self, number: usize) -> u64 {
        self.consumers[number].heard_ns + self.session_ms(number) * 1_000_000
    }

    /// Records members that stay silent until the run ends as having left at their session timeout. They are never told that the
    /// session expired, but their deliveries may have gone to other consumers.
    pub(crate) fn record_silent_members(&mut self) {
        for number in 0..self.consumers.len() {
            let end_ns = self.session_end_ns(number);
            if end_ns <= self.now_ns() {
                self.record_left(number, end_ns, None);
            }
        }
    }
}
