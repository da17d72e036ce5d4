//! The topics and consumer groups of the mixed workload: creates, describes and drains them.

use mortarmq_admin_api::{BalanceView, GroupView};
use mortarmq_client::{ConsumerOptions, Message, ProducerOptions, PullOptions, TopicOptions};
use mortarmq_history::{Order, PathInfo};
use serde_json::Value;

use super::Mix;
use crate::workload::{Result, value_of};

/// A child topic. It has one consumer group and gets no direct publishes.
#[derive(Clone, Copy, Debug)]
pub struct Child {
    /// The topic's name.
    pub name: &'static str,
    /// The topic's partition count.
    pub partitions: u16,
    /// The delay of its link.
    pub delay_ms: u64,
}

impl Mix {
    /// Creates the topics and groups. Dead-letters one message, so that the dead-letter topic exists too.
    pub async fn create_groups(&self) -> Result {
        let client = self.workload.connect("first").await?;
        client.declare_topic(&self.workload.topic, TopicOptions::partitions(PARTITIONS)).await?;
        for child in self.children {
            client.declare_topic(child.name, TopicOptions::partitions(child.partitions)).await?;
        }

        for (topic, group) in self.groups() {
            let consumer = client.consumer(topic, group, self.options(topic, group)).await?;
            if !self.is_child(topic) && group == BILLING {
                let producer = client.producer(topic, ProducerOptions::default()).await?;
                producer.publish(Message::of(&value_of("first-0", 0))).await.map_err(|rejection| rejection.error)?;
                for delivery in consumer.pull(PullOptions::default()).await? {
                    delivery.dead_letter("the first dead letter").await.map_err(|error| error.to_string())?;
                }
            }
            consumer.close().await?;
        }

        client.close().await;
        Ok(())
    }

    /// Describes every group for the history. `fetch` gets the settings of a topic's group from the broker.
    pub fn describe_groups<E>(
        &self,
        fetch: impl Fn(&str, &str) -> Result<GroupView, E>,
    ) -> Result<Vec<PathInfo<'_>>, E> {
        let parent = &*self.workload.topic;
        let dlq = self.dlq();

        let mut paths = Vec::new();
        for (topic, group) in self.groups().chain([(&*dlq, DLQ_GROUP)]) {
            let settings = fetch(topic, group)?.settings;
            let order = settings.get("order").and_then(|value| value.as_str()?.parse::<Order>().ok());
            paths.push(PathInfo {
                path: format!("{topic}/{group}").into(),
                topic: topic.to_owned().into(),
                lease_ms: settings.get("lease_ms").and_then(Value::as_u64),
                max_attempts: settings.get("max_attempts").and_then(|value| value.as_u64()?.try_into().ok()),
                order: order.or(Some(Order::None)),
                dlq: (topic == parent).then(|| dlq.clone().into()),
                source: self.is_child(topic).then(|| parent.into()),
            });
        }
        Ok(paths)
    }

    /// The total depth of the groups. Excludes dead letters, which only [`Self::drain`] reads.
    pub fn unsettled(&self, balance: &BalanceView) -> u64 {
        balance.paths.iter().filter(|path| path.topic != self.dlq()).map(|path| path.depth).sum()
    }

    /// Reads every group until it is empty twice, the dead letters last.
    pub async fn drain(&self) -> Result {
        for (topic, group) in self.groups() {
            self.workload.on_topic(topic).drain(group, self.options(topic, group), |_| {}).await?;
        }
        self.workload.on_topic(&self.dlq()).drain(DLQ_GROUP, ConsumerOptions::default(), |_| {}).await
    }

    /// The name of the dead-letter topic.
    pub fn dlq(&self) -> String {
        format!("$dlq.{}", self.workload.topic)
    }

    /// The options of a pulling consumer. The first consumer creates the group with them.
    pub(super) fn options(&self, topic: &str, group: &str) -> ConsumerOptions {
        let (order, session_ms, max_attempts) = match group {
            AUDIT => ("none", 1_000, 0),
            _ if self.is_child(topic) => ("key", self.billing_session_ms, 0),
            _ => ("key", self.billing_session_ms, self.billing_max_attempts),
        };
        ConsumerOptions { credit_messages: Some(0), ..ConsumerOptions::default() }
            .set("lease_ms", LEASE_MS)
            .set("session_ms", session_ms)
            .set("max_attempts", max_attempts)
            .set("order", order)
            .set("retry_backoff_base_ms", 50)
            .set("retry_backoff_max_ms", 500)
    }

    fn is_child(&self, topic: &str) -> bool {
        self.children.iter().any(|child| child.name == topic)
    }

    /// Every topic and group, except for the dead letters.
    fn groups(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let of_children = self.children.iter().map(|child| (child.name, CHILD_GROUP));
        [BILLING, AUDIT].map(|group| (&*self.workload.topic, group)).into_iter().chain(of_children)
    }
}

/// The group with key order and an attempt limit.
pub const BILLING: &str = "billing";
/// The group with neither. Its sessions do not outlast a failover.
pub const AUDIT: &str = "audit";
/// The group of every child: like the ordered group of the parent, but without dead letters.
pub const CHILD_GROUP: &str = BILLING;
/// Short enough that some leases expire, but longer than an election.
pub const LEASE_MS: u64 = 2_000;
/// The partition count of the workload's topic.
pub const PARTITIONS: u16 = 4;
/// The group that every dead-letter topic has.
const DLQ_GROUP: &str = "default";
