//! Model of groups and members: join, leave, session loss, resume and group deletion.

use super::ends::Failure;
use super::take::granted_to;
use super::{Fate, Group, Model, Obligation, Seen, Topic, Verdict, allowed};
use mortarmq_delivery::DropReason;
use mortarmq_shard::command::{CreateGroup, EndMember, JoinGroup, ResumeMember};
use mortarmq_shard::{Outcome, Refusal, Setting, StartPolicy};
use mortarmq_types::{GroupId, MemberId, Partition, TopicIncarnation};
use std::collections::btree_map::Entry;

impl Model {
    pub(super) fn create_group(&mut self, create: &CreateGroup, seen: &Seen<'_>) -> Verdict {
        let Some(topic) = self.topics.get(&create.topic) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        };
        if let Some(group) = self.group_of(create.topic, &create.group) {
            return seen.expect(&Outcome::GroupDeclared { group, existed: true });
        }
        if topic.holds_dead_letters() && create.settings.get(Setting::MaxAttempts).is_some_and(|most| most != 0) {
            return seen.expect(&Outcome::Refused(Refusal::DeadLetterAttempts));
        }
        if create.settings.is_exclusive() && self.has_priorities(create.topic) {
            return seen.expect(&Outcome::Refused(Refusal::PriorityExclusive));
        }
        let settings = self.defaults().new_group(&topic.settings, &create.group, &create.settings);
        let partitions = obligations(topic, &create.start);
        let group = self.add_group(create.topic, create.group.clone(), settings, partitions);
        self.reach("group created without a member");
        seen.expect(&Outcome::GroupDeclared { group, existed: false })
    }

    pub(super) fn join(&mut self, join: &JoinGroup, seen: &Seen<'_>) -> Verdict {
        if join.group.is_empty() {
            allowed!(matches!(seen.outcome, Outcome::Refused(Refusal::Name(_))), "a group has a name");
            return Ok(());
        }
        let Some(topic) = self.topics.get(&join.topic) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        };
        if join.member == MemberId::ZERO {
            allowed!(matches!(seen.outcome, Outcome::Refused(_)), "nobody is member 0");
            return Ok(());
        }
        let found = self.group_of(join.topic, &join.group);
        if let Some(group) = found.map(|id| &self.groups[&id]) {
            if !group.members.contains_key(&join.member) && granted_to(group, join.member).is_some() {
                return seen.expect(&Outcome::Refused(Refusal::UnknownMember));
            }
            let is_other_type = join.settings.get(Setting::Type).unwrap_or(0) != group.get(Setting::Type);
            if is_other_type || join.settings.values.iter().any(|(setting, value)| group.get(*setting) != *value) {
                allowed!(
                    matches!(seen.outcome, Outcome::Refused(Refusal::GroupMismatch { .. })),
                    "its settings are others"
                );
                return Ok(());
            }
        } else if topic.holds_dead_letters() && join.settings.get(Setting::MaxAttempts).is_some_and(|most| most != 0) {
            return seen.expect(&Outcome::Refused(Refusal::DeadLetterAttempts));
        }
        if join.settings.is_exclusive() && self.has_priorities(join.topic) {
            return seen.expect(&Outcome::Refused(Refusal::PriorityExclusive));
        }
        let settings = self.defaults().new_group(&topic.settings, &join.group, &join.settings);
        let partitions = obligations(topic, &join.start);
        let group = found.unwrap_or_else(|| self.add_group(join.topic, join.group.clone(), settings, partitions));
        self.note_consumer(group);
        let members = &mut self.groups.get_mut(&group).expect("found or made").members;
        if let Entry::Vacant(place) = members.entry(join.member) {
            place.insert(join.secret_hash);
            self.rebalance(group);
        }
        self.note_subscribed(group, join.member);
        seen.expect(&Outcome::Joined { group, member: join.member })
    }

    fn note_subscribed(&mut self, group: GroupId, member: MemberId) {
        let index = if self.defaults().apply_version < 3 { 0 } else { self.commit_index };
        self.subscribed_at.insert((group, member), index);
    }

    /// Ends a member's live leases, as `consumer_lost` if it vanished and otherwise as `released`. Leases that follow another of
    /// their key are released with it and are not charged an attempt.
    pub(super) fn end_member(&mut self, end: &EndMember, seen: &Seen<'_>) -> Verdict {
        self.note_departure(end.group, end.member);
        let Some(group) = self.groups.get_mut(&end.group) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownGroup));
        };
        self.pulled.remove(&(end.group, end.member));
        if group.members.remove(&end.member).is_none() {
            return seen.expect(&Outcome::Refused(Refusal::UnknownMember));
        }
        group.reserved = group.reserved.filter(|(member, _)| *member != end.member);
        group.idle_since = self.time;
        let failure = if end.lost { Failure::Lost } else { Failure::GivenBack };
        for number in 0..self.groups[&end.group].partitions.len() {
            while let Some((seq, _)) = self.first_held(end.group, number, end.member) {
                self.fail(end.group, number, seq, failure, "");
            }
        }
        self.rebalance(end.group);
        seen.expect(&Outcome::Done)
    }

    pub(super) fn first_held(&self, group: GroupId, number: usize, member: MemberId) -> Option<(u64, super::Lease)> {
        self.groups[&group].partitions[number].leases().find(|(_, lease)| lease.member == member)
    }

    pub(super) fn resume(&mut self, resume: &ResumeMember, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        if resume.subscribed_at.is_some() && active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }
        if !self.topics.contains_key(&resume.topic) {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        }
        let knows = |group: &Group| group.members.get(&resume.member) == Some(&resume.secret_hash);
        match self.group_of(resume.topic, &resume.group).filter(|id| knows(&self.groups[id])) {
            Some(group) => {
                match resume.subscribed_at {
                    Some(index) if index.get() < self.subscribed_at[&(group, resume.member)] => {
                        return seen.expect(&Outcome::Refused(Refusal::UnknownMember));
                    }
                    Some(_) => {}
                    None => self.note_subscribed(group, resume.member),
                }
                if self.groups[&group]
                    .partitions
                    .iter()
                    .any(|part| part.leases().any(|(_, it)| it.member == resume.member))
                {
                    self.reach("resume with deliveries out");
                }
                seen.expect(&Outcome::Joined { group, member: resume.member })
            }
            None => seen.expect(&Outcome::Refused(Refusal::UnknownMember)),
        }
    }

    pub(super) fn delete_group(&mut self, id: GroupId, seen: &Seen<'_>) -> Verdict {
        let Some(group) = self.groups.get(&id) else { return seen.expect(&Outcome::Refused(Refusal::UnknownGroup)) };
        if group.name == "default" && self.topic_of(id).holds_dead_letters() {
            return seen.expect(&Outcome::Refused(Refusal::DeadLetterGroup));
        }
        let dropped = self.end_group(id);
        seen.expect(&Outcome::Repositioned { replayed: 0, dropped, is_partial: false })
    }

    /// Deletes a group and drops all its unsettled messages.
    pub(super) fn end_group(&mut self, id: GroupId) -> u64 {
        let mut dropped = 0;
        self.group_went = true;
        let mut group = self.groups.remove(&id).expect("the caller found it");
        if self.defaults().apply_version >= 3
            && let Some(topic) = self.topics.get_mut(&group.topic)
        {
            for messages in &mut topic.partitions {
                messages.abandoned_below = messages.last() + 1;
            }
        }
        for obligation in &mut group.partitions {
            if obligation.leases().next().is_some() {
                self.reach("deletion while leased");
            }
            for pair in obligation.pairs.values_mut().filter(|pair| pair.open.is_some()) {
                pair.end(Fate::Dropped(DropReason::GroupDeleted));
                dropped += 1;
            }
        }
        dropped
    }

    pub(crate) fn group_of(&self, topic: TopicIncarnation, group_name: &str) -> Option<GroupId> {
        self.groups.iter().find(|(_, group)| group.topic == topic && group.name == group_name).map(|(id, _)| *id)
    }
}

pub(super) fn obligations(topic: &Topic, start: &StartPolicy) -> Vec<Obligation> {
    let of = |number: usize, messages: &super::Messages| {
        let next = messages.last() + 1;
        let first = match start {
            StartPolicy::Earliest => 1,
            StartPolicy::Latest => next,
            StartPolicy::At(places) => {
                let named = places.iter().find(|(partition, _)| *partition == Partition::from_index(number));
                named.map_or(1, |(_, seq)| seq.get().clamp(1, next))
            }
        };
        Obligation::new(first.max(messages.kept_from), messages.last())
    };
    topic.partitions.iter().enumerate().map(|(number, messages)| of(number, messages)).collect()
}
