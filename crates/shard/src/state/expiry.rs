//! Finds the expired messages of a group, so that they count toward no limit.
//!
//! A group indexes the expiries of its offered messages. Those of its backlog are on disk, but usually ascend, so the first tells
//! enough. Where they do not, a group with a length limit offers its backlog up to the point from which they do.

use mortarmq_delivery::Reach;
use mortarmq_types::{Seq, TopicTime};

use super::{Group, State, Topic};
use crate::rule::Rule;
use crate::settings::Setting;

/// The newest messages of a partition that expire in stored order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiryOrder {
    /// The last message that may expire before its predecessor; 0 if there is none.
    pub(crate) ascends_from: Seq,
    /// When the newest message expires; 0 for never, or if that is unknown.
    pub(crate) last_ms: u64,
}

impl ExpiryOrder {
    /// Records the expiry of a new message; 0 means never.
    #[inline]
    pub(crate) const fn note(&mut self, seq: Seq, expires_at_ms: u64) {
        if expires_at_ms != 0 && (self.last_ms == 0 || expires_at_ms < self.last_ms) {
            self.ascends_from = seq;
        }
        self.last_ms = expires_at_ms;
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
            return Reach::Backlog(if self.may_look_ahead() { kept.expiry_order.ascends_from } else { Seq::ZERO });
        }

        // Without a `ttl_ms`, messages without a TTL are the rule, and offering them all would only use up memory.
        match kept.ttl_run {
            Some(run) if topic.settings.get(Setting::TtlMs) != 0 => Reach::Expiring(run.first_seq),
            Some(_) | None => Reach::Expiring(Seq::ZERO),
        }
    }
}
