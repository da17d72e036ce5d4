//! A topic as a queue: its group `default`, and the flags and arguments of its declaration.

use mortarmq_admin_api::{GroupStats, TopicStats};
use mortarmq_amqp::Vhost;
use mortarmq_amqp::topology::Declaration;
use mortarmq_shard::Catalog;
use mortarmq_shard::names::{is_reply_queue, is_reserved};
use mortarmq_shard::queue::QUEUE_GROUP;
use serde_json::{Map, Value, json};

use crate::rates::{Events, Rates};

/// The counts of some queues.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    ready: u64,
    unacked: u64,
    pub(crate) consumers: u64,
    events: Events,
}

impl Totals {
    pub(crate) fn of(topic: &TopicStats, rates: &Rates) -> Self {
        let Some(group) = group_of(topic) else {
            let events = rates.observe(&topic.id, [topic.produced, 0, 0, 0]);
            return Self { ready: topic.unread, events, ..Self::default() };
        };

        // The broker counts the ways in which a delivery can end, and not its start.
        let redelivered: u64 = group.retries_by.values().sum();
        let delivered = group.in_flight + group.delivered + group.dlq + group.retrying + redelivered;
        let events = rates.observe(&topic.id, [topic.produced, delivered, group.delivered, redelivered]);
        Self { ready: group.ready(), unacked: group.in_flight, consumers: group.consumers, events }
    }

    pub(crate) fn message_stats(self) -> Value {
        let mut stats = json!({});
        for (name, index) in [("publish", 0), ("deliver_get", 1), ("deliver", 1), ("ack", 2), ("redeliver", 3)] {
            stats[name] = self.events.counts[index].into();
            if let Some(rates) = self.events.rates {
                stats[format!("{name}_details")] = json!({"rate": (rates[index] * 100.0).round() / 100.0});
            }
        }
        stats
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
        self.events += other.events;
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
    let totals = Totals::of(topic, rates);

    let mut queue = totals.messages();
    queue["name"] = name_of(&topic.topic, catalog).into();
    queue["vhost"] = Vhost::of(&topic.topic).to_string().into();
    queue["consumers"] = totals.consumers.into();
    queue["exclusive"] = listing.is_locked.into();
    queue["state"] = "running".into();
    queue["message_stats"] = totals.message_stats();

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

fn group_of(topic: &TopicStats) -> Option<&GroupStats> {
    topic.groups.iter().find(|group| group.group == QUEUE_GROUP)
}
