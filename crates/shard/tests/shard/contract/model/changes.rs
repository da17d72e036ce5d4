//! Model of changes to topic, group and cluster settings, of adding partitions, and of idle group expiry.

use super::links::retention_refusal;
use super::priority::partitions_refusal;
use super::{Messages, Model, Obligation, Seen, Stands, Topic, Verdict, allowed};
use mortarmq_shard::command::{ChangeGroup, ChangeTopic};
use mortarmq_shard::{Applied, DefaultsPatch, Effect, GroupSettings, Outcome, Refusal, Setting, SettingsPatch};
use mortarmq_types::{GroupId, TopicIncarnation};

impl Model {
    pub(super) fn change_topic(&mut self, change: &ChangeTopic, seen: &Seen<'_>) -> Verdict {
        if !self.topics.contains_key(&change.topic) {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        }
        let reasons = self.change_refusals(change.topic, &change.settings);
        if !reasons.is_empty() {
            return self.refuse_link(seen, &reasons);
        }
        self.set_topic_settings(change.topic, &change.settings);
        seen.expect(&Outcome::Changed)
    }

    pub(super) fn set_topic_settings(&mut self, id: TopicIncarnation, patch: &SettingsPatch) {
        let dead_letters = self.topic_named(&format!("$dlq.{}", self.topics[&id].name));
        let settings = self.defaults().changed_topic(&self.topics[&id].settings, patch);
        let topic = self.topics.get_mut(&id).expect("the caller found it");
        topic.settings = settings;
        let by = [Setting::RetentionMs, Setting::RetentionBytes, Setting::KeepSettled];
        topic.is_steady &= by.iter().all(|setting| patch.entry(*setting).is_none());
        let wanted = topic.settings.get(Setting::Partitions);
        for id in [Some(id), dead_letters].into_iter().flatten() {
            self.grow(id, wanted);
        }

        let groups: Vec<_> = self.groups.iter().filter(|(_, group)| group.topic == id).map(|(id, _)| *id).collect();
        for group in groups {
            if self.changed_settings(group, &SettingsPatch::default()) != self.groups[&group].settings {
                self.set_group_settings(group, &SettingsPatch::default());
                self.reach("group follows its topic");
            }
        }
    }

    fn changed_settings(&self, id: GroupId, patch: &SettingsPatch) -> GroupSettings {
        let group = &self.groups[&id];
        self.defaults().changed_group(&self.topics[&group.topic].settings, &group.name, &group.settings, patch)
    }

    /// Adds partitions. Every group reads them from their first message.
    fn grow(&mut self, id: TopicIncarnation, wanted: u64) {
        let count = usize::try_from(wanted).expect("small");
        let defaults = self.defaults().clone();
        let topic = self.topics.get_mut(&id).expect("the caller found it");
        if count == topic.partitions.len() {
            return;
        }
        let patch = SettingsPatch::of(vec![(Setting::Partitions, wanted)]);
        topic.settings = defaults.changed_topic(&topic.settings, &patch);
        topic.partitions.resize(count, Messages::new());
        let (mut under_load, mut has_groups) = (false, false);
        for group in self.groups.values_mut().filter(|group| group.topic == id) {
            under_load |= group.partitions.iter().any(|it| it.unsettled().next().is_some());
            has_groups = true;
            group.partitions.resize(count, Obligation::new(1, 0));
        }
        if has_groups && under_load {
            self.reach("partition added under load");
        }
        if self.links_from(id).next().is_some() {
            self.reach("partition added to a parent");
        }
    }

    pub(super) fn change_group(&mut self, change: &ChangeGroup, seen: &Seen<'_>) -> Verdict {
        let Some(group) = self.groups.get(&change.group) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownGroup));
        };
        let reasons = group_change_refusals(&self.topics[&group.topic], &group.name, &change.settings);
        if !reasons.is_empty() {
            return refused(seen, &reasons);
        }
        self.set_group_settings(change.group, &change.settings);
        seen.expect(&Outcome::Changed)
    }

    pub(super) fn set_group_settings(&mut self, id: GroupId, patch: &SettingsPatch) {
        let settings = self.changed_settings(id, patch);
        let version = self.defaults().apply_version;
        let group = self.groups.get_mut(&id).expect("the caller found it");

        let expiry = |of: &GroupSettings| (of.get(Setting::ExpireIdleMs), of.source(Setting::ExpireIdleMs));
        if version >= 3 && expiry(&group.settings) != expiry(&settings) {
            group.idle_since = self.time;
        }

        let keeps_order = group.keeps_order();
        group.settings = settings;
        let (mut leases, mut retries) = (false, false);
        for open in
            group.partitions.iter_mut().flat_map(|it| it.pairs.values_mut()).filter_map(|pair| pair.open.as_mut())
        {
            leases |= matches!(open.stands, Stands::Leased(_));
            retries |= matches!(open.stands, Stands::Scheduled { .. });
        }
        let gives_up_order = keeps_order && !group.keeps_order();
        let changes_order = keeps_order != group.keeps_order();
        if gives_up_order {
            group.give_up_order();
        }
        for (is_met, what) in [
            (leases, "setting changed while leases are live"),
            (retries, "setting changed while retries wait"),
            (leases && changes_order, "order changed while leases are live"),
        ] {
            if is_met {
                self.reach(what);
            }
        }
    }

    pub(super) fn change_defaults(&mut self, patch: &DefaultsPatch, seen: &Seen<'_>) -> Verdict {
        let mut defaults = self.defaults().clone();
        for (key, value) in &patch.values {
            defaults.set(*key, *value);
        }
        self.defaults = Some(defaults);
        self.note_idle_ms();
        self.reach("initial values changed");
        seen.expect(&Outcome::Changed)
    }

    /// A producer evicted under a shorter idle timeout stays evicted under a longer one.
    pub(super) fn note_idle_ms(&mut self) {
        let now = self.defaults().producer_idle_ms;
        self.idle_least_ms = Some(self.idle_least_ms.map_or(now, |least| least.min(now)));
    }

    /// The time at which an idle group expires.
    pub(crate) fn expires_at(&self, id: GroupId) -> Option<u64> {
        let group = &self.groups[&id];
        let after_ms = group.get(Setting::ExpireIdleMs);
        let is_book = group.name == "default" && self.topics[&group.topic].holds_dead_letters();
        let least_ms = if group.is_spared { 60_000 } else { 0 };
        (group.members.is_empty() && after_ms != 0 && !is_book && !group.is_paused)
            .then(|| group.idle_since + after_ms.max(least_ms))
    }

    /// Deletes the group that is most overdue for expiry, unless it has a live lease.
    pub(super) fn expire_idle(&mut self, applied: &Applied) -> Verdict {
        let expiries = self.groups.keys().filter_map(|id| Some((self.expires_at(*id)?, *id)));
        let mut due = expiries.min_by_key(|(at, id)| (*at, self.groups[id].topic));
        let is_leased = |id: GroupId| self.groups[&id].partitions.iter().any(|it| it.leases().next().is_some());
        if let Some((_, id)) = due.take_if(|(at, id)| *at <= self.time && is_leased(*id)) {
            self.groups.get_mut(&id).expect("it is due").idle_since = self.time;
            self.reach("idle group kept for a lease");
        }
        if let Some((_, id)) = due.take_if(|(at, id)| *at <= self.time && self.outlasts_expiry(*id)) {
            let group = self.groups.get_mut(&id).expect("it is due");
            group.idle_since = self.time;
            group.is_spared = true;
            self.reach("idle group kept for unfinished work");
        }
        let mut expected = Vec::new();
        if let Some((_, id)) = due.filter(|(due, _)| *due <= self.time) {
            let (topic, group_name) = (self.groups[&id].topic, self.groups[&id].name.clone());
            let dropped = self.end_group(id);
            expected.push(Effect::GroupExpired { topic, group: group_name, dropped });
            self.reach("group that nobody uses expires");
        }
        let found: Vec<_> = applied.effects.iter().filter(|it| matches!(it, Effect::GroupExpired { .. })).collect();
        allowed!(found == expected.iter().collect::<Vec<_>>(), "P4: expired {found:?}, expected {expected:?}");
        Ok(())
    }

    /// The reasons to reject a change of a topic's settings.
    pub(super) fn change_refusals(&self, id: TopicIncarnation, patch: &SettingsPatch) -> Vec<Refusal> {
        let topic = &self.topics[&id];
        let have = topic.partitions.len() as u64;
        let wanted = patch.get(Setting::Partitions).unwrap_or(have);
        let has_limit = patch.entry(Setting::MaxAttempts).is_some_and(|most| most != 0);
        let mut reasons = Vec::new();
        if patch.get(Setting::Type).is_some() {
            reasons.push(Refusal::Fixed { key: "type" });
        }
        reasons.extend(partitions_refusal(&topic.settings, patch));
        if topic.holds_dead_letters() && wanted != have {
            reasons.push(Refusal::DeadLetterPartitions);
        } else if wanted < have {
            reasons.push(Refusal::FewerPartitions { have, asked: wanted });
        }
        if topic.holds_dead_letters() && has_limit {
            reasons.push(Refusal::DeadLetterAttempts);
        }
        if let Some(retention_ms) = patch.get(Setting::RetentionMs) {
            reasons.extend(self.links_from(id).filter_map(|link| retention_refusal(retention_ms, link.delay_ms)));
        }
        reasons
    }
}

impl super::Group {
    /// Turns key ordering off: no message waits for its key, and ending one lease ends no other.
    fn give_up_order(&mut self) {
        for open in
            self.partitions.iter_mut().flat_map(|it| it.pairs.values_mut()).filter_map(|pair| pair.open.as_mut())
        {
            open.packed = false;
            if let Stands::Leased(lease) = &mut open.stands {
                lease.ordered = false;
            }
        }
    }
}

/// The reasons to reject a change of a group's settings.
pub(super) fn group_change_refusals(topic: &Topic, group: &str, patch: &SettingsPatch) -> Vec<Refusal> {
    let holds_dead_letters = topic.holds_dead_letters();
    let given = |setting: Setting| patch.get(setting);
    let mut reasons = Vec::new();
    for fixed in [Setting::Type, Setting::Partitions] {
        if given(fixed).is_some() {
            reasons.push(Refusal::Fixed { key: fixed.key() });
        }
    }
    if holds_dead_letters && given(Setting::MaxAttempts).is_some_and(|most| most != 0) {
        reasons.push(Refusal::DeadLetterAttempts);
    }
    if holds_dead_letters && group == "default" && given(Setting::ExpireIdleMs).is_some_and(|ms| ms != 0) {
        reasons.push(Refusal::DeadLetterGroup);
    }
    reasons
}

/// Checks that the command was rejected for one of `reasons` and changed nothing.
pub(super) fn refused(seen: &Seen<'_>, reasons: &[Refusal]) -> Verdict {
    let is_one = matches!(seen.outcome, Outcome::Refused(refusal) if reasons.contains(refusal));
    allowed!(is_one, "P2: had to be refused for one of {reasons:?}");
    Ok(())
}
