//! Model of profiles: their versions, strict idempotency keys, and the topic that a queue's dead letters go to.

use super::{Model, Topic};
use mortarmq_shard::{Profile, Refusal};
use mortarmq_types::{GroupId, TopicIncarnation};

/// Where a group's dead letters go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// To the dead-letter topic of its own.
    Own,
    Named(TopicIncarnation),
    /// The profile names a topic that cannot take them.
    Missing,
}

impl Model {
    pub(super) fn route(&self, id: GroupId) -> Route {
        let group = &self.groups[&id];
        let Some(name) = self.topic_of(id).profile.dead_letter_topic.as_ref().filter(|_| group.name == "default")
        else {
            return Route::Own;
        };
        let target = self.topic_named(name).filter(|target| *target != group.topic && self.takes_copies(*target));

        // The only policy in the histories is `denyAll`.
        let is_denied = target.is_some_and(|id| self.topics[&id].profile.attributes.contains_key("RedriveAllowPolicy"));
        if is_denied && self.defaults().apply_version >= 3 {
            return Route::Missing;
        }

        target.map_or(Route::Missing, Route::Named)
    }

    /// Whether an existing topic accepts a message that no schema has validated.
    pub(super) fn takes_copies(&self, id: TopicIncarnation) -> bool {
        let topic = &self.topics[&id];
        !topic.holds_dead_letters()
            && topic.schemas.is_empty()
            && self.link_to(id).is_none_or(|link| link.delay_ms == 0)
    }

    /// Stores the next version of a profile. Tags alone do not count as a change.
    pub(super) fn set_profile(&mut self, id: TopicIncarnation, next: &Profile, has_settings: bool) {
        let (wall, current) = (self.wall, &mut self.topics.get_mut(&id).expect("the caller found it").profile);
        let is_same = current.attributes == next.attributes && current.dead_letter_topic == next.dead_letter_topic;
        let changed_at = if is_same && !has_settings { current.changed_at } else { wall };
        *current = Profile { version: current.version + 1, changed_at, ..next.clone() };
        self.reach("profile stored");
    }
}

/// Why a profile cannot replace the one with this version.
pub(super) fn profile_refusal(next: Option<&Profile>, current: u64) -> Option<Refusal> {
    next.filter(|next| next.version != current).map(|_| Refusal::ProfileVersion)
}

impl Topic {
    /// The time for which an idempotency key counts, given the usual one.
    pub(super) fn key_ms(&self, usual_ms: u64) -> u64 {
        if self.profile.has_strict_keys { 300_000 } else { usual_ms }
    }
}
