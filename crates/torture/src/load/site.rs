//! State shared by all clients of a run: the cluster's addresses, the topic and its groups, and the history.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_admin_api::GroupView;
use mortarmq_client::{
    Client, ClientError, ClientOptions, ConsumerOptions, Message, ProducerOptions, PullOptions, ReconnectOptions,
    Recording, TopicOptions,
};
use mortarmq_history::{Options, Order, PathInfo, Record, Recorder, Run, VERSION};
use serde_json::Value;
use tokio::sync::watch;

use super::children::Child;
use super::tally::Tally;
use crate::cluster::admin::TOKEN;
use crate::failure::{Failure, Outcome};
use crate::network::Addresses;

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// All producers and consumers are active.
    Load,
    /// Nothing new is published, and every message is acked.
    Calm,
    /// All groups are empty.
    End,
}

/// A consumer group and its settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) name: &'static str,
    order: &'static str,
    max_attempts: u32,
    session_ms: u64,
}

/// State shared by all clients.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) nodes: Arc<[Addresses]>,
    /// The topics that the scenario attaches as children.
    pub(crate) children: &'static [Child],
    pub(crate) recorder: Recorder,
    recording: Recording,
    pub(crate) tally: Arc<Tally>,
    phase: Arc<watch::Sender<Phase>>,
}

impl Site {
    /// Creates the state and starts a history.
    pub(crate) fn new(nodes: Vec<Addresses>, children: &'static [Child], history: &Path) -> Outcome<Self> {
        let recorder = Recorder::create(history, Options::default());
        let recorder = recorder.map_err(|error| Failure::History(format!("{error}: {}", error.source)))?;
        Ok(Self {
            nodes: nodes.into(),
            children,
            recording: Recording::by_value(recorder.clone(), id_of),
            recorder,
            tally: Arc::new(Tally::new()),
            phase: Arc::new(watch::Sender::new(Phase::Load)),
        })
    }

    /// Connects a client whose operations are recorded under `name`, retrying until it succeeds. Tries node `first` first.
    pub(crate) async fn connect(&self, name: &str, first: usize) -> Client {
        self.connect_with(self.options(name, first)).await
    }

    /// Like [`Self::connect`], but reconnects as soon as a node accepts the client again.
    pub(crate) async fn connect_eagerly(&self, name: &str, first: usize) -> Client {
        let reconnect = ReconnectOptions { initial_ms: 1, max_ms: 2, give_up_after: None };
        self.connect_with(ClientOptions { reconnect, ..self.options(name, first) }).await
    }

    async fn connect_with(&self, options: ClientOptions) -> Client {
        loop {
            if let Ok(client) = Client::connect(options.clone()).await {
                return client;
            }
            tokio::time::sleep(BETWEEN_CONNECTS).await;
        }
    }

    fn options(&self, name: &str, first: usize) -> ClientOptions {
        let mut servers: Vec<String> = self.nodes.iter().map(|node| node.client.clone()).collect();
        let count = servers.len();
        servers.rotate_left(first % count);
        ClientOptions {
            servers,
            token: TOKEN.as_bytes().to_vec(),
            name: name.to_owned(),
            recording: Some(self.recording.clone()),
            connect_timeout: Duration::from_secs(1),
            // Leaves a stalled node before a session expires. Longer than the nodes' `--publish-timeout-ms`.
            answer_timeout: Duration::from_secs(2),
            reconnect: ReconnectOptions { initial_ms: 20, max_ms: 200, give_up_after: None },
            ..ClientOptions::default()
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Waits until the run reaches `phase`.
    pub(crate) async fn reached(&self, phase: Phase) {
        // The sender is part of `self`, so it cannot be gone.
        let _ = self.phase.subscribe().wait_for(|reached| *reached >= phase).await;
    }

    /// The current time on the history's clock, in nanoseconds.
    pub(crate) fn now_ns() -> u64 {
        Recording::now_ns()
    }

    /// Every group with its topic, except the dead-letter group.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&'static str, Group)> + use<> {
        let of_children = self.children.iter().map(|child| (child.name, CHILD_GROUP));
        GROUPS.iter().map(|group| (TOPIC, *group)).chain(of_children)
    }

    /// Creates the topics and groups. Dead-letters one message, so that the dead-letter topic exists and its group
    /// can be queried.
    pub(crate) async fn make_paths(&self) -> Result<(), ClientError> {
        let client = self.connect("first", 0).await;
        client.declare_topic(TOPIC, TopicOptions::partitions(PARTITIONS)).await?;
        for child in self.children {
            client.declare_topic(child.name, TopicOptions::partitions(child.partitions)).await?;
        }
        for (topic, group) in self.groups() {
            let options = ConsumerOptions { credit_messages: Some(0), ..group.options() };
            let consumer = client.consumer(topic, group.name, options).await?;
            if (topic, group.name) == (TOPIC, BILLING) {
                let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
                let value = value_of("first-0", 0);
                producer.publish(Message::of(&value)).await.map_err(|error| error.error)?;
                for delivery in consumer.pull(PullOptions::default()).await? {
                    // The history records the response.
                    let _ = delivery.dead_letter("the first dead letter").await;
                }
            }
            consumer.close().await?;
        }
        client.close().await;
        Ok(())
    }

    /// Writes the `run` record, with the group settings that the broker reports.
    pub(crate) fn record_run(&self, name: &str, told: impl Fn(&str, &str) -> Option<GroupView>) -> Outcome {
        let mut paths = Vec::new();
        for (topic, group) in self.groups().map(|(topic, group)| (topic, group.name)).chain([(DLQ, DLQ_GROUP)]) {
            let is_child = self.children.iter().any(|child| child.name == topic);
            let told = told(topic, group)
                .ok_or_else(|| Failure::Broken(format!("the leader does not report group {group} of {topic}")))?;
            paths.push(PathInfo {
                path: format!("{topic}/{group}").into(),
                topic: Cow::Borrowed(topic),
                lease_ms: told.settings.get("lease_ms").and_then(Value::as_u64),
                max_attempts: told.settings.get("max_attempts").and_then(|value| value.as_u64()?.try_into().ok()),
                order: Some(
                    told.settings
                        .get("order")
                        .and_then(|value| Order::from_word(value.as_str()?))
                        .unwrap_or(Order::None),
                ),
                dlq: (topic == TOPIC).then_some(Cow::Borrowed(DLQ)),
                source: is_child.then_some(Cow::Borrowed(TOPIC)),
            });
        }
        self.recorder.record(&Record::Run(Run { v: VERSION, run: Some(Cow::Borrowed(name)), lease_ms: None, paths }));
        Ok(())
    }
}

impl Group {
    /// The options for every consumer of the group. The first consumer creates the group.
    pub(crate) fn options(self) -> ConsumerOptions {
        ConsumerOptions::default()
            .set("lease_ms", LEASE_MS)
            .set("session_ms", self.session_ms)
            .set("max_attempts", self.max_attempts)
            .set("order", self.order)
            .set("retry_backoff_base_ms", 50)
            .set("retry_backoff_max_ms", 500)
    }
}

/// Builds a value that starts with the message's id. It is a JSON string, which the HTTP API passes through unchanged.
pub(crate) fn value_of(id: &str, filler_bytes: usize) -> Vec<u8> {
    let mut value = format!("\"{id} ").into_bytes();
    value.resize(value.len() + filler_bytes, b'.');
    value.push(b'"');
    value
}

/// Extracts the id from the start of a value.
pub(crate) fn id_of(value: &[u8]) -> Option<String> {
    let value = value.strip_prefix(b"\"")?;
    let end = value.iter().position(|byte| *byte == b' ')?;
    String::from_utf8(value[..end].to_vec()).ok()
}

/// Hashes a value in the same way as the client library's recording.
pub(crate) fn hash_of(value: &[u8]) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(value))
}

pub(crate) const TOPIC: &str = "orders";
pub(crate) const DLQ: &str = "$dlq.orders";
pub(crate) const BILLING: &str = "billing";
pub(crate) const AUDIT: &str = "audit";
/// An ordered group with few attempts whose sessions outlast a failover, and an unordered one whose sessions do not.
pub(crate) const GROUPS: &[Group] = &[
    Group { name: BILLING, order: "key", max_attempts: 6, session_ms: 5_000 },
    Group { name: AUDIT, order: "none", max_attempts: 0, session_ms: 1_000 },
];
/// The group of every child: like the ordered group of the parent, but without dead letters.
pub(crate) const CHILD_GROUP: Group = Group { max_attempts: 0, ..GROUPS[0] };
/// The group that every dead-letter topic has.
pub(crate) const DLQ_GROUP: &str = "default";
/// Short enough that some leases expire, but longer than an election.
pub(crate) const LEASE_MS: u64 = 2_000;
pub(crate) const PARTITIONS: u16 = 4;
const BETWEEN_CONNECTS: Duration = Duration::from_millis(50);
