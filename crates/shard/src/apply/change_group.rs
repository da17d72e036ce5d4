//! `ChangeGroup`: changes a group's settings from this command on.
//!
//! Existing leases are unaffected; attempts, backoff and limits are read when next needed. Changing the order or fairness costs one step per
//! offered, unsettled message and continues in later batches (see `follow_rules` in the delivery crate).

use super::reposition;
use crate::command::ChangeGroup;
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::rule::Rule;
use crate::settings::{GroupSettings, Setting, SettingsPatch, Source};
use crate::state::State;
use mortarmq_types::{GroupId, Mutant, Partition, TopicIncarnation};

pub(super) fn apply(state: &mut State, change: &ChangeGroup, effects: &mut Vec<Effect>) -> Outcome {
    let Some(group) = state.groups.get(&change.group) else { return Outcome::Refused(Refusal::UnknownGroup) };
    let other = |(setting, _): &&(Setting, u64)| setting.is_fixed() || *setting == Setting::Partitions;
    if let Some((fixed, _)) = change.settings.values.iter().find(other) {
        return Outcome::Refused(Refusal::Fixed { key: fixed.key() });
    }
    if Mutant::OrderChangeRefused.is_on() && change.settings.get(Setting::Order).is_some() {
        return Outcome::Refused(Refusal::Fixed { key: Setting::Order.key() });
    }
    if group.assignment.is_some() && change.settings.get(Setting::SingleActive) == Some(1) {
        return Outcome::Refused(Refusal::SingleActiveExclusive);
    }
    let has_limit = change.settings.get(Setting::MaxAttempts).is_some_and(|attempts| attempts != 0);
    if has_limit && state.topics[&group.topic].holds_dead_letters() {
        return Outcome::Refused(Refusal::DeadLetterAttempts);
    }
    if let Err(error) = change.settings.check_for_group_of(&state.topics[&group.topic].name) {
        return Outcome::Refused(error.into());
    }
    let expires = change.settings.get(Setting::ExpireIdleMs).is_some_and(|after_ms| after_ms != 0);
    if expires && !group.counts(&state.topics[&group.topic]) {
        return Outcome::Refused(Refusal::DeadLetterGroup);
    }

    let settings = state.changed_settings(group, &change.settings);
    store(state, vec![(change.group, settings)], effects);
    Outcome::Changed
}

/// Passes a topic's changed settings on to the groups that inherit them.
pub(super) fn follow_topic(state: &mut State, topic: TopicIncarnation, effects: &mut Vec<Effect>) {
    let groups = state.topics[&topic].groups.values();
    let resolved = groups.map(|id| (*id, state.changed_settings(&state.groups[id], &SettingsPatch::default())));
    let changes = resolved.filter(|(id, settings)| state.groups[id].settings != *settings).collect();
    store(state, changes, effects);
}

/// Puts the settings of existing groups into effect. They share the steps of one command.
fn store(state: &mut State, changes: Vec<(GroupId, GroupSettings)>, effects: &mut Vec<Effect>) {
    let mut left = reposition::left_of(changes.iter().map(|(id, _)| state.groups[id].partitions.made().count()).sum());
    for (id, settings) in changes {
        let rules = settings.rules();
        let group = state.group_mut(id).expect("looked up by the caller");
        let has_new_expiry = expiry(&group.settings) != expiry(&settings);
        group.settings = settings;

        let partitions: Vec<usize> = group.partitions.made().map(|(number, _)| number).collect();
        for number in partitions {
            let group = state.group_mut(id).expect("looked up by the caller");
            group.partitions.make(number).follow_rules(&rules, &mut left);
            state.retime(id, Partition::from_index(number));
        }

        // Empty receives are logged only as often as the old expiry required, so a group that polls may seem idle.
        if has_new_expiry && state.has(Rule::NewExpiryRestartsIdle) {
            state.restart_idle(id);
        } else {
            state.retime_idle(id);
        }

        // The new limits may allow more deliveries, and the session timeout may have changed.
        effects.push(Effect::GroupChanged(id));
        effects.push(Effect::GroupProgressed(id));
    }
}

fn expiry(settings: &GroupSettings) -> (u64, Source) {
    (settings.get(Setting::ExpireIdleMs), settings.source(Setting::ExpireIdleMs))
}
