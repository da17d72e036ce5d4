//! Naive model of requeued retries and of batches by key. The histories are too short to reach the limits of 1,000 messages.

use mortarmq_delivery::{GroupRules, LeaseOutcome, LeaseRequest, LeaseStop, Order};
use mortarmq_types::Cause;

use super::naive::{Model, Status};

impl Model {
    /// Makes a message wait for its next delivery.
    pub(crate) fn retry(&mut self, seq: u64, rules: &GroupRules) {
        let end = self.last_seq() + 1;
        let message = self.message_mut(seq);
        message.status = Status::Waiting;

        let is_release = message.cause == Cause::Released;
        let tries = if is_release { message.given_back } else { message.attempt - 1 };
        let is_failing = tries >= 5 || (tries >= 2 && rules.max_attempts == 0) || (message.is_received && !is_release);
        if is_failing && rules.queue_end.is_some() {
            message.behind = end;
        }
    }

    /// The sort key of a requeued or isolated message.
    pub(crate) fn turn(&self, seq: u64) -> (u64, u64) {
        let message = self.message(seq);
        (message.behind, if message.behind == 0 { seq } else { message.deliveries.last().unwrap().id })
    }

    pub(crate) fn in_place(&self, call_from: u64) -> Vec<u64> {
        self.ready(call_from).into_iter().filter(|seq| self.message(*seq).behind == 0).collect()
    }

    pub(crate) fn requeued(&self, call_from: u64) -> Vec<u64> {
        let mut all = self.ready(call_from);
        all.retain(|seq| self.message(*seq).behind != 0);
        all.sort_by_key(|seq| self.turn(*seq));
        all
    }

    pub(crate) fn has_turn(&self, seq: u64, rules: &GroupRules, call_from: u64) -> bool {
        let next_new = if self.full(false, rules).is_some() { u64::MAX } else { self.position };
        self.message(seq).behind <= self.offered(call_from, false).unwrap_or(next_new)
            && self.first_requeued(call_from).is_none_or(|first| self.turn(seq) <= self.turn(first))
    }

    pub(crate) fn looks_ahead(&self, rules: &GroupRules) -> bool {
        let is_limited = (1..1000).contains(&rules.max_acked_ahead);
        self.order == Order::Key && !is_limited && self.limited_entries(rules) < rules.max_passed_over / 2
    }

    /// The message that precedes those in sequence order: the next of the batch's key, or a requeued one whose turn has come.
    pub(crate) fn preferred(
        &self,
        request: &LeaseRequest,
        rules: &GroupRules,
        call_from: u64,
        outcome: &LeaseOutcome,
    ) -> Option<u64> {
        let key = |seq: u64| self.message(seq).fact.key_hash;
        if request.visibility.is_some()
            && self.order == Order::Key
            && let Some(last) = outcome.leased.last().map(|leased| key(leased.seq.get()))
            && last.is_some()
            && let Some(next) = self.ready(call_from).into_iter().find(|seq| key(*seq) == last && *seq < self.position)
        {
            return Some(next);
        }
        self.first_requeued(call_from).filter(|seq| self.has_turn(*seq, rules, call_from))
    }

    /// The requeued message that is leased because nothing else can be.
    pub(crate) fn out_of_turn(&self, stop: LeaseStop, call_from: u64, first_position: u64) -> Option<u64> {
        match stop {
            LeaseStop::PassedOverFull | LeaseStop::AckedAheadFull => self.requeued(call_from).first().copied(),
            LeaseStop::FactsMissing { .. } if self.position == first_position => self.first_requeued(call_from),
            _ => None,
        }
    }

    fn first_requeued(&self, call_from: u64) -> Option<u64> {
        self.requeued(call_from).first().copied().filter(|seq| *seq < self.position)
    }
}
