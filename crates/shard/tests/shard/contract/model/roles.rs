//! Model of members' roles and of temporary queues. Such a topic has only the group `default` in these histories.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_shard::command::EndMember;
use mortarmq_shard::command::members::{MemberChange, MemberCommand, QueueAction, QueueCommand};
use mortarmq_shard::{
    Command, Departure, Grant, JoinGroup, MemberTerms, Outcome, Refusal, Role, SeekTarget, Setting, SettingsPatch,
    StartPolicy,
};
use mortarmq_types::{GroupId, MemberId, TopicIncarnation};

use super::ends::Failure;
use super::{Model, Seen, Verdict};

#[derive(Clone, Debug, Default)]
pub(super) struct Roles {
    /// The commit index and terms of each member's last join in a role.
    joins: BTreeMap<(GroupId, MemberId), (u64, MemberTerms)>,
    /// The lease time of each topic's last use.
    used_at: BTreeMap<TopicIncarnation, u64>,
    /// The topics that the current command deletes.
    ended: BTreeSet<TopicIncarnation>,
}

impl Model {
    pub(super) fn run_member(&mut self, command: &MemberCommand, seen: &Seen<'_>) -> Verdict {
        let MemberCommand { member, secret_hash, ref change } = *command;
        let name = match change {
            MemberChange::Join(name, _) | MemberChange::Cancel(name) | MemberChange::Leave(name, _) => name,
            MemberChange::Lock(create) => &create.name,
        };
        let queue = self.topic_named(name).and_then(|topic| self.group_of(topic, "default"));
        let is_member = queue.is_some_and(|id| self.groups[&id].members.get(&member) == Some(&secret_hash));

        match (change, queue) {
            (MemberChange::Join(..) | MemberChange::Lock(_), Some(group)) if is_member => {
                self.reach("repeated join");
                seen.expect(&Outcome::Joined { group, member })
            }
            (MemberChange::Join(_, terms), Some(group)) => self.join_in_role(group, command, *terms, seen),
            (MemberChange::Join(..), None) => seen.expect(&Outcome::Refused(Refusal::UnknownTopic)),
            (MemberChange::Lock(_), Some(_)) => seen.expect(&Outcome::Refused(Refusal::TopicExists)),
            (MemberChange::Lock(create), None) => {
                let declared = Outcome::TopicDeclared { topic: self.last_topic.next(), partitions: 1, existed: false };
                self.create_queue(create, &implied(&declared))?;
                self.join_in_role(
                    self.last_group_id,
                    command,
                    MemberTerms { role: Role::Lock, ..MemberTerms::default() },
                    seen,
                )
            }
            (MemberChange::Cancel(_), Some(group)) if is_member && self.consumers(group).contains(&member) => {
                self.note_departure(group, member);
                self.roles.joins.get_mut(&(group, member)).expect("it has joined").1.role = Role::Passive;
                seen.expect(&Outcome::Done)
            }
            (MemberChange::Leave(_, departure), Some(group)) if is_member => {
                while *departure == Departure::Nack
                    && let Some((seq, _)) = self.first_held(group, 0, member)
                {
                    self.fail(group, 0, seq, Failure::Nacked { delay_ms: 0 }, "");
                }
                self.end_member(&EndMember { group, member, lost: *departure == Departure::Lost }, seen)
            }
            (MemberChange::Cancel(_) | MemberChange::Leave(..), _) => seen.expect(&Outcome::Done),
        }
    }

    fn join_in_role(
        &mut self,
        group: GroupId,
        command: &MemberCommand,
        terms: MemberTerms,
        seen: &Seen<'_>,
    ) -> Verdict {
        let MemberCommand { member, secret_hash, .. } = *command;
        if let Some(refusal) = self.conflict(group, Some(secret_hash), terms.role) {
            self.reach(if matches!(refusal, Refusal::Locked { .. }) {
                "join of a locked queue"
            } else {
                "conflict with sole"
            });
            return seen.expect(&Outcome::Refused(refusal));
        }

        self.note_use(group);
        self.roles.joins.insert((group, member), (self.commit_index, terms));
        let topic = self.groups[&group].topic;
        let settings = SettingsPatch::default();
        self.join(
            &JoinGroup {
                topic,
                group: "default".to_owned(),
                settings,
                start: StartPolicy::Earliest,
                member,
                secret_hash,
            },
            seen,
        )
    }

    pub(super) fn run_queue(&mut self, QueueCommand { topic, action }: QueueCommand, seen: &Seen<'_>) -> Verdict {
        let refused = |refusal| seen.expect(&Outcome::Refused(refusal));
        let Some(group) = self.group_of(topic, "default") else { return refused(Refusal::UnknownTopic) };
        let is_used = !self.consumers(group).is_empty();
        // These histories have no delays.
        let queue = &self.groups[&group].partitions[0];
        let ready = (queue.unsettled().count() - queue.leases().count()) as u64;

        match action {
            QueueAction::Touch => {
                self.note_use(group);
                seen.expect(&Outcome::Done)
            }
            QueueAction::Expire => {
                let idle_ms = self.topics[&topic].settings.get(Setting::DeleteIdleMs);
                if idle_ms == 0 || is_used || self.lease_time() < self.roles.used_at[&topic] + idle_ms * 9 / 8 + 100 {
                    return seen.expect(&Outcome::Done);
                }
                self.reach("idle topic deleted");
                self.delete_incarnation(topic, seen)
            }
            QueueAction::Purge { secret_hash } | QueueAction::Delete { secret_hash, .. }
                if let Some(refusal) = self.conflict(group, Some(secret_hash), Role::Passive) =>
            {
                refused(refusal)
            }
            QueueAction::Purge { .. } => self.seek(group, &SeekTarget::Latest, seen),
            QueueAction::Delete { conditions, .. } if conditions.empty && ready > 0 => refused(Refusal::NotEmpty),
            QueueAction::Delete { conditions, .. } if conditions.unused && is_used => refused(Refusal::HasConsumers),
            QueueAction::Delete { .. } => {
                self.roles.ended.insert(topic);
                seen.expect(&Outcome::Repositioned { replayed: 0, dropped: ready, is_partial: false })
            }
        }
    }

    /// The outcome of a `Deliver` that the roles forbid.
    pub(super) fn outcome_by_role(&mut self, command: &Command) -> Option<Outcome> {
        let Command::Deliver(deliver) = command else { return None };
        let is_single = self.groups.get(&deliver.group)?.get(Setting::SingleActive) == 1;
        let nothing = Some(Outcome::Delivered { count: 0, too_large: None });

        match (deliver.grant, self.terms(deliver.group, deliver.member).role) {
            (Grant::Take(_), _) => self
                .conflict(deliver.group, None, if is_single { Role::Sole } else { Role::Consumer })
                .map(Outcome::Refused),
            (Grant::Pull { .. }, Role::Passive) => None,
            (_, Role::Passive | Role::Lock) => nothing,
            _ if is_single && *self.consumers(deliver.group).first()? != deliver.member => {
                self.reach("deliver to an inactive consumer");
                nothing
            }
            _ => None,
        }
    }

    pub(super) fn terms(&self, group: GroupId, member: MemberId) -> MemberTerms {
        self.roles.joins.get(&(group, member)).map(|(_, terms)| *terms).unwrap_or_default()
    }

    pub(super) fn note_use(&mut self, group: GroupId) {
        self.roles.used_at.insert(self.groups[&group].topic, self.lease_time());
    }

    /// Call this before a member ends or is canceled.
    pub(super) fn note_departure(&mut self, group: GroupId, member: MemberId) {
        if !self.groups.get(&group).is_some_and(|found| found.members.contains_key(&member)) {
            return;
        }

        let is_last = self.consumers(group) == [member];
        if is_last {
            self.note_use(group);
        }
        let is_abandoned = is_last && self.topic_of(group).settings.get(Setting::AutoDelete) == 1;
        if is_abandoned || self.terms(group, member).role == Role::Lock {
            self.reach(if is_abandoned { "last consumer ended" } else { "lock ended" });
            self.roles.ended.insert(self.groups[&group].topic);
        }
    }

    /// Starts the lifetime of a topic that the last command created, and deletes the topics that it ended.
    pub(super) fn follow_lifetimes(&mut self) -> Verdict {
        let now = self.lease_time();
        self.roles.used_at.entry(self.last_topic).or_insert(now);

        for topic in std::mem::take(&mut self.roles.ended) {
            self.delete_incarnation(topic, &implied(&Outcome::TopicDeleted { topic: Some(topic) }))?;
        }
        Ok(())
    }

    fn conflict(&self, group: GroupId, secret_hash: Option<u64>, role: Role) -> Option<Refusal> {
        for (&member, &hash) in &self.groups[&group].members {
            if self.terms(group, member).role == Role::Lock && Some(hash) != secret_hash {
                return Some(Refusal::Locked { group, member });
            }
        }

        let is_rival =
            |member: &MemberId| role != Role::Passive && [role, self.terms(group, *member).role].contains(&Role::Sole);
        self.consumers(group).into_iter().find(is_rival).map(|member| Refusal::ConsumerConflict { group, member })
    }

    /// A group's consumers, oldest first.
    fn consumers(&self, group: GroupId) -> Vec<MemberId> {
        let mut members: Vec<_> = self.groups[&group].members.keys().copied().collect();
        members.retain(|member| matches!(self.terms(group, *member).role, Role::Consumer | Role::Sole));
        members.sort_by_key(|member| self.roles.joins.get(&(group, *member)).map(|(index, _)| *index));
        members
    }
}

/// The result of a step that a command includes without reporting it.
const fn implied(outcome: &Outcome) -> Seen<'_> {
    Seen { outcome, effects: Vec::new() }
}
