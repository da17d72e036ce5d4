//! `CreateGroup`: creates a consumer group without a member, unless it exists.

use crate::command::{CreateGroup, StartPolicy};
use crate::names::check_name;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::settings::{GroupSettings, Setting};
use crate::state::assignment::Assignment;
use crate::state::group::limits::RateWindow;
use crate::state::group_partitions::GroupPartitions;
use crate::state::quota::Quota;
use crate::state::{GROUP_PARTITIONS_MAX, GROUPS_MAX, Group, State, Topic, topic_of};
use mortarmq_delivery::GroupPartition;
use mortarmq_types::{GroupId, Mutant, Partition, Seq, TopicIncarnation};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn apply(state: &mut State, create: CreateGroup) -> Outcome {
    let declared = find(state, create.topic, &create.group).and_then(|existing| match existing {
        Some(group) => Ok(Outcome::GroupDeclared { group, existed: true }),
        None => add(state, create).map(|group| Outcome::GroupDeclared { group, existed: false }),
    });
    declared.unwrap_or_else(Outcome::Refused)
}

/// Validates a group's name and topic, and returns the group if it exists.
pub(super) fn find(state: &State, topic: TopicIncarnation, group: &str) -> Result<Option<GroupId>, Refusal> {
    check_name(group).map_err(Refusal::Name)?;
    Ok(state.topics.get(&topic).ok_or(Refusal::UnknownTopic)?.groups.get(group).copied())
}

/// Creates a group that [`find`] did not find, if its settings and the catalog's limits allow it.
pub(super) fn add(state: &mut State, create: CreateGroup) -> Result<GroupId, Refusal> {
    let topic = state.topics.get(&create.topic).ok_or(Refusal::UnknownTopic)?;
    topic.check_lock(None)?;

    // A dead letter is never dead-lettered again.
    if topic.holds_dead_letters() && create.settings.get(Setting::MaxAttempts).is_some_and(|attempts| attempts != 0) {
        return Err(Refusal::DeadLetterAttempts);
    }
    create.settings.check_for_group_of(&topic.name)?;
    topic.settings.check_group_type(&create.settings)?;
    check_room(state, 1, topic.partitions.len())?;
    if state.has(Rule::GroupQuota) && create.group != QUEUE_GROUP {
        check_quota(state, topic)?;
    }

    // A priority costs nothing until it has a message.
    let unused = topic.partitions.iter().rev().take_while(|stored| stored.last_seq == Seq::ZERO).count();
    let lazy = state.counted_apart(unused.min(topic.settings.max_priority().into()));

    let kept = |number: usize| topic.partitions[number].kept.first_seq;
    let partition = |number| GroupPartition::kept(start(&create, topic, number), kept(number));
    let partitions = GroupPartitions::new((0..topic.partitions.len() - lazy).map(partition));
    let settings = state.defaults().new_group(&topic.settings, &create.group, &create.settings);
    let may_stand_in = state.has(Rule::FinishedWorkIsHistory) && !topic.has_read_group;
    let history = may_stand_in.then(|| state.finished_below(topic));

    let id = insert(state, create.topic, create.group, settings, partitions);
    if let Some(ends) = history.filter(|_| state.is_worker(&state.groups[&id])) {
        state.begin_work(id, ends);
    }
    Ok(id)
}

/// Any consumer can create groups. They may take a quarter of the catalog on one topic, and must leave a sixteenth for the queues
/// and links of new topics.
pub(super) fn check_quota(state: &State, topic: &Topic) -> Result<(), Refusal> {
    let partitions = topic.partitions.len();
    let per_topic = GROUPS_MAX.min(GROUP_PARTITIONS_MAX / partitions) / 4;
    let limits = [
        (topic.groups.len() + 1, per_topic, "groups on this topic"),
        (state.used(Quota::Groups) + 1, GROUPS_MAX / 16 * 15, "groups in the shard"),
        (
            state.used(Quota::GroupPartitions) + partitions,
            GROUP_PARTITIONS_MAX / 16 * 15,
            "group partitions in the shard",
        ),
    ];

    for (needed, limit, what) in limits {
        if needed > limit {
            return Err(Refusal::GroupQuota { what, limit });
        }
    }
    Ok(())
}

/// Checks that the catalog can take this many more groups or links, with this many partitions in total.
pub(super) fn check_room(state: &State, groups: usize, partitions: usize) -> Result<(), Refusal> {
    state.check_quota(Quota::Groups, groups)?;
    state.check_quota(Quota::GroupPartitions, partitions)
}

/// Adds a group to an existing topic, without validation.
pub(super) fn insert(
    state: &mut State,
    incarnation: TopicIncarnation,
    group_name: String,
    mut settings: GroupSettings,
    partitions: GroupPartitions,
) -> GroupId {
    state.last_group_id = state.last_group_id.next();
    let topic = topic_of(&mut state.topics, incarnation).expect("looked up by the caller");
    topic.groups.insert(group_name.clone(), state.last_group_id);
    settings.traits.has_keys = topic.has_keys;
    if group_name == QUEUE_GROUP {
        settings.traits.uniqueness = topic.uniqueness;
    }
    let owners = || Box::new(Assignment { owners: vec![None; topic.partitions.len()], ..Assignment::default() });
    let (assignment, topic) = ((settings.get(Setting::Type) == 1).then(owners), incarnation);
    let is_unread = state.has(Rule::DefaultsKeepUnfinishedWork);
    let group = Group {
        topic,
        name: group_name,
        settings,
        partitions,
        members: BTreeMap::new(),
        consumers: BTreeSet::new(),
        idle_since: None,
        is_unread,
        history_ends: BTreeMap::new(),
        is_spared: false,
        is_paused: false,
        paused_until: None,
        rate: RateWindow::default(),
        cursor: 0,
        reserved: None,
        assignment,
    };
    if group.counts(&state.topics[&incarnation]) {
        state.groups_total += 1;
        state.group_partitions_total += state.topics[&incarnation].partitions.len();
    }
    state.groups.insert(state.last_group_id, group);
    state.retime_idle(state.last_group_id);
    state.refresh_activity(state.last_group_id);
    state.last_group_id
}

/// The group's first sequence in a partition. A start beyond the end becomes the next sequence to be published.
fn start(create: &CreateGroup, topic: &Topic, number: usize) -> Seq {
    let next = topic.partitions[number].last_seq.next();
    let earliest = topic.partitions[number].kept.earliest_for(&create.group);
    match &create.start {
        StartPolicy::Earliest => earliest,
        StartPolicy::Latest if Mutant::LatestStartsEarly.is_on() => Seq::FIRST,
        StartPolicy::Latest => next,
        StartPolicy::At(places) => places
            .iter()
            .find(|(partition, _)| *partition == Partition::from_index(number))
            .map_or(earliest, |(_, seq)| (*seq).clamp(Seq::FIRST, next)),
    }
}
