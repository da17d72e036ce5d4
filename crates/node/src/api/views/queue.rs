//! Describes a topic's queue, the group `default`, from one consistent state.

use mortarmq_calls::QueueView;
use mortarmq_shard::queue::{QUEUE_GROUP, queue_settings};
use mortarmq_shard::state::queues::QueueCounts;
use mortarmq_shard::{GroupSettings, Setting, SettingsPatch, State, Topic};
use mortarmq_types::TopicIncarnation;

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
