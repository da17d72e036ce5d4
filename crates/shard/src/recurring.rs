//! Recurring messages, which users know as schedules. A partition's [`Schedule`](crate::Schedule) is its queue of delayed messages.
//!
//! Apply treats a timing as opaque: the leader computes the occurrences and puts them into its commands.
//!
//! # Invariants
//! 1. Every recurring message belongs to an existing topic, and has one entry in the index of due times unless it is paused.
//! 2. Its next occurrence is after that of its last message, so that no occurrence is published twice.
//! 3. `bytes` is the total size of all definitions, and `usages` are their totals by topic and app.

pub mod quota;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use mortarmq_types::{CommitIndex, Partition, Seq, WallTime};
use serde::{Deserialize, Serialize};

use self::quota::{Usage, Usages};
use crate::command::Editor;
use crate::outcome::{LinkError, Refusal};
use crate::settings::Setting;
use crate::state::Topic;

/// All recurring messages of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecurringMessages {
    /// By the topic's name and their own.
    by_name: OrdMap<(String, String), Arc<Recurring>>,
    by_turn: OrdMap<Turn, Arc<Recurring>>,
    pub(crate) bytes: usize,
    /// What counts toward the limits.
    pub usages: Usages,
}

/// A schedule and its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Recurring {
    pub topic: String,
    /// Its name within the topic.
    pub name: String,
    /// Its timing and message.
    pub definition: Arc<Definition>,
    /// The name of the credential that created it; empty for none.
    pub owner: String,
    /// The wall clock at the last change of its definition.
    pub updated_at: WallTime,
    /// Its next occurrence.
    pub turn: Turn,
    /// The last check of its message against the topic's schema.
    pub validation: Validation,
    /// Its last message.
    pub last: Option<LastMessage>,
    /// The number of its messages.
    pub published: u64,
    /// The number of occurrences that a later one's message covered.
    pub missed: u64,
    /// The overdue occurrences of earlier timings, which its next message must report as missed.
    #[serde(skip)]
    pub unreported: u64,
    /// Whether it is paused, and so has no occurrences.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
}

/// Identifies one occurrence of one definition in the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Turn {
    /// The time of the occurrence.
    pub at: WallTime,
    /// The command that stored the definition.
    pub revision: CommitIndex,
}

/// The result of checking a message against a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Validation {
    /// The schema's version; 0 for none.
    pub schema_version: u32,
    /// Whether the message matches it.
    pub is_valid: bool,
}

/// The last message that a schedule published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct LastMessage {
    /// Its occurrence.
    pub at: WallTime,
    pub partition: Partition,
    pub seq: Seq,
}

/// The part of a schedule that a user sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Definition {
    /// When it occurs.
    pub timing: Timing,
    /// The message's key; empty for none.
    pub key: Bytes,
    pub value: Bytes,
    /// The message's own headers.
    pub headers: BTreeMap<String, String>,
    /// The requested partition.
    pub partition: Option<Partition>,
    /// The requested priority.
    pub priority: Option<u8>,
    /// The TTL of each message; 0 for the topic's.
    pub ttl_ms: u64,
}

/// A cron expression with its zone, or an interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Timing {
    /// The expression.
    pub cron: Option<String>,
    /// The IANA name of its zone.
    pub time_zone: Option<String>,
    /// The interval.
    pub interval_ms: Option<u64>,
}

/// The reason that a command about a schedule is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecurringError {
    /// There is no schedule with this name.
    #[error("the topic has no schedule named {0:?}")]
    Unknown(String),
    /// The caller may not change it.
    #[error("only the schedule's creator, the topic's owner or an admin may change or delete this schedule")]
    NotOwner,
    /// The command is based on an earlier definition, occurrence or schema.
    #[error("the schedule has changed")]
    Outdated,
    /// The message has this many bytes, which are too many.
    #[error("the message has {0} bytes with its key and headers, but a schedule stores at most {MESSAGE_BYTES_MAX}")]
    TooLarge(usize),
    /// The name is invalid.
    #[error(
        "the name of a schedule must have 1 to {NAME_BYTES_MAX} bytes without a control character, and be neither . nor .."
    )]
    Name,
    /// A limit of its topic or app is reached.
    #[error("the {scope} has reached its limit of {limit} {what}; delete some")]
    Full {
        /// `topic` or `app`.
        scope: &'static str,
        limit: usize,
        /// The unit of the limit.
        what: &'static str,
    },
}

impl RecurringMessages {
    /// The schedule with exactly this name.
    #[must_use]
    pub fn get(&self, topic: &str, name: &str) -> Option<&Arc<Recurring>> {
        self.by_name.get(&(topic.to_owned(), name.to_owned()))
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// All schedules, ordered by topic and name.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &Arc<Recurring>> {
        self.by_name.values()
    }

    /// The schedules in the same order, starting at a topic and name.
    pub fn starting_at(&self, start: (String, String)) -> impl Iterator<Item = &Arc<Recurring>> {
        self.by_name.range(start..).map(|(_, found)| found)
    }

    /// The schedules of one topic, ordered by name.
    pub fn of_topic(&self, topic: &str) -> impl Iterator<Item = &Arc<Recurring>> {
        self.starting_at((topic.to_owned(), String::new())).take_while(move |found| found.topic == topic)
    }

    /// The schedules that are due, earliest first.
    pub fn due(&self, now: WallTime) -> impl Iterator<Item = &Arc<Recurring>> {
        self.due_from(Turn::default(), now)
    }

    /// The same, without those before a turn.
    pub fn due_from(&self, first: Turn, now: WallTime) -> impl Iterator<Item = &Arc<Recurring>> {
        self.by_turn.range(first..).map(|(_, found)| found).take_while(move |found| found.turn.at <= now)
    }

    /// Adds or replaces a schedule.
    pub(crate) fn insert(&mut self, recurring: Recurring) {
        let new = Arc::new(recurring);
        let old = self.by_name.insert((new.topic.clone(), new.name.clone()), Arc::clone(&new));
        self.unindex(&new.topic, old.as_deref(), Usage::of(&new));

        self.bytes += new.definition.bytes();
        if !new.is_paused {
            self.by_turn.insert(new.turn, new);
        }
    }

    pub(crate) fn remove(&mut self, topic: &str, name: &str) {
        let old = self.by_name.remove(&(topic.to_owned(), name.to_owned()));
        self.unindex(topic, old.as_deref(), Usage::default());
    }

    /// Takes a schedule out of the index and the totals, and counts the usage of its replacement.
    fn unindex(&mut self, topic: &str, old: Option<&Recurring>, replacement: Usage) {
        self.usages.replace(topic, old.map(Usage::of).unwrap_or_default(), replacement);
        if let Some(old) = old {
            self.by_turn.remove(&old.turn);
            self.bytes -= old.definition.bytes();
        }
    }

    pub(crate) fn remove_topic(&mut self, topic: &str) {
        for found in self.of_topic(topic).cloned().collect::<Vec<_>>() {
            self.remove(topic, &found.name);
        }
    }

    /// Asserts the invariants.
    pub(crate) fn check(&self, is_topic: impl Fn(&str) -> bool) {
        assert_eq!(self.by_turn.len(), self.all().filter(|found| !found.is_paused).count(), "recurring invariant 1");
        for found in self.all() {
            let indexed = (!found.is_paused).then_some(found);
            assert!(is_topic(&found.topic) && self.by_turn.get(&found.turn) == indexed, "recurring invariant 1");
            assert!(found.last.is_none_or(|last| last.at < found.turn.at), "recurring invariant 2: {:?}", found.turn);
        }

        let bytes: usize = self.all().map(|found| found.definition.bytes()).sum();
        let mut usages = Usages::default();
        self.all().for_each(|found| usages.replace(&found.topic, Usage::default(), Usage::of(found)));
        assert_eq!((self.bytes, &self.usages), (bytes, &usages), "recurring invariant 3");
    }
}

impl Recurring {
    /// Checks that a caller may change it.
    ///
    /// # Errors
    /// Unless the caller has created it or manages its topic.
    pub fn check_editor(&self, editor: &Editor) -> Result<(), RecurringError> {
        if editor.is_manager || editor.name == self.owner { Ok(()) } else { Err(RecurringError::NotOwner) }
    }

    /// How far its last message or change lies in the future, if that is more than clocks normally differ.
    #[must_use]
    pub fn seconds_ahead(&self, now: WallTime) -> Option<u64> {
        let reached = self.last.map_or(self.updated_at, |last| last.at.max(self.updated_at));
        Some(reached.get().saturating_sub(now.get()) / 1000).filter(|seconds| *seconds > CLOCK_SKEW_S)
    }

    /// Whether its message was checked against the current schema of its topic.
    #[must_use]
    pub fn is_validated(&self, topic: &Topic) -> bool {
        self.validation.schema_version == topic.schema_version
    }
}

impl Definition {
    /// The size of the key, the headers and the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.key.len() + headers + self.value.len()
    }

    /// Checks that a topic would accept the message now, apart from its schema.
    ///
    /// # Errors
    /// The refusal that a publish would get, or [`RecurringError::TooLarge`].
    pub fn check_target(&self, topic: &Topic) -> Result<(), Refusal> {
        if topic.holds_dead_letters() {
            return Err(Refusal::DeadLetterTopic);
        }
        if topic.is_delay_child {
            return Err(LinkError::PublishToDelayChild.into());
        }

        let partitions = u16::try_from(topic.partitions.len()).unwrap_or(u16::MAX);
        if let Some(requested) = self.partition.filter(|requested| requested.get() >= partitions) {
            return Err(Refusal::UnknownPartition { requested, partitions });
        }

        let found = u32::try_from(self.value.len()).unwrap_or(u32::MAX);
        let limit = topic.settings.get(Setting::MaxMessageBytes);
        if u64::from(found) > limit {
            return Err(Refusal::TooLarge { found, limit });
        }
        if self.bytes() > MESSAGE_BYTES_MAX {
            return Err(RecurringError::TooLarge(self.bytes()).into());
        }
        Ok(())
    }
}

/// Validates the name of a schedule.
///
/// # Errors
/// Unless it is text that fits into a header and a path.
pub fn check_name(name: &str) -> Result<(), RecurringError> {
    let is_valid = !matches!(name, "" | "." | "..") && name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(RecurringError::Name) }
}

const NAME_BYTES_MAX: usize = 255;
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// A smaller difference between the clocks of two leaders passes before anybody could act on it.
const CLOCK_SKEW_S: u64 = 10;
