//! Describes a topic's queue, the group `default`, from one consistent state.

use mortarmq_calls::QueueView;
use mortarmq_shard::state::queues::QueueCounts;
use mortarmq_shard::{Setting, State, Topic};
use mortarmq_types::TopicIncarnation;

pub(crate) fn view(state: &State, id: TopicIncarnation, topic: &Topic) -> QueueView {
    let queue = state.queue_settings(topic);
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
