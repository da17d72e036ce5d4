//! Poison message isolation: a message that may crash its consumer is delivered on its own (wire rule 6).
//!
//! When a worker crashes while holding 256 messages, the culprit is unknown, so all are charged an attempt. A message that this
//! has happened to twice is isolated from its third attempt on. The poison message then uses up its attempts on its own, and the
//! others are processed one at a time.
//!
//! This module tracks which messages are isolated, and ensures that a call requesting one gets exactly one and nothing else. The
//! shard crate, which sees the whole group, chooses the member, so that it holds no other message.

use mortarmq_types::{Attempt, DeliveryId, MemberId, Seq, mutant};

use crate::{
    ending::Failure,
    entry::Entry,
    group_partition::GroupPartition,
    lease::{Call, LeaseOutcome, LeaseStop},
    rules::GroupRules,
};

/// From this attempt on, a message is isolated if its last counted delivery expired or lost its consumer.
const ALONE_FROM: Attempt = Attempt::new(3);

impl GroupPartition {
    /// Whether an isolated message is ready and blocked neither by the lease limit nor by earlier messages of a replay (P8).
    /// `may_pass_over` is the value that the request would have.
    #[must_use]
    pub fn has_alone(&self, rules: &GroupRules, may_pass_over: bool) -> bool {
        let is_free = || !self.is_repositioning() && !self.is_in_flight_full(rules);
        self.next_alone(rules, may_pass_over).is_some() && is_free()
    }

    /// The number of isolated messages that are ready.
    #[must_use]
    pub fn ready_alone(&self) -> u64 {
        self.lone.len() as u64
    }

    /// Whether the member holds an isolated message.
    #[must_use]
    pub fn holds_alone(&self, member: MemberId) -> bool {
        self.lease_index.has_isolated(member)
    }

    /// The members that hold an isolated message.
    pub fn alone_with(&self) -> impl Iterator<Item = MemberId> {
        self.lease_index.isolated_holders()
    }

    pub(crate) fn is_in_flight_full(&self, rules: &GroupRules) -> bool {
        let mut limit = u64::from(rules.max_in_flight);
        mutant!(InFlightLimitExceeded, limit += 1);

        let is_limit = rules.max_in_flight != 0 && self.in_flight() >= limit;
        is_limit || self.entries.tenures().is_full() || self.has_only_leases(rules)
    }

    /// Whether leases alone reach `max_passed_over` in a fair group, whose packed messages become entries without a check of that limit.
    pub(crate) fn has_only_leases(&self, rules: &GroupRules) -> bool {
        self.fair.is_some() && self.in_flight() >= u64::from(rules.max_passed_over)
    }

    /// Leases the next isolated message.
    pub(crate) fn serve_alone(
        &mut self,
        call: &mut Call<'_>,
        last_delivery_id: &mut DeliveryId,
        handed: &mut LeaseOutcome,
    ) -> LeaseStop {
        while handed.leased.is_empty() && call.messages_left > 0 {
            if self.is_in_flight_full(call.rules) {
                return LeaseStop::InFlightFull;
            }
            if call.steps_left == 0 {
                return LeaseStop::StepsSpent;
            }
            let Some(seq) = self.next_alone(call.rules, call.request.may_pass_over) else {
                return LeaseStop::NothingReady;
            };
            if let Err(stop) = self.lease_passed(seq, call, last_delivery_id, handed) {
                return stop;
            }
            call.steps_left -= 1;
        }
        LeaseStop::LimitReached
    }

    /// The next isolated message that can be leased. One above the position waits for the replay, unless the group cannot offer
    /// new messages or pass them over: only settling offered messages frees capacity then.
    fn next_alone(&self, rules: &GroupRules, may_pass_over: bool) -> Option<Seq> {
        let is_stuck = || !may_pass_over || !self.may_offer(rules);
        self.next_isolated(rules, may_pass_over).filter(|seq| *seq < self.position || is_stuck())
    }

    pub(crate) fn check_alone(&self) {
        let too_early = self.entries.iter().find(|(_, entry)| entry.alone && entry.attempt < ALONE_FROM);
        assert!(too_early.is_none(), "invariant 16: {too_early:?} is isolated too early");
    }
}

impl Entry {
    /// Whether the message is isolated after a delivery that ended with `failure`. A release does not change its status.
    pub(crate) fn is_alone_after(&self, failure: Failure) -> bool {
        match failure {
            Failure::Expired | Failure::Lost => self.attempt >= ALONE_FROM && self.first_received == 0,
            Failure::Nacked { .. } | Failure::Rejected => false,
            Failure::GivenBack | Failure::Postponed | Failure::Follower { .. } | Failure::Held => self.alone,
        }
    }

    /// Whether a message can be isolated at this attempt.
    pub(crate) fn may_be_alone(attempt: Attempt) -> bool {
        attempt >= ALONE_FROM
    }
}
