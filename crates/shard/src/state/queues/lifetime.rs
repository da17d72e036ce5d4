//! Temporary topics, which end with their lock, with their last consumer (`auto_delete`), or unused (`delete_idle_ms`).
//!
//! All times are lease times, because nobody can use a topic during an outage.
//!
//! # Invariants
//! 1. A topic has a deletion timer exactly if [`State::deletion_due`] returns a time.
//! 2. A topic's listing is marked as locked exactly if the topic has a lock.

use std::sync::Arc;

use mortarmq_types::{ClusterTime, LeaseTime, MemberId, TopicIncarnation};

use crate::catalog::Listing;
use crate::outcome::Refusal;
use crate::queue::QUEUE_GROUP;
use crate::settings::Setting;
use crate::state::{State, Topic, topic_of};

/// The state that decides when a topic is deleted. A permanent topic has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifetime {
    /// Reserves the topic for one connection. It stays after its member has ended.
    pub lock: Option<Lock>,
    /// Its last recorded use, if it has `delete_idle_ms`.
    pub used_at: Option<LeaseTime>,
    /// When its lock or its last consumer ended, if that is to delete it.
    pub ended_at: Option<LeaseTime>,
}

/// The holder of an exclusive queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    /// A member of the group `default`.
    pub member: MemberId,
    /// Hash of the secret that all members of its connection share.
    pub secret_hash: u64,
}

impl Topic {
    /// Checks that the holder of a secret may use the topic.
    ///
    /// # Errors
    /// If another connection has locked it, or its lock has ended.
    pub fn check_lock(&self, secret_hash: Option<u64>) -> Result<(), Refusal> {
        let Some(lock) = self.lifetime.lock else { return Ok(()) };
        if secret_hash == Some(lock.secret_hash) && self.lifetime.ended_at.is_none() {
            return Ok(());
        }

        let group = self.groups.get(QUEUE_GROUP).copied().unwrap_or_default();
        Err(Refusal::Locked { group, member: lock.member })
    }

    /// The time up to which the last recorded use also stands for later ones, so that few uses need a command.
    fn covered_until(&self) -> Option<LeaseTime> {
        Some(self.lifetime.used_at?.after_ms(self.settings.get(Setting::DeleteIdleMs) / 8 + COVERED_MIN_MS))
    }
}

impl State {
    /// Whether any group of a topic has a consumer with a session.
    #[must_use]
    pub fn has_consumer(&self, topic: &Topic) -> bool {
        topic.groups.values().any(|id| !self.groups[id].consumers.is_empty())
    }

    /// Whether a use of a topic at this time must be logged, or else `delete_idle_ms` would end too early.
    #[must_use]
    pub fn needs_touch(&self, topic: &Topic, now: LeaseTime) -> bool {
        topic.covered_until().is_some_and(|until| until < now) && !self.has_consumer(topic)
    }

    /// The time from which a topic is to be deleted.
    #[must_use]
    pub fn deletion_due(&self, topic: &Topic) -> Option<LeaseTime> {
        if topic.lifetime.ended_at.is_some() {
            return topic.lifetime.ended_at;
        }

        let due = topic.covered_until()?.after_ms(topic.settings.get(Setting::DeleteIdleMs));
        (!self.has_consumer(topic)).then_some(due)
    }

    /// Whether deleting a topic now would drop messages that are on their way to another one.
    #[must_use]
    pub fn has_outgoing(&self, id: TopicIncarnation) -> bool {
        let topic = &self.topics[&id];
        self.is_forwarding(id) || self.links_from(topic).any(|link| link.lag(topic) > 0)
    }

    /// The topics whose deletion is due, earliest first.
    pub fn due_deletions(&self, time: ClusterTime) -> impl Iterator<Item = TopicIncarnation> {
        self.deletions.all_due(ClusterTime::new(time.max(self.time).get() - self.gaps_ms))
    }

    /// Records a use of a topic, or a change of its consumers or settings.
    pub(crate) fn touch(&mut self, id: TopicIncarnation) {
        let topic = &self.topics[&id];
        let expires = topic.settings.get(Setting::DeleteIdleMs) != 0 && !topic.holds_dead_letters();
        if !expires && topic.lifetime == Lifetime::default() {
            return;
        }

        let mut lifetime = Lifetime { used_at: expires.then_some(self.now(topic).lease), ..topic.lifetime };
        if lifetime.lock.is_none() && !self.is_abandoned(topic) {
            lifetime.ended_at = None;
        }
        self.set_lifetime(id, lifetime);
    }

    /// Records that a topic has lost a consumer.
    pub(crate) fn note_consumer_ended(&mut self, id: TopicIncarnation) {
        self.touch(id);
        if self.is_abandoned(&self.topics[&id]) {
            self.end_lifetime(id);
        }
    }

    /// Makes the deletion of a topic due.
    pub(crate) fn end_lifetime(&mut self, id: TopicIncarnation) {
        let topic = &self.topics[&id];
        let mut lifetime = topic.lifetime;
        lifetime.ended_at.get_or_insert(self.now(topic).lease);
        self.set_lifetime(id, lifetime);
    }

    pub(crate) fn set_lifetime(&mut self, id: TopicIncarnation, lifetime: Lifetime) {
        topic_of(&mut self.topics, id).expect("looked up by the caller").lifetime = lifetime;
        self.retime_deletion(id);

        if lifetime.lock.is_some() && !self.listing(id).is_locked {
            let listing = Listing { is_locked: true, ..self.listing(id).clone() };
            Arc::make_mut(&mut self.catalog).list(self.topics[&id].name.clone(), listing);
        }
    }

    pub(crate) fn retime_deletion(&mut self, id: TopicIncarnation) {
        self.deletions.set(id, self.deletion_timer(&self.topics[&id]));
    }

    /// Asserts the invariants.
    pub(crate) fn check_lifetimes(&self) {
        self.deletions.check();
        assert!(
            self.deletions.all_due(ClusterTime::MAX).all(|id| self.topics.contains_key(&id)),
            "lifetimes, invariant 1"
        );
        for (id, topic) in &self.topics {
            assert_eq!(self.deletions.time(*id), self.deletion_timer(topic), "lifetimes, invariant 1: {id}");
            assert_eq!(self.listing(*id).is_locked, topic.lifetime.lock.is_some(), "lifetimes, invariant 2: {id}");
        }
    }

    /// The timers hold lease times, so that downtime moves none of them.
    fn deletion_timer(&self, topic: &Topic) -> Option<ClusterTime> {
        topic.clock.lease_timer(self.deletion_due(topic))
    }

    fn is_abandoned(&self, topic: &Topic) -> bool {
        topic.settings.get(Setting::AutoDelete) != 0 && !topic.holds_dead_letters() && !self.has_consumer(topic)
    }
}

/// Limits the commands of a topic with a very short `delete_idle_ms` to ten per second.
const COVERED_MIN_MS: u64 = 100;
