//! A search through the retained messages of one topic, from the newest to the oldest, in steps of a bounded size.
//!
//! A search first reads the topic's messages, and then its dead letters, because a dead job can outlast its message. Retention removes
//! the oldest first, so the messages that were read are exactly those from the cursor on. A dead letter stands only for a job below the
//! cursor whose message is gone, and so each job is found once. A search for dead jobs alone reads only the dead letters.

use mortarmq_admin_api::{JobCount, JobCriteria, JobState};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// One step of a search.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Search {
    pub topic: String,
    pub scope: SearchScope,
    pub criteria: JobCriteria,
    pub from: SearchStart,
    pub goal: SearchGoal,
}

/// The things that a search finds.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum SearchScope {
    /// The jobs of a group, as in [`crate::JobAddress`], that are in one of some states. Without any, every message is found.
    Jobs { group: Option<String>, states: Vec<JobState> },
    /// The unsettled dead letters of all groups.
    DeadLetters,
}

/// The position at which a step starts.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum SearchStart {
    /// The newest message, or the newest up to a sequence, of one partition or of each.
    Newest { partition: Option<Partition>, to_inclusive: Option<Seq> },
    /// The end of an earlier step.
    At(SearchCursor),
}

/// For each partition, the sequence below which a search continues.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct SearchCursor {
    pub topic: TopicIncarnation,
    pub messages: Vec<Seq>,
    /// Empty while the search reads the messages.
    pub dead_letters: Vec<Seq>,
}

/// The result that a search is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum SearchGoal {
    /// Up to `limit` matches, and none after the one with which their messages reach `max_bytes`.
    List { limit: usize, max_bytes: usize },
    /// The number of matches.
    Count { groups_errors: bool },
}

/// The result of one step.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SearchStep {
    /// The matches of a list, newest first.
    pub found: Vec<SearchMatch>,
    /// The number of matches, and what was read and skipped.
    pub count: JobCount,
    /// `None` if the search is complete.
    pub next: Option<SearchCursor>,
}

/// One match of a list.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SearchMatch {
    /// The job, in the group that the search has resolved. For a dead letter, the sequence is its own, and there is no group.
    pub address: crate::JobAddress,
    /// The id of a message before its group's start, which has no status to give it.
    pub unowed_id: Option<String>,
    pub is_owed: bool,
    /// The size of its record.
    pub bytes: usize,
}

impl Search {
    /// Whether the response reveals anything of the messages or their errors.
    pub(crate) fn needs_read(&self) -> bool {
        self.criteria.needs_read()
            || self.scope == SearchScope::DeadLetters
            || self.goal == SearchGoal::Count { groups_errors: true }
    }
}
