//! Describes a topic's queue, the group `default`, from one consistent state.

use mortarmq_shard::queue::{QUEUE_GROUP, queue_settings};
use mortarmq_shard::state::queues::QueueCounts;
use mortarmq_shard::{GroupSettings, MoveTask, Profile, Setting, SettingsPatch, State, Topic};
use mortarmq_types::{TopicIncarnation, WallTime};
use serde::{Deserialize, Serialize};

/// A topic's queue. If the group does not exist yet, this is how its first receive will find it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct QueueView {
    /// When the topic was created.
    pub created_at: WallTime,
    /// The topic's profile.
    pub profile: Profile,
    /// The queue's `lease_ms`.
    pub lease_ms: u64,
    /// The queue's `max_attempts`.
    pub max_attempts: u64,
    /// The topic's `retention_ms`.
    pub retention_ms: u64,
    /// The topic's `max_message_bytes`.
    pub max_message_bytes: u64,
    /// See [`QueueCounts::visible`].
    pub visible: u64,
    /// See [`QueueCounts::hidden`].
    pub hidden: u64,
    /// See [`QueueCounts::delayed`].
    pub delayed: u64,
    /// The recent move tasks from this queue, newest first.
    pub moves: Vec<MoveTask>,
}

pub(crate) fn view(state: &State, id: TopicIncarnation, topic: &Topic) -> QueueView {
    let future = || GroupSettings::new(&topic.settings, &queue_settings(&topic.settings, SettingsPatch::default()));
    let queue = topic.paths.get(QUEUE_GROUP).map_or_else(future, |path| state.paths[path].settings.clone());
    let QueueCounts { visible, hidden, delayed } = state.queue_counts(topic);
    QueueView {
        created_at: topic.created_at,
        profile: state.catalog.topic(&topic.name).map(|listing| (*listing.profile).clone()).unwrap_or_default(),
        lease_ms: queue.get(Setting::LeaseMs),
        max_attempts: queue.get(Setting::MaxAttempts),
        retention_ms: topic.settings.get(Setting::RetentionMs),
        max_message_bytes: topic.settings.get(Setting::MaxMessageBytes),
        visible,
        hidden,
        delayed,
        moves: state.move_tasks.of(id).to_vec(),
    }
}
