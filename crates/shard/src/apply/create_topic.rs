//! `CreateTopic`: creates a topic or, if it exists, compares the given settings with its current ones.

use super::{create_group, queue};
use crate::catalog::Listing;
use crate::command::CreateTopic;
use crate::idempotency::Keys;
use crate::names::{NameError, check_topic_name_at, is_reply_queue};
use crate::outcome::{Outcome, Refusal};
use crate::producer::Producers;
use crate::retention::Kept;
use crate::rule::Rule;
use crate::schedule::Schedule;
use crate::settings::{Preset, Setting, SettingsPatch, TopicSettings};
use crate::state::clock::ClockOffsets;
use crate::state::group_partitions::ChangedPartitions;
use crate::state::index_window::IndexWindow;
use crate::state::queues::lifetime::Lifetime;
use crate::state::quota::Quota;
use crate::state::{PartitionState, State, Topic};
use mortarmq_types::{Seq, TopicIncarnation, mutant};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The index entries cached per partition. Under a backlog they are most of the state, and every checkpoint writes them again.
const CACHED_ENTRIES_MAX: usize = 16_384;
/// The same for a partition that is created at apply version 1.
const CACHED_ENTRIES_MAX_V1: usize = 65_536;

pub(super) fn apply(state: &mut State, create: CreateTopic) -> Result<Outcome, Refusal> {
    if let Some((topic, partitions)) = state.find_declared(&create)? {
        return Ok(Outcome::TopicDeclared { topic, partitions, existed: true });
    }
    let settings = state.defaults().new_topic(Preset::Standard, &create.settings);
    settings.check_partitions(&create.settings)?;

    // A byte limit needs the queue to see every message.
    let has_queue = create.settings.get(Setting::MaxReadyBytes).is_some();
    if has_queue {
        create_group::check_room(state, 1, settings.partitions())?;
    }

    let topic = add(state, create.name, settings)?;
    if has_queue {
        queue::add_queue(state, topic, SettingsPatch::default()).expect("the group limits were checked");
    }
    Ok(Outcome::TopicDeclared { topic, partitions: count(&state.topics[&topic]), existed: false })
}

impl State {
    /// The existing topic that a declare names, and its number of partitions.
    ///
    /// # Errors
    /// If the name is invalid, or the topic has other settings.
    pub fn find_declared(&self, create: &CreateTopic) -> Result<Option<(TopicIncarnation, u16)>, Refusal> {
        check_unreserved(&create.name)?;
        let Some(incarnation) = find(self, &create.name)? else { return Ok(None) };

        let topic = &self.topics[&incarnation];
        let mut differences = create.settings.differences(|setting| topic.settings.show(setting));
        mutant!(MismatchAccepted, differences.clear());
        if !differences.is_empty() {
            return Err(Refusal::TopicMismatch { differences });
        }
        Ok(Some((incarnation, count(topic))))
    }
}

/// Refuses a name that only a locked queue may have.
pub(super) fn check_unreserved(name: &str) -> Result<(), Refusal> {
    if is_reply_queue(name) { Err(Refusal::Name(NameError::ReplyQueue)) } else { Ok(()) }
}

/// Validates the name of a new topic, and returns the topic that already has it.
pub(super) fn find(state: &State, name: &str) -> Result<Option<TopicIncarnation>, Refusal> {
    check_topic_name_at(state.defaults().apply_version, name).map_err(Refusal::Name)?;

    state.check_not_moving(|image| image.topic_like(name).is_some())?;

    let Some(incarnation) = state.topic_like(name) else { return Ok(None) };
    let existing = &state.topics[&incarnation].name;
    if existing == name { Ok(Some(incarnation)) } else { Err(Refusal::NameCase { existing: existing.clone() }) }
}

/// Creates a topic that [`find`] did not find, if its settings and the partition limit allow it.
pub(super) fn add(state: &mut State, name: String, settings: TopicSettings) -> Result<TopicIncarnation, Refusal> {
    settings.check_dead_letter_route()?;
    let priorities = state.counted_apart(settings.max_priority().into());
    state.check_quota(Quota::Partitions, settings.partitions() - priorities)?;
    state.check_quota(Quota::Priorities, priorities)?;

    super::instructions::check_permit(state, &name)?;

    let id = super::instructions::take_incarnation(state, &name);
    insert(state, id, name, settings, ClockOffsets::default());
    Ok(id)
}

/// Creates a topic whose name and settings are already validated.
pub(super) fn insert(
    state: &mut State,
    id: TopicIncarnation,
    name: String,
    settings: TopicSettings,
    clock: ClockOffsets,
) {
    let partitions = settings.partitions();
    // All partitions share one empty state. Each gets its own copy with its first message.
    let empty = Arc::new(empty_partition(state.defaults().apply_version));
    let topic = Topic {
        name,
        settings,
        created_epoch: state.epoch,
        created_at: state.wall,
        clock,
        lifetime: Lifetime::default(),
        partitions: vec![empty; partitions],
        groups: BTreeMap::new(),
        children: Vec::new(),
        parent: None,
        is_delay_child: false,
        has_ttl: false,
        has_keys: false,
        uniqueness: Default::default(),
        declarations: Default::default(),
        parents: Default::default(),
        has_read_group: false,
        producers: Producers::default(),
        keys: Keys::default(),
        round_robin: 0,
        changed: ChangedPartitions::default(),
        facts: 0,
        delayed: 0,
        schema_version: 0,
        dead_letter_topic: None,
        allowed_sources: None,
    };
    let is_task = topic.settings.preset() == Preset::Jobs;
    let listing = Listing { id, max_priority: topic.settings.max_priority(), is_task, ..Listing::default() };
    Arc::make_mut(&mut state.catalog).list(topic.name.clone(), listing);
    state.insert_topic(id, topic);
    super::set_id_key::seal(state, id);
    state.touch(id);
}

/// A partition without messages.
pub(crate) fn empty_partition(apply_version: u32) -> PartitionState {
    let limit =
        if Rule::SmallIndexCache.is_in_force(apply_version) { CACHED_ENTRIES_MAX } else { CACHED_ENTRIES_MAX_V1 };
    let (facts, schedule) = (IndexWindow::new(limit), Schedule::default());
    PartitionState {
        last_seq: Seq::ZERO,
        bytes: 0,
        facts,
        schedule,
        pins: Default::default(),
        kept: Kept::default(),
        uniqueness: Default::default(),
    }
}

fn count(topic: &Topic) -> u16 {
    u16::try_from(topic.partitions.len()).expect("at most 1024 partitions")
}
