//! Stored messages and dead letters: `peek`, and `/v1/topics/{topic}/dlq`.

use std::collections::BTreeMap;

use crate::job_state::{JobState, StandingFields};
use crate::search::JobCriteria;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One page of a peek.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct MessagePage {
    /// The messages, ordered by sequence.
    pub messages: Vec<Message>,
}

/// The fields of a stored message that identify it and give its exact bytes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Message {
    /// The partition.
    pub partition: u16,
    /// The sequence.
    pub sequence: u64,
    /// The job id. Data below `apply_version` 3 has no ids.
    pub id: Option<String>,
    /// The key; empty for none.
    #[serde(default)]
    pub key: String,
    /// `base64` if the key is not UTF-8.
    pub key_encoding: Option<String>,
    /// The value.
    pub value_base64: String,
    /// When it was stored, in milliseconds since 1970.
    pub timestamp_ms: Option<u64>,
    /// The headers, in publish order.
    #[serde(default)]
    pub headers: Vec<Header>,
    /// Whether its contents are withheld, because its job's retention is over.
    #[serde(default)]
    pub past_retention: bool,
}

/// One header of a stored message.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Header {
    /// The name.
    pub name: String,
    /// `base64` if the name is not UTF-8.
    pub name_encoding: Option<String>,
    /// The value.
    pub value: String,
    /// `base64` if the value is not UTF-8.
    pub value_encoding: Option<String>,
}

/// One page of dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct DeadLetterPage {
    /// The dead letters, ordered by sequence.
    pub dead_letters: Vec<DeadLetter>,
}

/// One dead letter.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct DeadLetter {
    /// Why and where it failed.
    #[serde(flatten)]
    pub info: DeadLetterInfo,
    /// The message in the dead-letter topic.
    pub message: Message,
}

/// Why and where a message became a dead letter.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct DeadLetterInfo {
    /// The cause that ended the last attempt, `rejected`, `ttl` or `overflow`.
    pub reason: String,
    /// The number of attempts.
    pub attempts: u32,
    /// The original message.
    pub origin: Origin,
    /// The id of the job that failed. Data below `apply_version` 3 has no ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
    /// The consumer's error text; empty if there was none.
    pub error: String,
    /// Its state in the dead-letter topic: as in a trace, but `ended` for every settled one.
    #[serde(flatten, serialize_with = "JobState::to_standing_fields", deserialize_with = "JobState::from_fields")]
    #[schema(value_type = StandingFields)]
    pub standing: JobState,
    /// Why it has not gone to its topic's dead-letter exchange; omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_forwarded: Option<String>,
}

/// The job whose death a dead letter reports to a task worker.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct DeadJob {
    /// Its id; `null` if the dead letter does not name it.
    pub job_id: Option<String>,
    /// The group in which it died.
    pub group: String,
    /// The number of attempts.
    pub attempts: u32,
    /// The cause that ended the last attempt, `rejected`, `ttl` or `overflow`.
    pub reason: String,
    /// The start of the consumer's error text; empty if there was none.
    pub error: String,
}

/// The message that a dead letter was copied from.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Origin {
    /// `topic/group`.
    pub path: String,
    /// Its partition.
    pub partition: u16,
    /// Its sequence.
    pub sequence: u64,
}

/// The body of a redrive or purge of dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeadLetterRequest {
    /// The action to take.
    pub action: DeadLetterAction,
    /// Only this partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// Only these dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequences: Option<Vec<u64>>,
    /// Only dead letters with this reason: `lease_expired`, `nacked`, `consumer_lost`, `rejected`, `ttl` or `overflow`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Only dead letters that meet these conditions. Those on a text need the `read` grant.
    #[serde(default, skip_serializing_if = "JobCriteria::is_empty")]
    #[schema(required = false)]
    pub filter: JobCriteria,
    /// At most this many.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// At most this many per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u32>,
    /// The longest wait for capacity in a group, in milliseconds. After it, dead letters that do not fit are refused. By
    /// default there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// Whether to count only, and change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

impl DeadLetterRequest {
    /// Parses a reason in any case, so that a mistyped one is not mistaken for a filter that matches nothing.
    ///
    /// # Errors
    /// A message that lists the reasons.
    pub fn parse_reason(text: &str) -> Result<String, String> {
        const REASONS: [&str; 6] = ["lease_expired", "nacked", "consumer_lost", "rejected", "ttl", "overflow"];
        let reason = text.trim().to_lowercase().replace('-', "_");
        if REASONS.contains(&reason.as_str()) {
            Ok(reason)
        } else {
            Err(format!("reason must be one of {}", REASONS.join(", ")))
        }
    }
}

/// The action to take on dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeadLetterAction {
    /// Return each to the group where it failed.
    Redrive,
    /// Drop each.
    Purge,
}

/// The result of a redrive or purge of dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct DeadLetterCounts {
    /// Dead letters that matched the request.
    pub matched: u64,
    /// Those that were redriven or dropped; 0 for a dry run.
    pub done: u64,
    /// Those that stayed, or would stay, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// The progress of a topic's redrive or purge of dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct DeadLetterProgress {
    /// The operation that is running, if any.
    pub running: Option<DeadLetterRun>,
}

/// A redrive or purge that is running.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct DeadLetterRun {
    /// Its action.
    pub action: DeadLetterAction,
    /// Its counts so far.
    #[serde(flatten)]
    pub counts: DeadLetterCounts,
    /// An upper bound on the dead letters that it has yet to process.
    pub remaining: u64,
    /// The group in which it waits for capacity, if any.
    pub waiting_for: Option<String>,
}
