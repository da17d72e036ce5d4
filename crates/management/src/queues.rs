//! A topic as a queue: its group `default`, and the flags and arguments of its declaration.

use mortarmq_admin_api::{GroupStats, TopicStats};
use mortarmq_amqp::Vhost;
use mortarmq_amqp::topology::Declaration;
use mortarmq_shard::Catalog;
use mortarmq_shard::names::{is_reply_queue, is_reserved};
use mortarmq_shard::queue::QUEUE_GROUP;
use serde_json::{Map, Value, json};

use crate::rates::Rates;

/// The counts of some queues.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    ready: u64,
    unacked: u64,
    pub(crate) consumers: u64,
}

impl Totals {
    pub(crate) fn of(topic: &TopicStats) -> Self {
        match group_of(topic) {
            Some(group) => {
                Self { ready: group.ready(), unacked: group.in_flight, consumers: group.consumers.unwrap_or(0) }
            }
            None => Self { ready: topic.unread, ..Self::default() },
        }
    }

    pub(crate) fn messages(self) -> Value {
        json!({"messages": self.ready + self.unacked, "messages_ready": self.ready, "messages_unacknowledged": self.unacked})
    }
}

impl std::ops::AddAssign for Totals {
    fn add_assign(&mut self, other: Self) {
        self.ready += other.ready;
        self.unacked += other.unacked;
        self.consumers += other.consumers;
    }
}

impl std::iter::Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        let mut sum = Self::default();
        all.for_each(|one| sum += one);
        sum
    }
}

/// Whether AMQP clients know a topic as a queue.
pub(crate) fn is_queue(topic: &str) -> bool {
    !is_reserved(topic) && !is_reply_queue(topic)
}

pub(crate) fn name_of(topic: &str, catalog: &Catalog) -> String {
    Declaration::name_in(catalog.topic(topic).map(|listing| &listing.profile.attributes), topic)
}

/// Returns `None` if the topic has just been deleted.
pub(crate) fn describe(topic: &TopicStats, catalog: &Catalog, rates: &Rates) -> Option<Value> {
    let listing = catalog.topic(&topic.topic)?;
    let totals = Totals::of(topic);

    let mut queue = totals.messages();
    queue["name"] = name_of(&topic.topic, catalog).into();
    queue["vhost"] = Vhost::of(&topic.topic).to_string().into();
    queue["consumers"] = totals.consumers.into();
    queue["exclusive"] = listing.is_locked.into();
    queue["state"] = "running".into();
    queue["message_stats"] = message_stats(topic, rates);

    // A topic from another interface has no declaration, and is always durable.
    queue["durable"] = true.into();
    if let Some(Declaration(declared)) = Declaration::stored_in(&listing.profile.attributes) {
        let (arguments, flags): (Map<_, _>, Map<_, _>) =
            declared.into_iter().partition(|(key, _)| key.starts_with("x-"));
        flags.into_iter().for_each(|(key, value)| queue[key] = value);
        queue["type"] = arguments.get("x-queue-type").cloned().unwrap_or_default();
        queue["arguments"] = arguments.into();
    }
    Some(queue)
}

fn message_stats(topic: &TopicStats, rates: &Rates) -> Value {
    let (acked, redelivered) =
        group_of(topic).map_or((0, 0), |group| (group.delivered, group.retries_by.values().sum()));
    let counts = [topic.produced, acked, redelivered];
    let rates = rates.observe(&topic.id, counts);

    let mut stats = json!({});
    for (index, name) in ["publish", "ack", "redeliver"].into_iter().enumerate() {
        stats[name] = counts[index].into();
        if let Some(rates) = rates {
            stats[format!("{name}_details")] = json!({"rate": rates[index]});
        }
    }
    stats
}

fn group_of(topic: &TopicStats) -> Option<&GroupStats> {
    topic.groups.iter().find(|group| group.group == QUEUE_GROUP)
}
