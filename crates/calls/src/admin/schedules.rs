//! The queries and changes of schedules.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_shard::command::Editor;
use mortarmq_shard::recurring::{Definition, Recurring, Validation};
use mortarmq_types::{CommitIndex, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// A change of one schedule.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ScheduleChange {
    /// Creates or replaces it.
    Set {
        /// The caller.
        editor: Editor,
        /// The timing and message.
        definition: Arc<Definition>,
        /// The schema version that accepted the message.
        schema_version: u32,
    },
    /// Deletes it.
    Delete(Editor),
    /// Records the check of this revision's message against a later schema.
    Validate(CommitIndex, Validation),
    /// Restarts it from now, if it is ahead of the clock.
    Reset(Editor),
    /// Pauses it.
    Pause(Editor),
    /// Continues it with its first occurrence from now.
    Resume(Editor),
}

/// A page of schedules to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ScheduleSelection {
    /// The name of the only topic to list.
    pub topic: Option<String>,
    /// The topics that the caller may see; `None` for all.
    pub visible: Option<BTreeSet<TopicIncarnation>>,
    /// Whether to list only those whose message was not checked against the current schema.
    pub only_unvalidated: bool,
    /// The topic and name at which the page starts.
    pub start: (String, String),
    /// The most schedules on the page.
    pub limit: usize,
}

/// A page of schedules, ordered by topic and name.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ScheduleList {
    pub schedules: Vec<ScheduleStatus>,
    /// The start of the next page, if there is one.
    pub next: Option<(String, String)>,
}

/// A schedule as the leader sees it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ScheduleStatus {
    /// Its replicated state. The service empties the message for a caller that may not consume.
    pub stored: Arc<Recurring>,
    /// The reason that it cannot publish now.
    pub blocked: Option<String>,
    /// The job id of its last message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_id: Option<String>,
}
