//! Builds `GET /v1/topics/{topic}/groups` from the state: the consumer groups of a topic.

use mortarmq_admin_api::{AssignmentView, GroupStats, GroupView, GroupsView, MemberView, OwnerView, total_backoff_ms};
use mortarmq_calls::member_text;
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{Assignment, Group, Setting, State, Topic};
use mortarmq_types::GroupId;

use crate::admin::ages::Ages;
use crate::api::views::defaults;
use crate::api::views::stats::group_stats;
use crate::waiting::Diagnosis;

pub(crate) fn view(topic: &Topic, ages: &Ages, diagnosis: &Diagnosis<'_>) -> GroupsView {
    GroupsView { groups: topic.groups.values().map(|id| group(*id, ages, diagnosis)).collect() }
}

/// A group's counters, with its ages and consumers, but without the reasons why its messages wait.
pub(crate) fn live_stats(id: GroupId, ages: &Ages, diagnosis: &Diagnosis<'_>) -> GroupStats {
    let base = &diagnosis.engine.base;
    let group = &base.state().groups[&id];

    let mut stats = group_stats(base.state(), group, base.time());
    diagnosis.consumers.fill_consumers(base, id, &mut stats);
    ages.fill_ages(base.state(), group, diagnosis.scan_limit, &mut stats);
    stats
}

pub(crate) fn group(id: GroupId, ages: &Ages, diagnosis: &Diagnosis<'_>) -> GroupView {
    let Diagnosis { engine, consumers, .. } = diagnosis;
    let state = engine.base.state();
    let group = &state.groups[&id];
    let waiting = diagnosis.group_view(id);

    let mut stats = live_stats(id, ages, diagnosis);
    stats.waiting_by = waiting.iter().map(|wait| (wait.reason.clone(), wait.partitions)).collect();
    let value =
        |setting| if setting == Setting::Fair { group.settings.is_fair().into() } else { group.settings.get(setting) };
    let settings = Setting::ALL
        .iter()
        .filter(|setting| setting.scope() == Scope::Group && state.defaults().supports(**setting))
        .map(|setting| (setting.key().to_owned(), setting.show(value(*setting))))
        .collect();
    let sources = defaults::sources(&settings, |setting| group.settings.source(setting));
    let members = group
        .members
        .iter()
        .filter(|(_, member)| member.terms.role.is_consumer())
        .map(|(member_id, member)| MemberView {
            member: member_text(*member_id),
            protocol: consumers
                .session_of(id, *member_id)
                .and_then(|session| Some(session.client.as_ref()?.protocol.clone())),
            held_messages: member.held_messages,
            held_bytes: member.held_bytes,
        })
        .collect();
    GroupView {
        stats,
        total_backoff_ms: total_backoff_ms(&settings),
        settings,
        sources,
        members,
        workers: consumers.worker_views(&engine.base, id),
        assignment: assignment(state, group),
        waiting,
    }
}

fn assignment(state: &State, group: &Group) -> Option<AssignmentView> {
    let Assignment { membership_epoch, assignment_epoch, ref owners, .. } = **group.assignment.as_ref()?;
    let partitions = (0..).zip(owners).zip(group.partitions_of(&state.topics[&group.topic]));
    let partitions = partitions.map(|((partition, owner), (deliveries, stored))| OwnerView {
        partition,
        member: owner.map(|owner| member_text(owner.member)),
        ownership_epoch: owner.map_or(0, |owner| owner.epoch),
        revoking: owner.is_some_and(|owner| owner.ends_at.is_some()),
        lag: deliveries.counters(stored.last_seq).depth,
    });
    Some(AssignmentView { membership_epoch, assignment_epoch, partitions: partitions.collect() })
}
