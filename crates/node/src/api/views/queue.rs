//! Describes a topic's queue, the group `default`, from one consistent state.

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, QueryResponse, QueueStatus, QueueView};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::settings::Scope;
use mortarmq_shard::state::queues::QueueCounts;
use mortarmq_shard::{Refusal, Setting, State, Topic};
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

pub(crate) fn queue_status(state: &State, id: TopicIncarnation) -> Result<QueryResponse, Failure> {
    let topic = state.topics.get(&id).ok_or_else(|| failure(&Refusal::UnknownTopic))?;
    let listing = state.catalog.topic(&topic.name).expect("every topic is in the catalog");

    let of_queue = state.queue_settings(topic);
    let mut settings = super::topics::settings(state, topic);
    for setting in [Setting::Preset, Setting::MaxPriority] {
        settings.insert(setting.key().to_owned(), setting.show(topic.settings.get(setting)));
    }
    for setting in Setting::ALL.iter().filter(|setting| setting.scope() == Scope::Group) {
        settings.insert(setting.key().to_owned(), setting.show(of_queue.get(*setting)));
    }

    Ok(QueryResponse::QueueStatus(QueueStatus {
        topic: id,
        ready: state.ready_messages(topic),
        consumers: topic.groups.get(QUEUE_GROUP).map_or(0, |group| state.groups[group].consumers.len() as u64),
        is_locked: topic.lifetime.lock.is_some(),
        settings,
        profile: (*listing.profile).clone(),
    }))
}
