//! The commands that pause and resume a group.

use mortarmq_types::TopicIncarnation;

use super::field::fields;

/// Pauses or resumes a group. Pausing a topic's queue creates it if needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetPaused {
    pub topic: TopicIncarnation,
    pub group: String,
    /// Whether the group is paused afterward.
    pub is_paused: bool,
}

fields!(SetPaused { topic, group, is_paused });

/// Pauses a group until a time has passed, unless it is already paused for longer. A missing group `default` is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseFor {
    pub topic: TopicIncarnation,
    /// The group's name.
    pub group: String,
    pub duration_ms: u64,
}

fields!(PauseFor { topic, group, duration_ms });
