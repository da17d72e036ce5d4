//! Model of groups and members: join, leave, session loss, resume and group deletion.

use super::ends::Failure;
use super::take::granted_to;
use super::{Fate, Model, Obligation, Path, Seen, Topic, Verdict, allowed};
use mortarmq_delivery::DropReason;
use mortarmq_shard::command::{CreateGroup, EndMember, JoinGroup, ResumeMember};
use mortarmq_shard::{Outcome, Refusal, Setting, StartPolicy};
use mortarmq_types::{MemberId, Partition, PathId, TopicIncarnation};
use std::collections::btree_map::Entry;

impl Model {
    pub(super) fn create_group(&mut self, create: &CreateGroup, seen: &Seen<'_>) -> Verdict {
        let Some(topic) = self.topics.get(&create.topic) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        };
        if let Some(path) = self.path_of(create.topic, &create.group) {
            return seen.expect(&Outcome::GroupDeclared { path, existed: true });
        }
        if topic.holds_dead_letters() && create.settings.get(Setting::MaxAttempts).is_some_and(|most| most != 0) {
            return seen.expect(&Outcome::Refused(Refusal::DeadLetterAttempts));
        }
        if create.settings.is_exclusive() && self.has_priorities(create.topic) {
            return seen.expect(&Outcome::Refused(Refusal::PriorityExclusive));
        }
        let settings = self.defaults().new_group(&topic.settings, &create.group, &create.settings);
        let partitions = obligations(topic, &create.start);
        let path = self.add_path(create.topic, create.group.clone(), settings, partitions);
        self.reach("group created without a member");
        seen.expect(&Outcome::GroupDeclared { path, existed: false })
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
        let found = self.path_of(join.topic, &join.group);
        if let Some(path) = found.map(|id| &self.paths[&id]) {
            if !path.members.contains_key(&join.member) && granted_to(path, join.member).is_some() {
                return seen.expect(&Outcome::Refused(Refusal::UnknownMember));
            }
            let is_other_type = join.settings.get(Setting::Type).unwrap_or(0) != path.get(Setting::Type);
            if is_other_type || join.settings.values.iter().any(|(setting, value)| path.get(*setting) != *value) {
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
        let path = found.unwrap_or_else(|| self.add_path(join.topic, join.group.clone(), settings, partitions));
        self.note_consumer(path);
        let members = &mut self.paths.get_mut(&path).expect("found or made").members;
        if let Entry::Vacant(place) = members.entry(join.member) {
            place.insert(join.secret_hash);
            self.rebalance(path);
        }
        self.note_subscribed(path, join.member);
        seen.expect(&Outcome::Joined { path, member: join.member })
    }

    fn note_subscribed(&mut self, path: PathId, member: MemberId) {
        let index = if self.defaults().apply_version < 3 { 0 } else { self.commit_index };
        self.subscribed_at.insert((path, member), index);
    }

    /// Ends a member's live leases, as `consumer_lost` if it vanished and otherwise as `released`. Leases that follow another of
    /// their key are released with it and are not charged an attempt.
    pub(super) fn end_member(&mut self, end: &EndMember, seen: &Seen<'_>) -> Verdict {
        self.note_departure(end.path, end.member);
        let Some(path) = self.paths.get_mut(&end.path) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownGroup));
        };
        self.pulled.remove(&(end.path, end.member));
        if path.members.remove(&end.member).is_none() {
            return seen.expect(&Outcome::Refused(Refusal::UnknownMember));
        }
        path.reserved = path.reserved.filter(|(member, _)| *member != end.member);
        path.idle_since = self.time;
        let failure = if end.lost { Failure::Lost } else { Failure::GivenBack };
        for number in 0..self.paths[&end.path].partitions.len() {
            while let Some((seq, _)) = self.first_held(end.path, number, end.member) {
                self.fail(end.path, number, seq, failure, "");
            }
        }
        self.rebalance(end.path);
        seen.expect(&Outcome::Done)
    }

    pub(super) fn first_held(&self, path: PathId, number: usize, member: MemberId) -> Option<(u64, super::Lease)> {
        self.paths[&path].partitions[number].leases().find(|(_, lease)| lease.member == member)
    }

    pub(super) fn resume(&mut self, resume: &ResumeMember, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        if resume.subscribed_at.is_some() && active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }
        if !self.topics.contains_key(&resume.topic) {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        }
        let knows = |path: &Path| path.members.get(&resume.member) == Some(&resume.secret_hash);
        match self.path_of(resume.topic, &resume.group).filter(|id| knows(&self.paths[id])) {
            Some(path) => {
                match resume.subscribed_at {
                    Some(index) if index.get() < self.subscribed_at[&(path, resume.member)] => {
                        return seen.expect(&Outcome::Refused(Refusal::UnknownMember));
                    }
                    Some(_) => {}
                    None => self.note_subscribed(path, resume.member),
                }
                if self.paths[&path]
                    .partitions
                    .iter()
                    .any(|part| part.leases().any(|(_, it)| it.member == resume.member))
                {
                    self.reach("resume with deliveries out");
                }
                seen.expect(&Outcome::Joined { path, member: resume.member })
            }
            None => seen.expect(&Outcome::Refused(Refusal::UnknownMember)),
        }
    }

    pub(super) fn delete_group(&mut self, id: PathId, seen: &Seen<'_>) -> Verdict {
        let Some(path) = self.paths.get(&id) else { return seen.expect(&Outcome::Refused(Refusal::UnknownGroup)) };
        if path.group == "default" && self.topic_of(id).holds_dead_letters() {
            return seen.expect(&Outcome::Refused(Refusal::DeadLetterGroup));
        }
        let dropped = self.end_group(id);
        seen.expect(&Outcome::Moved { replayed: 0, dropped, is_partial: false })
    }

    /// Deletes a group and drops all its unsettled messages.
    pub(super) fn end_group(&mut self, id: PathId) -> u64 {
        let mut dropped = 0;
        self.group_went = true;
        let mut path = self.paths.remove(&id).expect("the caller found it");
        if self.defaults().apply_version >= 3
            && let Some(topic) = self.topics.get_mut(&path.topic)
        {
            for messages in &mut topic.partitions {
                messages.abandoned_below = messages.last() + 1;
            }
        }
        for obligation in &mut path.partitions {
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

    pub(crate) fn path_of(&self, topic: TopicIncarnation, group: &str) -> Option<PathId> {
        self.paths.iter().find(|(_, path)| path.topic == topic && path.group == group).map(|(id, _)| *id)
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
