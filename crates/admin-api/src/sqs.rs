//! `/v1/topics/{topic}/sqs`: the configuration of an SQS queue that is not among the settings of its topic or group.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A topic's SQS configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct SqsView {
    /// `null` if it has never had one.
    pub sqs: Option<SqsConfig>,
}

/// The stored values of a queue, or a change of them. A change keeps what it omits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SqsConfig {
    /// The target of the redrive policy; empty for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_queue: Option<String>,
    /// Whether deduplication ids last for exactly 5 minutes or until a purge, as in a FIFO queue from `CreateQueue`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict_deduplication: Option<bool>,
    /// Only in a change: the topic's setting, which here may be as short as a minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
    /// Queue attributes by their SQS names. An empty value removes one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    /// Tags.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
}
