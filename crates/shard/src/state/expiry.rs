//! Finds the expired messages of a group, so that they count toward no limit.
//!
//! A group indexes the expiries of its offered messages. Those of its backlog are on disk, but usually ascend, so the first tells
//! enough. A message that expires before its predecessor is *early*. Once an early message has expired, a group with a length limit
//! offers its backlog up to that message.
//!
//! # Invariants
//! 1. The early expiries ascend in sequence and in time, and there are at most [`EARLY_EXPIRIES_MAX`].

use mortarmq_delivery::Reach;
use mortarmq_types::{Seq, TopicTime};

use super::{Group, State, Topic};
use crate::rule::Rule;
use crate::settings::Setting;

/// The places at which the expiries of a partition's messages do not ascend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiryOrder {
    /// Each entry stands for the early messages after the previous entry and up to its sequence. None of them expires before its time.
    pub(crate) early: Vec<(Seq, TopicTime)>,
    /// When the newest message expires; 0 for never, or if that is unknown.
    pub(crate) last_ms: u64,
}

impl ExpiryOrder {
    /// Records the expiry of a new message; 0 means never.
    #[inline]
    pub(crate) fn note(&mut self, seq: Seq, expires_at_ms: u64, now: TopicTime) {
        if expires_at_ms != 0 && (self.last_ms == 0 || expires_at_ms < self.last_ms) {
            self.note_early(seq, TopicTime::new(expires_at_ms), now);
        }
        self.last_ms = expires_at_ms;
    }

    /// Messages that expire at about the same time share an entry, which only makes a group look sooner.
    fn note_early(&mut self, seq: Seq, mut at: TopicTime, now: TopicTime) {
        let expired = self.early.partition_point(|(_, expiry)| *expiry <= now);
        self.early.drain(..expired.saturating_sub(1));

        let step_ms = at.since_ms(now) / STEPS_PER_TTL;
        self.early.truncate(self.early.partition_point(|(_, expiry)| *expiry < at));
        let is_full = self.early.len() == EARLY_EXPIRIES_MAX;
        if let Some((_, shared)) = self.early.pop_if(|(_, last)| is_full || at.since_ms(*last) <= step_ms) {
            at = shared;
        }
        self.early.push((seq, at));
    }

    /// The sequence after which no early message has expired.
    fn last_expired(&self, now: TopicTime) -> Seq {
        self.early.iter().take_while(|(_, at)| *at <= now).last().map_or(Seq::ZERO, |(seq, _)| *seq)
    }

    /// Lower bounds on the expiries of the early messages from a sequence on, earliest first.
    pub(crate) fn early_from(&self, first: Seq) -> impl Iterator<Item = TopicTime> {
        self.early.iter().filter(move |(seq, _)| *seq >= first).map(|(_, at)| *at)
    }
}

impl Topic {
    /// Whether a message must expire on time even while the topic has no group.
    pub(crate) fn expires_without_group(&self, apply_version: u32) -> bool {
        self.keeps_expired() || (Rule::ExpiredMessagesFreeLimits.is_in_force(apply_version) && self.limits_ready())
    }
}

impl State {
    /// When the first offered message of a group expires. An `Evict` then drops it, whether or not the group is a working one.
    #[must_use]
    pub fn next_expiry(&self, group: &Group) -> Option<TopicTime> {
        if !self.has(Rule::ExpiredMessagesFreeLimits) || !self.topics[&group.topic].has_ttl {
            return None;
        }
        group.partitions.made().filter_map(|(_, own)| own.next_expiry()).min()
    }

    /// When the [reach](Self::expiry_reach) into a group's backlog next grows.
    #[must_use]
    pub fn next_backlog_expiry(&self, group: &Group) -> Option<TopicTime> {
        let topic = &self.topics[&group.topic];
        if !topic.limits_ready() {
            return None;
        }

        let now = self.now(topic).cluster;
        let early =
            group.partitions_of(topic).flat_map(|(own, stored)| stored.kept.expiry_order.early_from(own.position()));
        early.filter(|at| *at > now).min()
    }

    /// Whether an `Evict` can have work in a group, now or later.
    #[must_use]
    pub fn accepts_evict(&self, group: &Group) -> bool {
        self.is_evicted(group) || self.next_expiry(group).is_some()
    }

    /// The messages at the front of a partition that an `Evict` checks for expiry.
    #[must_use]
    pub fn expiry_reach(&self, topic: &Topic, number: usize) -> Reach {
        let kept = &topic.partitions[number].kept;
        if !self.has(Rule::ExpiryPassesMessagesWithoutTtl) {
            return Reach::Unblocked;
        }
        if self.has(Rule::ExpiredMessagesFreeLimits) && topic.limits_ready() {
            let end = kept.expiry_order.last_expired(self.now(topic).cluster);
            return Reach::Backlog(if self.may_look_ahead() { end } else { Seq::ZERO });
        }

        // Without a `ttl_ms`, messages without a TTL are the rule, and offering them all would only use up memory.
        match kept.ttl_run {
            Some(run) if topic.settings.get(Setting::TtlMs) != 0 => Reach::Expiring(run.first_seq),
            Some(_) | None => Reach::Expiring(Seq::ZERO),
        }
    }
}

/// Enough for the steps of two TTLs (2 KiB).
pub(crate) const EARLY_EXPIRIES_MAX: usize = 128;
const STEPS_PER_TTL: u64 = 64;

#[cfg(test)]
mod tests {
    use super::*;

    /// Every other message has no TTL, so that all the rest are early. Message `n` is stored at the time `n`.
    fn order_of(count: u64, ttl_ms: impl Fn(u64) -> u64) -> ExpiryOrder {
        let mut order = ExpiryOrder::default();
        for number in 1..=count {
            let expires_at_ms = if number % 2 == 0 { number + ttl_ms(number) } else { 0 };
            order.note(Seq::new(number), expires_at_ms, TopicTime::new(number));
            assert!(order.early.len() <= EARLY_EXPIRIES_MAX);
            assert!(order.early.is_sorted_by(|one, next| one.0 < next.0 && one.1 < next.1), "invariant 1");
        }
        order
    }

    #[test]
    fn no_expired_message_is_missed() {
        let ttls: [fn(u64) -> u64; 3] = [|_| 640, |number| 1 + number * 7919 % 900, |number| number * number];
        for ttl_ms in ttls {
            let order = order_of(2000, ttl_ms);
            for now in (2000..5_000_000).step_by(97).take(500) {
                let exact = (2..=2000).step_by(2).filter(|number| number + ttl_ms(*number) <= now).max();
                assert!(order.last_expired(TopicTime::new(now)).get() >= exact.unwrap_or(0), "at {now}");
            }
        }
    }

    #[test]
    fn steady_messages_are_found_at_most_a_step_early() {
        let found = order_of(2000, |_| 640).last_expired(TopicTime::new(2000)).get();
        assert!((1360..=1370).contains(&found), "{found}");
    }
}
