//! Declarations: what the code of task workers says about a topic. Several versions of an app can run at once, so a topic stores one
//! declaration for each. For each setting and for the schedule, the newest declaration that has one is in force.
//!
//! Only the leader knows which workers are alive. It decides what to store, and what must change as a result.
//!
//! # Invariants
//! 1. A topic has at most [`DECLARATIONS_MAX`] declarations, with different ids, and a dead-letter topic has none.
//! 2. They have only [`TASK_SETTINGS`].

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_types::{GroupId, TopicIncarnation};

use crate::dead_letter::ON_DEAD_GROUP;
use crate::recurring::Definition;
use crate::settings::{Setting, SettingsPatch, UNSET};
use crate::state::State;

/// The declarations of a topic, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declarations(pub Vec<Declaration>);

/// One version of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declaration {
    /// A hash, by which its workers name it.
    pub id: u64,
    /// The name of its app; empty for none.
    pub app: String,
    /// Where its code is, for a warning. Its [origin](Self::origin) and a line break may come first.
    pub source: String,
    pub settings: SettingsPatch,
    /// The schedule named [`TASK_SCHEDULE`].
    pub schedule: Option<Arc<Definition>>,
    /// The schema version that has accepted the schedule's message.
    pub schema_version: u32,
    /// Whether its workers consume the group [`ON_DEAD_GROUP`] of the dead-letter topic.
    pub has_on_dead: bool,
    /// A JSON object for producers that lack the task's code, which only the clients interpret; empty for none.
    pub terms: String,
}

impl Declaration {
    /// The text of [`Self::source`]. Neither part has a line break.
    #[must_use]
    pub fn source_in(origin: &str, source: &str) -> String {
        if origin.is_empty() { source.to_owned() } else { format!("{origin}\n{source}") }
    }

    /// The program that has declared it: the entry module of an app with a name, or else the app's directory. It is empty if the
    /// worker has not said.
    #[must_use]
    pub fn origin(&self) -> &str {
        self.source.split_once('\n').map_or("", |(origin, _)| origin)
    }

    /// [`Self::source`] without the origin.
    #[must_use]
    pub fn code(&self) -> &str {
        self.source.split_once('\n').map_or(&self.source, |(_, code)| code)
    }
}

impl Declarations {
    /// The declaration with this id.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Declaration> {
        self.0.iter().find(|declaration| declaration.id == id)
    }

    /// The ids, oldest first.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.0.iter().map(|declaration| declaration.id).collect()
    }

    /// The value in force of a setting, if any declaration has one.
    #[must_use]
    pub fn setting(&self, setting: Setting) -> Option<u64> {
        self.0.iter().rev().find_map(|declaration| declaration.settings.get(setting))
    }

    /// The schedule in force, with its schema version.
    #[must_use]
    pub fn schedule(&self) -> Option<(&Arc<Definition>, u32)> {
        self.0.iter().rev().find_map(|declaration| Some((declaration.schedule.as_ref()?, declaration.schema_version)))
    }

    /// The terms in force, if any declaration has some.
    #[must_use]
    pub fn terms(&self) -> Option<&str> {
        self.0.iter().rev().map(|declaration| declaration.terms.as_str()).find(|terms| !terms.is_empty())
    }

    /// Whether any declaration handles dead jobs.
    #[must_use]
    pub fn has_on_dead(&self) -> bool {
        self.0.iter().any(|declaration| declaration.has_on_dead)
    }

    /// The size of the messages of their schedules.
    pub(crate) fn schedule_bytes(&self) -> usize {
        self.0.iter().flat_map(|declaration| &declaration.schedule).map(|schedule| schedule.bytes()).sum()
    }

    /// Whether the invariants hold.
    pub(crate) fn is_valid(&self) -> bool {
        let mut values = self.0.iter().flat_map(|declaration| &declaration.settings.values);
        self.0.len() <= DECLARATIONS_MAX
            && BTreeSet::from_iter(self.ids()).len() == self.0.len()
            && values.all(|(setting, value)| TASK_SETTINGS.contains(setting) && *value != UNSET)
    }
}

impl State {
    /// The group through which the workers of a topic learn of its dead jobs.
    #[must_use]
    pub fn on_dead_group(&self, topic: TopicIncarnation) -> Option<GroupId> {
        self.topics[&self.dead_letters_of(topic)?].groups.get(ON_DEAD_GROUP).copied()
    }
}

/// The name of the schedule that a task declares.
pub const TASK_SCHEDULE: &str = "task";

/// The settings that a task can declare. None of them drops a message, or sends one elsewhere.
pub const TASK_SETTINGS: [Setting; 12] = [
    Setting::LeaseMs,
    Setting::MaxAttempts,
    Setting::RetryBackoffBaseMs,
    Setting::RetryBackoffMaxMs,
    Setting::Order,
    Setting::RateLimit,
    Setting::RateIntervalMs,
    Setting::MaxLeases,
    Setting::Fair,
    Setting::MaxLeasesPerKey,
    Setting::KeyIntervalMs,
    Setting::InlineBytes,
];

/// Those without which a job could run too often, too early, or beside another.
pub const TASK_LIMITS: [Setting; 7] = [
    Setting::MaxAttempts,
    Setting::Order,
    Setting::RateLimit,
    Setting::RateIntervalMs,
    Setting::MaxLeases,
    Setting::MaxLeasesPerKey,
    Setting::KeyIntervalMs,
];

/// Far more versions than run at once.
pub const DECLARATIONS_MAX: usize = 16;
