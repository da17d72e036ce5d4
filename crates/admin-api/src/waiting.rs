//! The reasons why messages wait, in the views of groups and in traces.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One reason why unsettled messages are not being delivered.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct WaitView {
    /// Its name, such as `max_in_flight`, `key_order` or `no_consumer`. Later releases may add names.
    pub reason: String,
    /// Whether it is a limit or a fault, as opposed to ordinary waiting.
    pub blocking: bool,
    /// The number of partitions that have this reason.
    pub partitions: u64,
    /// The one of them that the other fields describe.
    pub partition: u16,
    /// The message that delivery waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// The value of the limit that is reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// The consumer that delivery waits for, as 16 hex digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// Milliseconds until the message is due, its lease ends, the rate allows a delivery, or the partition moves to its next owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_in_ms: Option<u64>,
    /// The same moment in milliseconds since 1970, for display only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at_ms: Option<u64>,
    /// The reason as a sentence.
    pub detail: String,
    /// What to do about it, unless waiting is enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}
