//! Resolves settings: the group, then the topic, then the cluster defaults, then the topic's preset.
//!
//! A group follows its topic. A topic takes the cluster defaults once, so that changing them cannot shorten the retention of every
//! topic. Before apply version 3, each topic and group held a plain copy of all values.

use super::values::{GroupTraits, Values};
use super::{Defaults, GroupSettings, Preset, Scope, Setting, SettingsPatch, Source, TopicSettings, UNSET};
use crate::queue::{QUEUE_GROUP, QUEUE_IN_FLIGHT};
use crate::rule::Rule;

impl Defaults {
    /// Whether settings have sources, and topics a preset.
    #[must_use]
    pub fn has_presets(&self) -> bool {
        self.has(Rule::Presets)
    }

    /// Whether the apply version in force has a setting.
    #[must_use]
    pub fn supports(&self, setting: Setting) -> bool {
        setting.rule().is_none_or(|rule| self.has(rule))
    }

    /// The cluster default of a setting, if the operator has set one.
    #[must_use]
    pub fn explicit(&self, setting: Setting) -> Option<u64> {
        let value = self.settings.get(setting);
        // Earlier apply versions recorded no source, but only an operator can have stored another value than the built-in one.
        (self.settings.source(setting) == Source::Cluster || value != setting.default_value()).then_some(value)
    }

    /// The value that a topic takes from its preset. It keeps that, even if a later apply version has another.
    #[must_use]
    pub fn preset_value(&self, preset: Preset, setting: Setting) -> u64 {
        let is_of_retries = matches!(setting, Setting::MaxAttempts | BASE | MAX);
        let follows_jobs = preset == Preset::Standard && is_of_retries && self.has(Rule::StandardRetriesAsJobs);
        if follows_jobs { Preset::Jobs } else { preset }.value_of(setting)
    }

    /// The settings of a new topic. `preset` applies unless the patch names one.
    #[must_use]
    pub fn new_topic(&self, preset: Preset, patch: &SettingsPatch) -> TopicSettings {
        if !self.has_presets() {
            return TopicSettings::new(&self.settings, patch);
        }

        let mut blank = TopicSettings::BUILD;
        let named = patch.get(Setting::Preset);
        let source =
            if named.is_some() && self.has(Rule::TopicsRecordNamedPreset) { Source::Topic } else { Source::Stored };
        blank.values.set(Setting::Preset, named.unwrap_or(preset as u64), source);
        let values = Setting::ALL.iter().map(|setting| (*setting, patch.get(*setting).unwrap_or(UNSET))).collect();
        let mut settings = self.changed_topic(&blank, &SettingsPatch::of(values));
        settings.change_queue(patch);

        // A queue of RabbitMQ delivers in the order of arrival, which a cluster default must not break.
        if settings.preset() == Preset::Amqp && settings.source(Setting::Partitions) == Source::Cluster {
            settings.values.set(Setting::Partitions, 1, Source::Preset);
        }

        if let Some(max_priority @ 1..) = patch.get(Setting::MaxPriority) {
            settings.values.set(Setting::MaxPriority, max_priority, Source::Topic);
            settings.values.set(Setting::Partitions, max_priority + 1, Source::Topic);
        }
        settings
    }

    /// Removes the order and backoff that SQS gives a new queue only to override cluster defaults, if there are none. Its group `default`
    /// has the same values without them, and its named groups get their own.
    pub fn omit_overrides(&self, patch: &mut SettingsPatch) {
        let has_default = [Setting::Order, BASE, MAX].into_iter().any(|setting| self.explicit(setting).is_some());
        if self.has(Rule::SqsOmitsOverrides) && !has_default && patch.get(Setting::Preset).is_none() {
            patch.values.retain(|entry| !matches!(entry, (Setting::Order | BASE, 0)));
        }
    }

    /// The settings of a topic after a change.
    #[must_use]
    pub fn changed_topic(&self, topic: &TopicSettings, patch: &SettingsPatch) -> TopicSettings {
        if !self.has_presets() {
            return TopicSettings::new(topic, patch);
        }

        let mut changed = topic.clone();
        changed.change_queue(patch);

        let values = &mut changed.values;
        for &(setting, value) in patch.values.iter().filter(|(setting, _)| !setting.is_of_queue()) {
            match (value, self.explicit(setting)) {
                (UNSET, Some(default)) => values.set(setting, default, Source::Cluster),
                (UNSET, None) => values.set(setting, self.preset_value(topic.preset(), setting), Source::Preset),
                _ => values.set(setting, value, Source::Topic),
            }
        }

        if topic.preset().is_simple() {
            // Without a backoff, a default attempt limit would dead-letter every message during the briefest outage.
            if values.source(Setting::MaxAttempts) == Source::Cluster
                && values.get(Setting::MaxAttempts) != 0
                && values.source(BASE) == Source::Preset
            {
                values.set(BASE, BASE.default_value(), Source::Cluster);
            }
            fill_simple(values, false);
        }
        changed
    }

    /// The settings of a new group.
    #[must_use]
    pub fn new_group(&self, topic: &TopicSettings, name: &str, patch: &SettingsPatch) -> GroupSettings {
        if !self.has_presets() {
            return GroupSettings::new(topic, patch);
        }

        // Programs that name a group and no preset were written when every such group had key order.
        let is_ordered = topic.preset() == Preset::Simple && !topic.has_named_preset() && name != QUEUE_GROUP;
        let traits = GroupTraits {
            is_ordered: is_ordered && self.has(Rule::NamedGroupsKeepKeyOrder),
            exempts_retries: self.has(Rule::RetriesAreExempt),
            caps_hot_keys: self.has(Rule::HotKeysAreCapped),
            ..GroupTraits::default()
        };

        let blank = GroupSettings { values: TopicSettings::BUILD.values, traits };
        resolve_group(topic, name, blank, |setting| Some((patch.get(setting)?, Source::Group)))
    }

    /// The settings of a group after a change. After a change of its topic, the patch is empty.
    #[must_use]
    pub fn changed_group(
        &self,
        topic: &TopicSettings,
        name: &str,
        group: &GroupSettings,
        patch: &SettingsPatch,
    ) -> GroupSettings {
        if !self.has_presets() {
            return GroupSettings { values: group.values.stored(patch), traits: group.traits };
        }

        resolve_group(topic, name, group.clone(), |setting| match (patch.entry(setting), group.source(setting)) {
            (Some(UNSET), _) | (None, Source::Topic | Source::Cluster | Source::Preset) => None,
            (Some(value), _) => Some((value, Source::Group)),
            (None, source @ (Source::Group | Source::Stored)) => Some((group.get(setting), source)),
        })
    }
}

fn resolve_group(
    topic: &TopicSettings,
    name: &str,
    GroupSettings { mut values, traits }: GroupSettings,
    own: impl Fn(Setting) -> Option<(u64, Source)>,
) -> GroupSettings {
    for &setting in Setting::ALL.iter().filter(|setting| setting.scope() == Scope::Group) {
        let (value, source) = own(setting).unwrap_or_else(|| inherited(topic, name, setting));
        values.set(setting, value, source);
    }

    if topic.preset().is_simple() {
        fill_simple(&mut values, traits.is_ordered);
    }
    GroupSettings { values, traits }
}

fn inherited(topic: &TopicSettings, group: &str, setting: Setting) -> (u64, Source) {
    let is_queue = group == QUEUE_GROUP;
    match (setting, topic.source(setting)) {
        (Setting::Type | Setting::KeepLatest, _) => (0, Source::Preset),
        // An expiry that is meant for temporary groups must not delete the topic's backlog.
        (Setting::ExpireIdleMs, _) if is_queue => (0, Source::Preset),
        (Setting::MaxInFlight, Source::Preset) if is_queue && topic.preset() == Preset::Simple => {
            (QUEUE_IN_FLIGHT, Source::Preset)
        }
        (_, Source::Stored) => (topic.get(setting), Source::Topic),
        (_, source) => (topic.get(setting), source),
    }
}

/// Gives the unset settings their values in the presets `simple` and `amqp`.
fn fill_simple(values: &mut Values, is_ordered: bool) {
    // Either backoff setting alone would have no effect with the other at 0.
    let is_set = |half| values.source(half) != Source::Preset && values.get(half) != 0;
    let backs_off = is_ordered || is_set(BASE) || is_set(MAX);
    let backoff = [BASE, MAX].map(|half| (half, if backs_off { half.default_value() } else { 0 }));

    for (setting, value) in [(Setting::Order, is_ordered.into()), (Setting::MaxAttempts, 0)].into_iter().chain(backoff)
    {
        if values.source(setting) == Source::Preset {
            values.set(setting, value, Source::Preset);
        }
    }
}

const BASE: Setting = Setting::RetryBackoffBaseMs;
const MAX: Setting = Setting::RetryBackoffMaxMs;

#[cfg(test)]
mod tests {
    use super::{Defaults, Preset, Setting, SettingsPatch, Source, UNSET};
    use crate::DefaultKey;

    const CURRENT: Defaults = Defaults { apply_version: 3, ..Defaults::BUILD };

    fn patch(setting: Setting, value: u64) -> SettingsPatch {
        SettingsPatch::of(vec![(setting, value)])
    }

    #[test]
    fn nearest_explicit_value_wins() {
        let setting = Setting::MaxAttempts;
        let choices = [UNSET, 0, 5, 7];
        for (preset, fallback) in [(Preset::Standard, 5), (Preset::Simple, 0)] {
            for case in 0..64 {
                let [of_group, of_topic, of_cluster] = [1, 4, 16].map(|digit: usize| choices[case / digit % 4]);
                let mut defaults = CURRENT;
                defaults.set(DefaultKey::Setting(setting), of_cluster);
                let topic = defaults.new_topic(preset, &patch(setting, of_topic));
                let group = defaults.new_group(&topic, "g", &patch(setting, of_group));

                let levels = [(of_group, Source::Group), (of_topic, Source::Topic), (of_cluster, Source::Cluster)];
                let expected = levels.into_iter().find(|level| level.0 != UNSET).unwrap_or((fallback, Source::Preset));
                assert_eq!((group.get(setting), group.source(setting)), expected, "{preset:?} {levels:?}");
            }
        }
    }

    #[test]
    fn p8_named_group_has_key_order_unless_a_preset_was_named() {
        let values = |defaults: &Defaults, topic: SettingsPatch, group: &str| {
            let topic = defaults.new_topic(Preset::Simple, &topic);
            let created = defaults.new_group(&topic, group, &SettingsPatch::default());
            let group = Defaults { apply_version: 4, ..CURRENT }.changed_group(
                &topic,
                group,
                &created,
                &SettingsPatch::default(),
            );
            [Setting::Order, Setting::RetryBackoffBaseMs, Setting::MaxAttempts].map(|setting| group.get(setting))
        };
        let upgraded = Defaults { apply_version: 4, ..CURRENT };

        assert_eq!(values(&upgraded, SettingsPatch::default(), "billing"), [1, 1000, 0]);
        assert_eq!(values(&upgraded, patch(Setting::Order, 0), "billing"), [0, 1000, 0]);
        assert_eq!(values(&upgraded, patch(Setting::Preset, Preset::Simple as u64), "billing"), [0, 0, 0]);
        assert_eq!(values(&upgraded, SettingsPatch::default(), "default"), [0, 0, 0]);
        assert_eq!(values(&CURRENT, SettingsPatch::default(), "billing"), [0, 0, 0]);

        let mut of_sqs = SettingsPatch::of(vec![(Setting::RetryBackoffBaseMs, 0), (Setting::Order, 0)]);
        upgraded.omit_overrides(&mut of_sqs);
        assert_eq!(values(&upgraded, of_sqs.clone(), "billing"), [1, 1000, 0]);
        assert_eq!(values(&upgraded, of_sqs, "default"), [0, 0, 0]);
    }

    #[test]
    fn default_retention_is_not_inferred() {
        let week = patch(Setting::RetentionMs, Setting::RetentionMs.default_value());
        let explicit = CURRENT.new_topic(Preset::Standard, &week);

        assert!(!explicit.has_default_retention());
        assert!(CURRENT.changed_topic(&explicit, &patch(Setting::RetentionMs, UNSET)).has_default_retention());
        assert!(!Defaults::BUILD.new_topic(Preset::Standard, &SettingsPatch::default()).has_default_retention());
    }
}
