//! The query results that are not bodies of the admin API, because each protocol presents them in its own way.

use bytes::Bytes;
use mortarmq_admin_api::{self as api, DeadLetterInfo, ExchangeView, TopicSummary, TraceView};
use mortarmq_shard::exchange::{ExchangeDefinition, ExchangeSettings, ExchangeType};
use mortarmq_shard::ledger::DeathDetail;
use mortarmq_shard::record::Record;
#[cfg(doc)]
use mortarmq_shard::state::queues::QueueCounts;
use mortarmq_shard::{MoveTask, Profile};
use mortarmq_types::WallTime;
use serde::{Deserialize, Serialize};

/// All topics.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicsView {
    /// The topics, in creation order.
    pub topics: Vec<TopicSummary>,
    /// The shards that a partial list leaves out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_shards: Vec<u32>,
}

/// A topic's queue. If the group does not exist yet, this is how its first receive will find it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct QueueView {
    /// When the topic was created.
    pub created_at: WallTime,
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

/// The messages found, starting at the requested sequence.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PeekView {
    pub topic: String,
    /// The messages, ascending.
    pub messages: Vec<PeekedMessage>,
}

/// One stored message.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PeekedMessage {
    pub partition: u16,
    pub sequence: u64,
    /// Its job id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// When it was published, for display.
    pub published_at_ms: u64,
    /// The command that stored it.
    pub commit_index: u64,
    /// The leader's term when it was stored.
    pub epoch: u64,
    /// Producer, key, headers and value, verified.
    pub record: Record,
    /// The key; empty for none.
    pub key: Bytes,
    pub value: Bytes,
    /// Names and values of the headers.
    pub headers: Vec<(Bytes, Bytes)>,
    /// Whether it is empty because its job's retention is over. It stays in the page, since an empty page marks the end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_past_retention: bool,
}

impl PeekedMessage {
    /// Removes everything that its producer has written.
    pub fn withhold(&mut self) {
        (self.key, self.value, self.headers) = Default::default();
        self.record = Record::empty();
        self.is_past_retention = true;
    }
}

/// The dead letters of one partition, starting at the requested sequence.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DeadLettersView {
    /// The dead-letter topic's name.
    pub topic: String,
    /// The dead letters, ascending.
    #[serde(rename = "letters")]
    pub dead_letters: Vec<DeadLetterView>,
}

/// One dead letter.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DeadLetterView {
    /// Why and where it failed.
    pub info: DeadLetterInfo,
    /// The message in the dead-letter topic.
    pub message: PeekedMessage,
}

/// Describes an exchange without bindings or messages.
#[must_use]
pub fn exchange_view(definition: &ExchangeDefinition) -> ExchangeView {
    let ExchangeSettings { kind, alternate, internal, auto_delete, delay_header } = definition.settings.clone();
    let kind = match kind {
        ExchangeType::Direct => api::ExchangeType::Direct,
        ExchangeType::Fanout => api::ExchangeType::Fanout,
        ExchangeType::Topic => api::ExchangeType::Topic,
        ExchangeType::Headers => api::ExchangeType::Headers,
    };

    let name = definition.name.clone();
    let owner = definition.owner.clone();
    ExchangeView { name, kind, alternate, internal, auto_delete, delay_header, owner, ..ExchangeView::default() }
}

/// Removes the consumers' error texts from a trace. They often quote the message.
pub fn remove_error_texts(trace: &mut TraceView) {
    for event in &mut trace.events {
        match event.stage.as_str() {
            "lease_ended" => event.detail.clear(),
            "dead" => DeathDetail::remove_error(&mut event.detail),
            _ => {}
        }
    }
}
