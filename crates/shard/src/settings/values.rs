//! The effective settings of a topic or group, each with its source.

use std::sync::Arc;

use mortarmq_delivery::{FairRules, GroupRules, Order, Uniqueness};
use serde_json::Value;

use super::{Range, Setting, SettingsPatch};

/// The values of the settings that nobody sets. The discriminant is the value of [`Setting::Preset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// Order by key, and retries as in `Jobs`. Before apply version 6, it had five attempts.
    Standard = 0,
    /// No order, no attempt limit and no backoff.
    Simple = 1,
    /// As a queue of RabbitMQ: like `Simple`, with one partition that keeps each message exactly until it is settled.
    Amqp = 2,
    /// For background jobs: no order, keys that take turns, and retries for about a day. It needs apply version 4.
    Jobs = 3,
}

impl Preset {
    /// The value of an unset setting. If the preset is simple, `resolve` replaces the order, attempts and backoff.
    #[must_use]
    pub const fn value_of(self, setting: Setting) -> u64 {
        match (self, setting, setting.range()) {
            (Self::Amqp, Setting::Partitions | Setting::Overflow, _) => 1,
            (Self::Amqp, Setting::RetentionMs | Setting::KeepSettled, _) => 0,
            (Self::Amqp, Setting::MaxMessageBytes | Setting::MaxPassedOver, Range::Between(_, most)) => most,
            (Self::Amqp, Setting::DeadLetterRetentionMs, _) => 86_400_000,
            (Self::Jobs, Setting::Order, _) => 0,
            (Self::Jobs, Setting::Fair, _) => 1,
            (Self::Jobs, Setting::MaxAttempts, _) => 40,
            (Self::Jobs, Setting::RetryBackoffBaseMs, _) => 2000,
            (Self::Jobs, Setting::RetryBackoffMaxMs, _) => 3_600_000,
            _ => setting.default_value(),
        }
    }

    /// Whether it has no attempt limit and no backoff.
    pub(super) const fn is_simple(self) -> bool {
        matches!(self, Self::Simple | Self::Amqp)
    }
}

/// The origin of an effective value. The discriminant is stored in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// It dates from before apply version 3, which recorded no sources. It counts as set on the topic or group that has it.
    Stored = 0,
    /// Nobody set it.
    Preset = 1,
    /// The cluster defaults set it.
    Cluster = 2,
    /// The topic sets it.
    Topic = 3,
    /// The group sets it.
    Group = 4,
}

impl Source {
    /// The name in responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Preset => "preset",
            Self::Cluster => "cluster",
            Self::Topic => "topic",
            Self::Group => "group",
        }
    }
}

/// The settings of one topic, which include those that its groups inherit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    pub(crate) values: Values,
    /// The settings of [`Setting::OF_QUEUE`] that the topic sets, if there are any.
    pub(crate) queue: Option<Arc<SettingsPatch>>,
}

impl TopicSettings {
    /// The built-in defaults.
    pub const BUILD: Self = {
        let mut numbers = [0; COUNT];
        let mut sources = [Source::Stored; COUNT];
        let mut place = 0;
        while place < COUNT {
            numbers[place] = Setting::KEYS[place].default_value();
            sources[place] = Setting::KEYS[place].unrecorded_source();
            place += 1;
        }
        Self { values: Values { numbers, sources }, queue: None }
    };

    /// Stored settings: the patch over a copy of `base`.
    #[must_use]
    pub fn new(base: &Self, patch: &SettingsPatch) -> Self {
        Self { values: base.values.stored(patch), queue: None }
    }

    /// The effective value of a setting.
    #[must_use]
    #[inline]
    pub fn get(&self, setting: Setting) -> u64 {
        if !setting.is_of_queue() {
            return self.values.get(setting);
        }
        self.of_queue(setting).unwrap_or_else(|| self.preset().value_of(setting))
    }

    /// The value of a [text setting](Setting::is_text), if it is set.
    #[must_use]
    pub fn text(&self, setting: Setting) -> Option<&str> {
        self.queue.as_ref()?.text(setting)
    }

    /// The effective value of a setting as JSON; `null` if it has none.
    #[must_use]
    pub fn show(&self, setting: Setting) -> Value {
        self.text(setting).map_or_else(|| setting.show(self.get(setting)), Value::from)
    }

    /// The origin of that value.
    #[must_use]
    pub fn source(&self, setting: Setting) -> Source {
        if self.of_queue(setting).is_some() { Source::Topic } else { self.values.source(setting) }
    }

    /// The topic's preset.
    #[must_use]
    pub fn preset(&self) -> Preset {
        match self.values.get(Setting::Preset) {
            0 => Preset::Standard,
            1 => Preset::Simple,
            2 => Preset::Amqp,
            _ => Preset::Jobs,
        }
    }

    /// Whether its creator named the preset. That is never known of a topic from before apply version 4.
    pub(crate) fn has_named_preset(&self) -> bool {
        self.values.source(Setting::Preset) == Source::Topic
    }

    /// The exchange that its dead letters are forwarded to. The empty one routes by topic name.
    #[must_use]
    pub fn dead_letter_exchange(&self) -> Option<&str> {
        self.text(Setting::DeadLetterExchange)
    }

    /// The routing key that replaces those of forwarded dead letters.
    #[must_use]
    pub fn dead_letter_routing_key(&self) -> Option<&str> {
        self.text(Setting::DeadLetterRoutingKey)
    }

    /// Whether nobody chose `retention_ms`. That is never known of a value from before apply version 3.
    #[must_use]
    pub fn has_default_retention(&self) -> bool {
        self.source(Setting::RetentionMs) == Source::Preset
    }

    /// The highest priority; 0 for a topic without priorities.
    #[must_use]
    pub fn max_priority(&self) -> u8 {
        u8::try_from(self.get(Setting::MaxPriority)).expect("the setting's range ends at 255")
    }

    pub(crate) fn partitions(&self) -> usize {
        usize::try_from(self.get(Setting::Partitions)).expect("at most 1024 partitions")
    }

    /// The value of one of [`Setting::OF_QUEUE`], if the topic sets it.
    #[inline]
    pub(crate) fn of_queue(&self, setting: Setting) -> Option<u64> {
        self.queue.as_ref()?.get(setting)
    }

    /// Applies the part of a patch that concerns [`Setting::OF_QUEUE`].
    pub(crate) fn change_queue(&mut self, patch: &SettingsPatch) {
        let mut next = SettingsPatch::default();
        for &setting in Setting::OF_QUEUE {
            match &self.queue {
                Some(current) if patch.entry(setting).is_none() => next.add_from(current, setting),
                Some(_) | None => next.add_from(patch, setting),
            }
        }
        self.queue = (!next.values.is_empty()).then(|| Arc::new(next));
    }
}

/// The settings of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    pub(crate) values: Values,
    pub(crate) traits: GroupTraits,
}

/// The rules of a group that no setting expresses. All are false before apply version 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupTraits {
    /// Whether it has key order and a backoff unless they are set, although its topic's preset has neither.
    pub(crate) is_ordered: bool,
    /// Whether its retries in backoff are exempt from `max_passed_over`.
    pub(crate) exempts_retries: bool,
    /// Whether [`Rule::HotKeysAreCapped`](crate::rule::Rule::HotKeysAreCapped) is in force.
    pub(crate) caps_hot_keys: bool,
    /// A copy of [`Topic::has_keys`](crate::Topic::has_keys).
    pub(crate) has_keys: bool,
    /// In the group `default`, a copy of `Topic::uniqueness`. Other groups ignore the uniqueness of messages.
    pub(crate) uniqueness: Uniqueness,
}

impl GroupSettings {
    /// Stored settings: the patch over a copy of the topic's.
    #[must_use]
    pub fn new(topic: &TopicSettings, patch: &SettingsPatch) -> Self {
        let mut values = topic.values.stored(patch);
        values.set(Setting::Type, patch.get(Setting::Type).unwrap_or(0), Source::Stored);
        Self { values, traits: GroupTraits::default() }
    }

    /// The effective value of a setting.
    #[must_use]
    pub fn get(&self, setting: Setting) -> u64 {
        self.values.get(setting)
    }

    /// The origin of that value.
    #[must_use]
    pub fn source(&self, setting: Setting) -> Source {
        self.values.source(setting)
    }

    /// The effective value of a setting as JSON.
    #[must_use]
    pub fn show(&self, setting: Setting) -> Value {
        setting.show(self.get(setting))
    }

    /// Whether `fair` is set, or a setting that implies it.
    #[must_use]
    pub fn is_fair(&self) -> bool {
        self.get(Setting::Fair) != 0 || self.limits_keys()
    }

    /// Whether a setting or a unique message can keep a key from getting a lease, apart from `order`.
    #[must_use]
    pub fn limits_keys(&self) -> bool {
        let settings = [Setting::MaxLeasesPerKey, Setting::KeyIntervalMs, Setting::KeepLatest];
        let has_unique = self.traits.uniqueness == Uniqueness::Unique && self.get(Setting::Fair) != 0;
        has_unique || settings.into_iter().any(|setting| self.get(setting) != 0)
    }

    /// Whether the group is fair, and its topic has keys. Without any, fairness would cost memory and change nothing.
    #[must_use]
    pub fn takes_turns(&self) -> bool {
        self.traits.has_keys && self.is_fair()
    }

    /// The group's delivery rules.
    #[must_use]
    pub fn rules(&self) -> GroupRules {
        let small = |setting| u32::try_from(self.get(setting)).expect("the ranges of these settings fit 32 bits");
        let keeps_latest = self.traits.has_keys && self.get(Setting::KeepLatest) != 0;
        // Distinct messages alone would cost a scan that can drop nothing.
        let follows_uniqueness = match self.traits.uniqueness {
            Uniqueness::Unstated => false,
            Uniqueness::Distinct => keeps_latest,
            Uniqueness::Unique => true,
        };
        let fair = || FairRules {
            max_leases: if keeps_latest { 1 } else { small(Setting::MaxLeasesPerKey) },
            interval_ms: small(Setting::KeyIntervalMs),
            keeps_latest,
            follows_uniqueness,
        };

        GroupRules {
            order: if self.get(Setting::Order) == 0 && !keeps_latest { Order::None } else { Order::Key },
            lease_ms: self.get(Setting::LeaseMs),
            backoff_base_ms: self.get(Setting::RetryBackoffBaseMs),
            backoff_max_ms: self.get(Setting::RetryBackoffMaxMs),
            max_passed_over: small(Setting::MaxPassedOver),
            exempt_retries: if self.traits.exempts_retries { EXEMPT_RETRIES } else { 0 },
            caps_hot_keys: self.traits.caps_hot_keys,
            cancel_hides_followers: false,
            max_acked_ahead: small(Setting::MaxAckedAhead),
            max_in_flight: small(Setting::MaxInFlight),
            max_attempts: small(Setting::MaxAttempts),
            queue_end: None,
            fair: self.takes_turns().then(fair),
        }
    }
}

/// The retries in backoff that a group may have in a partition before they hold back new messages (failure rule 9).
const EXEMPT_RETRIES: u32 = 1 << 20;

/// A value and a source for each setting. They are resolved on every change, because apply reads them for every delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Values {
    numbers: [u64; COUNT],
    sources: [Source; COUNT],
}

impl Values {
    #[inline]
    pub(crate) fn get(&self, setting: Setting) -> u64 {
        if setting.is_of_queue() { setting.default_value() } else { self.numbers[setting.place()] }
    }

    pub(crate) fn source(&self, setting: Setting) -> Source {
        if setting.is_of_queue() { Source::Preset } else { self.sources[setting.place()] }
    }

    pub(crate) fn set(&mut self, setting: Setting, value: u64, source: Source) {
        self.numbers[setting.place()] = value;
        self.sources[setting.place()] = source;
    }

    /// The patch over a copy of these values, without sources or a preset.
    pub(super) fn stored(&self, patch: &SettingsPatch) -> Self {
        let mut values = TopicSettings::BUILD.values;
        for &setting in Setting::ALL {
            values.set(setting, patch.get(setting).unwrap_or_else(|| self.get(setting)), setting.unrecorded_source());
        }
        values
    }
}

const COUNT: usize = Setting::KEYS.len() - Setting::OF_QUEUE.len();
