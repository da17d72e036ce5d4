//! Builds `GET /v1/topics` and `GET /v1/topics/{topic}` from the state.

use mortarmq_admin_api::{JsonText, TopicPartitionView, TopicSummary, TopicView, total_backoff_ms};
use mortarmq_calls::{Settings, TopicsView};
use mortarmq_shard::family::Entity;
use mortarmq_shard::{Rule, Setting, State, Topic};
use mortarmq_types::TopicIncarnation;

/// Messages ever stored in a topic.
pub(crate) fn messages(topic: &Topic) -> u64 {
    topic.partitions.iter().map(|partition| partition.last_seq.get()).sum()
}

/// Messages that a topic retains.
pub(crate) fn retained_messages(topic: &Topic) -> u64 {
    topic.partitions.iter().map(|partition| partition.last_seq.next().above(partition.kept.first_seq)).sum()
}

/// Messages that wait for a topic's first group. A parent has none, because its links read it.
pub(crate) fn unread_messages(topic: &Topic) -> u64 {
    if topic.groups.is_empty() && topic.children.is_empty() { topic.unclaimed() } else { 0 }
}

pub(crate) fn list(state: &State) -> TopicsView {
    TopicsView {
        topics: state.topics.iter().map(|(id, topic)| summary(state, *id, topic)).collect(),
        missing_shards: Vec::new(),
    }
}

pub(super) fn settings(state: &State, topic: &Topic) -> Settings {
    let mut settings: Settings = Setting::ALL
        .iter()
        .filter(|setting| **setting != Setting::Type && !setting.is_only_of_groups())
        .filter(|setting| state.defaults().supports(**setting))
        .chain(topic.has_priorities().then_some(&Setting::MaxPriority))
        .map(|setting| (setting.key().to_owned(), setting.show(state.topic_setting(topic, *setting))))
        .collect();
    if state.defaults().has_presets() && !topic.holds_dead_letters() {
        let of_queue =
            Setting::OF_QUEUE.iter().map(|setting| (setting.key().to_owned(), topic.settings.show(*setting)));
        settings.extend(of_queue.filter(|(_, value)| !value.is_null()));
    }
    settings
}

pub(crate) fn describe(state: &State, id: TopicIncarnation, topic: &Topic, leader: Option<u16>) -> TopicView {
    let settings = settings(state, topic);
    let preset = Setting::Preset.show(topic.settings.get(Setting::Preset));
    let partition_stats = (0..topic.partitions.len()).map(|number| partition(state, topic, number, leader)).collect();
    let listing = state.catalog.topic(&topic.name).expect("every topic is in the catalog");
    let (schema_version, schema) =
        (listing.schema_version(), listing.schemas.last().map(|text| JsonText::from(&**text)));
    TopicView {
        summary: summary(state, id, topic),
        preset: preset.as_str().unwrap_or_default().to_owned(),
        sources: super::defaults::sources(&settings, |setting| state.topic_setting_source(topic, setting)),
        total_backoff_ms: total_backoff_ms(&settings),
        settings,
        schema_version,
        schema,
        terms: topic.declarations.terms().map(JsonText::from),
        partition_stats,
        family: Vec::new(),
        unread: unread_messages(topic),
        supports_unique: state.has(Rule::MessagesStateUniqueness),
        locked: topic.lifetime.lock.is_some(),
        partial: leader.is_none(),
    }
}

/// The oldest topics of a topic's family, without dead-letter topics. This is apart from [`describe`] because it visits the whole shard.
pub(crate) fn family(state: &State, id: TopicIncarnation) -> Vec<String> {
    let family = state.family_of(&Entity::Topic(id)).unwrap_or_default();
    let topics = family.topics().map(|id| &state.topics[&id]).filter(|topic| !topic.holds_dead_letters());
    topics.take(FAMILY_NAMES_MAX).map(|topic| topic.name.clone()).collect()
}

fn partition(state: &State, topic: &Topic, number: usize, leader: Option<u16>) -> TopicPartitionView {
    let found = &topic.partitions[number];
    let depths = topic.groups.values().map(|id| state.groups[id].partitions[number].counters(found.last_seq).depth);
    TopicPartitionView {
        index: u16::try_from(number).expect("at most 1024 partitions"),
        leader,
        first_seq: found.kept.first_seq.get(),
        last_seq: found.last_seq.get(),
        depth: depths.max().unwrap_or(0),
        size_bytes: found.kept_bytes(),
        segments: found.kept_bytes().div_ceil(state.defaults().segment_max_bytes.max(1)).max(1),
        oldest_offset: found.kept.first_seq.get() - 1,
        next_offset: found.last_seq.get(),
        high_watermark: found.last_seq.get(),
        owner_node: leader.map(|leader| leader.to_string()).unwrap_or_default(),
        status: if leader.is_some() { "ok" } else { "owner_unavailable" }.to_owned(),
        owner_liveness: leader.is_none().then(|| "unknown".to_owned()),
    }
}

fn summary(state: &State, id: TopicIncarnation, topic: &Topic) -> TopicSummary {
    let queue = state.queue_settings(topic);
    let link = topic.parent.map(|link| &state.links[link]);
    let role = match link {
        Some(_) => "child",
        None if topic.children.is_empty() => "standalone",
        None => "parent",
    };
    TopicSummary {
        name: topic.name.clone(),
        id: id.to_hex(),
        partitions: u16::try_from(topic.partitions.len()).expect("at most 1024 partitions"),
        max_priority: topic.has_priorities().then(|| topic.settings.max_priority()),
        state: "active".to_owned(),
        created_epoch: topic.created_epoch.get(),
        created_at: topic.created_at.get() / 1000,
        retention_ms: state.topic_setting(topic, Setting::RetentionMs),
        visibility_timeout_ms: queue.get(Setting::LeaseMs),
        max_in_flight_per_partition: queue.get(Setting::MaxInFlight),
        max_acked_ahead_per_partition: queue.get(Setting::MaxAckedAhead),
        owner: state.catalog.topic(&topic.name).and_then(|listing| listing.owner.clone()),
        role: role.to_owned(),
        shard: super::shards::id(state),
        children: state.links_from(topic).map(|link| state.topics[&link.child].name.clone()).collect(),
        parent: link.map(|link| state.topics[&link.parent].name.clone()),
        attach_epoch: topic.parent.map(|link| format!("{:016x}", link.get())),
        fanout_delay_ms: link.map(|link| link.delay_ms).filter(|delay_ms| *delay_ms > 0),
        attach_offsets: link.iter().flat_map(|link| &link.partitions).map(|own| own.start.get() - 1).collect(),
    }
}

/// Keeps the description of a topic from growing with the number of topics.
const FAMILY_NAMES_MAX: usize = 100;
