//! Builds `GET /v1/topics/{topic}/groups` from the state: the consumer groups of a topic.

use mortarmq_admin_api::{AssignmentView, GroupView, GroupsView, MemberView, OwnerView};
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{Assignment, Path, Setting, State, Topic};

use super::stats::group_stats;
use crate::admin::ages::{Ages, lease_scan_limit};

pub(crate) fn view(state: &State, topic: &Topic, ages: &Ages) -> GroupsView {
    GroupsView { groups: topic.paths.values().map(|id| group(state, &state.paths[id], ages)).collect() }
}

pub(crate) fn group(state: &State, path: &Path, ages: &Ages) -> GroupView {
    let mut stats = group_stats(state, path);
    ages.fill_ages(state, path, lease_scan_limit(std::iter::once(&*state.topics[&path.topic])), &mut stats);
    let settings = Setting::ALL
        .iter()
        .filter(|setting| setting.scope() == Scope::Group)
        .map(|setting| (setting.key().to_owned(), setting.show(path.settings.get(*setting))))
        .collect();
    let members = path
        .members
        .iter()
        .map(|(id, member)| MemberView {
            member: format!("{:016x}", id.get()),
            held_messages: member.held_messages,
            held_bytes: member.held_bytes,
        })
        .collect();
    GroupView { stats, settings, members, assignment: assignment(state, path) }
}

fn assignment(state: &State, path: &Path) -> Option<AssignmentView> {
    let Assignment { membership_epoch, assignment_epoch, ref owners, .. } = **path.assignment.as_ref()?;
    let partitions = (0..).zip(owners).zip(path.partitions_of(&state.topics[&path.topic]));
    let partitions = partitions.map(|((partition, owner), (deliveries, stored))| OwnerView {
        partition,
        member: owner.map(|owner| format!("{:016x}", owner.member.get())),
        ownership_epoch: owner.map_or(0, |owner| owner.epoch),
        revoking: owner.is_some_and(|owner| owner.ends_at.is_some()),
        lag: deliveries.counters(stored.last_seq).depth,
    });
    Some(AssignmentView { membership_epoch, assignment_epoch, partitions: partitions.collect() })
}
