//! The consumers' side of a wait: whether any consumer can take a message that is ready.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use mortarmq_shard::{Group, Setting};
use mortarmq_types::{GroupId, MemberId, Partition, Seq};

use super::{Diagnosis, Wait, WaitReason};

/// The readiness of a group's consumers, computed once for all its partitions.
pub(super) struct Demand<'a> {
    diagnosis: &'a Diagnosis<'a>,
    id: GroupId,
    group: &'a Group,
    members: BTreeMap<MemberId, Readiness>,
    most_ready: Option<MemberId>,
    /// Whether it has a worker without a session, as a lease or a heartbeat shows.
    has_worker: bool,
    /// The limit of the whole group that is reached, with its value.
    limit: Option<(WaitReason, Option<u64>)>,
    /// The priority that the consumers get next, or 0.
    pub(super) next_priority: OnceCell<usize>,
}

/// What a message needs of its consumer.
#[derive(Clone, Copy)]
pub(super) enum Need {
    /// This many bytes of credit.
    Bytes(u32),
    /// That it holds nothing else.
    Isolation(Seq),
}

/// How close a member is to receiving a message, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    Disconnected,
    NotPolling,
    Congested,
    NoCredit,
    /// It holds an isolated message, or is draining to receive one.
    Isolating,
    /// It takes a message of up to this size, unless that is isolated.
    Bytes(u64),
    /// It also takes the isolated message that is ready.
    Any,
}

impl<'a> Demand<'a> {
    pub(super) fn new(diagnosis: &'a Diagnosis<'a>, id: GroupId) -> Self {
        let group = &diagnosis.engine.base.state().groups[&id];
        let has_leases = group.partitions.made().any(|(_, partition)| partition.in_flight() > 0);
        let has_isolated = group.partitions.made().any(|(_, partition)| partition.ready_alone() > 0);
        let isolated_with = group.alone_with();

        let mut members = BTreeMap::new();
        for &member in group.members.keys() {
            let is_pulling = group.may_pull(member) && diagnosis.pulls.contains(&(id, member));
            if !group.is_active(member) && !is_pulling && group.assignment.is_none() {
                continue;
            }

            let mut readiness = session_readiness(diagnosis, id, member);
            if matches!(readiness, Readiness::Bytes(_)) {
                if has_isolated && isolated_with.is_none() && group.holds_nothing(member) {
                    readiness = Readiness::Any;
                } else if isolated_with == Some(member) || (has_isolated && group.is_reserved(member)) {
                    readiness = Readiness::Isolating;
                }
            }
            members.insert(member, readiness);
        }

        let most_ready = members.iter().max_by_key(|(_, readiness)| **readiness).map(|(member, _)| *member);
        Self {
            diagnosis,
            id,
            group,
            members,
            most_ready,
            has_worker: has_leases || diagnosis.consumers.has_task_worker(&diagnosis.engine.base, group),
            limit: reached_limit(diagnosis, group),
            next_priority: OnceCell::new(),
        }
    }

    /// The reason why the group as a whole may lease nothing.
    pub(super) fn group_limit(&self, partition: Partition) -> Option<Wait> {
        self.limit.map(|(reason, limit)| Wait { limit, ..Wait::new(reason, partition) })
    }

    /// The reason why no consumer takes a message of a partition; `None` if one does.
    pub(super) fn obstacle(&self, partition: Partition, need: Need) -> Option<Wait> {
        let has_receive = |partition| {
            self.diagnosis.receives.contains(&(self.id, partition))
                || self.diagnosis.consumers.has_queued_receive(self.id, partition)
        };
        if has_receive(Partition::ANY) || has_receive(partition) {
            return None;
        }

        let Some(mut member) = self.most_ready else {
            let reason = if self.has_worker { WaitReason::NotPolling } else { WaitReason::NoConsumer };
            return Some(Wait::new(reason, partition));
        };

        if let Some(assignment) = &self.group.assignment {
            let Some(receiver) = assignment.receiver(partition.index()) else {
                let member = assignment.owners[partition.index()].map(|owner| owner.member);
                return Some(Wait { member, ..Wait::new(WaitReason::Handover, partition) });
            };
            member = receiver;
        }

        let reason = match (self.members[&member], need) {
            (Readiness::Any, _) => return None,
            (Readiness::Bytes(free), Need::Bytes(size)) if free >= u64::from(size) => return None,
            (Readiness::Bytes(_) | Readiness::Isolating, Need::Isolation(seq)) => {
                return Some(Wait { seq: Some(seq), ..Wait::new(WaitReason::Isolation, partition) });
            }
            (Readiness::Isolating, _) => WaitReason::Isolation,
            (Readiness::Bytes(_) | Readiness::NoCredit, _) => WaitReason::NoCredit,
            (Readiness::Congested, _) => WaitReason::SlowConsumer,
            (Readiness::NotPolling, _) => WaitReason::NotPolling,
            (Readiness::Disconnected, _) => WaitReason::Disconnected,
        };
        Some(Wait { member: Some(member), ..Wait::new(reason, partition) })
    }
}

fn reached_limit(diagnosis: &Diagnosis<'_>, group: &Group) -> Option<(WaitReason, Option<u64>)> {
    let now = diagnosis.engine.base.topic_now(group.topic);
    if group.is_paused_at(now) {
        Some((WaitReason::Paused, None))
    } else if group.rate_limited_until(now).is_some() {
        Some((WaitReason::RateLimit, Some(group.settings.get(Setting::RateLimit))))
    } else if group.lease_allowance(0) == 0 {
        Some((WaitReason::MaxLeases, Some(group.settings.get(Setting::MaxLeases))))
    } else {
        None
    }
}

/// A member's readiness, leaving isolation aside.
fn session_readiness(diagnosis: &Diagnosis<'_>, id: GroupId, member: MemberId) -> Readiness {
    let Diagnosis { engine, consumers, .. } = diagnosis;
    let Some(session) = consumers.session_of(id, member) else { return Readiness::Disconnected };
    let Some((connection, _)) = session.connection else { return Readiness::Disconnected };
    let held = &engine.base.state().groups[&id].members[&member];

    if engine.connections.is_congested(connection) {
        Readiness::Congested
    } else if diagnosis.pulls.contains(&(id, member)) {
        // A pull that is too small for the next message fails instead of waiting.
        Readiness::Bytes(u64::MAX)
    } else if session.window_messages == 0 {
        Readiness::NotPolling
    } else if !session.has_credit(held) {
        Readiness::NoCredit
    } else if held.held_messages == 0 {
        // An empty window takes a message of any size.
        Readiness::Bytes(u64::MAX)
    } else {
        Readiness::Bytes(session.window_bytes - held.held_bytes)
    }
}
