//! Cluster defaults: written to the catalog by the first leader, and changed only by a command.
//!
//! They comprise the settings for topics and groups that specify none, and the shard's limits. One table of keys and ranges
//! serves the node configuration, `defaults set` and its admin API route.

use crate::command::CommandError;
use crate::rule::Rule;
use crate::settings::{
    AGE_MAX_MS, Range, Setting, SettingError, Source, TopicSettings, UNSET, canonical_key, nearest_of,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The highest apply version that this build supports. A cluster starts at version 1, whatever its builds.
pub const APPLY_VERSION_MAX: u32 = 6;
/// The apply version of the previous release, which every peer supports. Earlier ones are only replayed.
pub const APPLY_VERSION_MIN: u32 = 5;

/// In a [`DefaultsPatch`], marks a setting's current value as explicit. Needs apply version 3.
pub const PIN: u64 = UNSET - 1;

/// The cluster defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Defaults {
    /// The version of the `apply` rules that every voter supports.
    pub apply_version: u32,
    /// The number of publishes remembered per producer stream.
    pub producer_window: u32,
    /// The idle time after which a producer is forgotten.
    pub producer_idle_ms: u64,
    /// The maximum number of entries in the shard's state.
    pub state_entries_max: u64,
    /// The size in bytes at which a new segment or ledger file is started.
    pub segment_max_bytes: u64,
    /// The maximum number of delayed messages in a partition.
    pub max_delayed_per_partition: u64,
    /// How long an idempotency key is remembered while capacity allows.
    pub idempotency_window_ms: u64,
    /// The settings for topics, and thus their groups, that do not specify their own.
    pub settings: TopicSettings,
}

impl Defaults {
    /// The built-in defaults.
    pub const BUILD: Self = Self {
        apply_version: 1,
        producer_window: 1024,
        producer_idle_ms: 86_400_000,
        state_entries_max: 8_000_000,
        segment_max_bytes: 64 << 20,
        max_delayed_per_partition: 1_000_000,
        idempotency_window_ms: 300_000,
        settings: TopicSettings::BUILD,
    };

    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: DefaultKey) -> u64 {
        match key {
            DefaultKey::Setting(setting) => self.settings.get(setting),
            DefaultKey::ProducerWindow => u64::from(self.producer_window),
            DefaultKey::ProducerIdleMs => self.producer_idle_ms,
            DefaultKey::IdempotencyWindowMs => self.idempotency_window_ms,
            DefaultKey::MaxDelayedPerPartition => self.max_delayed_per_partition,
            DefaultKey::StateEntriesMax => self.state_entries_max,
            DefaultKey::SegmentMaxBytes => self.segment_max_bytes,
        }
    }

    /// Sets the value of a key. The value must be within the key's range, [`UNSET`] or [`PIN`].
    pub fn set(&mut self, key: DefaultKey, value: u64) {
        let is_explicit = self.has_presets() && value != UNSET;
        let value = match value {
            UNSET => Self::BUILD.get(key),
            PIN => self.get(key),
            _ => value,
        };

        match key {
            DefaultKey::Setting(setting) if is_explicit => self.settings.values.set(setting, value, Source::Cluster),
            DefaultKey::Setting(setting) => self.settings.values.set(setting, value, setting.unrecorded_source()),
            DefaultKey::ProducerWindow => self.producer_window = u32::try_from(value).unwrap_or(u32::MAX),
            DefaultKey::ProducerIdleMs => self.producer_idle_ms = value,
            DefaultKey::IdempotencyWindowMs => self.idempotency_window_ms = value,
            DefaultKey::MaxDelayedPerPartition => self.max_delayed_per_partition = value,
            DefaultKey::StateEntriesMax => self.state_entries_max = value,
            DefaultKey::SegmentMaxBytes => self.segment_max_bytes = value,
        }
    }
}

/// Identifies one of the cluster defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DefaultKey {
    /// A setting of topics or groups.
    Setting(Setting),
    /// See [`Defaults::producer_window`].
    ProducerWindow,
    /// See [`Defaults::producer_idle_ms`].
    ProducerIdleMs,
    /// See [`Defaults::idempotency_window_ms`].
    IdempotencyWindowMs,
    /// See [`Defaults::max_delayed_per_partition`].
    MaxDelayedPerPartition,
    /// See [`Defaults::state_entries_max`].
    StateEntriesMax,
    /// See [`Defaults::segment_max_bytes`].
    SegmentMaxBytes,
}

impl DefaultKey {
    /// The keys that are not topic or group settings.
    pub const OF_THE_SHARD: [Self; 6] = [
        Self::ProducerWindow,
        Self::ProducerIdleMs,
        Self::IdempotencyWindowMs,
        Self::MaxDelayedPerPartition,
        Self::StateEntriesMax,
        Self::SegmentMaxBytes,
    ];

    /// Every key.
    pub fn all() -> impl Iterator<Item = Self> {
        Setting::ALL
            .iter()
            .copied()
            .filter(|setting| !setting.is_only_of_groups())
            .map(Self::Setting)
            .chain(Self::OF_THE_SHARD)
    }

    /// The key with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|key| key.key() == canonical_key(name))
    }

    /// The key in text and JSON.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Setting(Setting::Partitions) => "partition_default_count",
            Self::Setting(setting) => setting.key(),
            Self::ProducerWindow => "producer_window",
            Self::ProducerIdleMs => "producer_idle_ms",
            Self::IdempotencyWindowMs => "idempotency_window_ms",
            Self::MaxDelayedPerPartition => "max_delayed_per_partition",
            Self::StateEntriesMax => "state_entries_max",
            Self::SegmentMaxBytes => "segment_max_bytes",
        }
    }

    /// The accepted values. No window can be shorter than its guaranteed minimum (P3).
    #[must_use]
    pub const fn range(self) -> Range {
        match self {
            Self::Setting(setting) => setting.inherited_range(),
            Self::ProducerWindow => Range::Between(64, 65_536),
            Self::ProducerIdleMs => Range::Between(600_000, AGE_MAX_MS),
            Self::IdempotencyWindowMs => Range::Between(60_000, 86_400_000),
            Self::MaxDelayedPerPartition => Range::Between(1, 100_000_000),
            Self::StateEntriesMax => Range::Between(1000, 1_000_000_000),
            Self::SegmentMaxBytes => Range::Between(1 << 20, 1 << 30),
        }
    }

    /// The key's number in commands: the setting's own, or one above all settings. Numbers are never reused.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Setting(setting) => setting as u8,
            Self::ProducerWindow => 128,
            Self::ProducerIdleMs => 129,
            Self::IdempotencyWindowMs => 130,
            Self::MaxDelayedPerPartition => 131,
            Self::StateEntriesMax => 132,
            Self::SegmentMaxBytes => 133,
        }
    }

    /// The key with this number.
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::all().find(|key| key.number() == number)
    }

    /// Reads a JSON value of this key.
    ///
    /// # Errors
    /// A value of the wrong kind or outside the range.
    pub fn read(self, value: &Value) -> Result<u64, SettingError> {
        self.range().read(self.key(), value)
    }

    /// A value as JSON.
    #[must_use]
    pub fn show(self, number: u64) -> Value {
        self.range().show(number)
    }
}

/// The cluster defaults that a request specifies. Only these are changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(into = "Vec<(u8, u64)>", try_from = "Vec<(u8, u64)>")]
pub struct DefaultsPatch {
    /// Key and value, in the order of the keys, each at most once.
    pub values: Vec<(DefaultKey, u64)>,
}

impl From<DefaultsPatch> for Vec<(u8, u64)> {
    fn from(patch: DefaultsPatch) -> Self {
        patch.values.into_iter().map(|(key, value)| (key.number(), value)).collect()
    }
}

/// Checks the numbers of keys and their values, as they are encoded.
impl TryFrom<Vec<(u8, u64)>> for DefaultsPatch {
    type Error = CommandError;

    fn try_from(numbers: Vec<(u8, u64)>) -> Result<Self, CommandError> {
        let mut values: Vec<(DefaultKey, u64)> = Vec::new();
        for (number, value) in numbers {
            let rises = |key: &DefaultKey| values.last().is_none_or(|(before, _)| before < key);
            let unknown = CommandError::Field { field: "default", found: u64::from(number) };
            let key = DefaultKey::from_number(number).filter(rises).ok_or(unknown)?;

            if !key.range().accepts(value) && !matches!(value, UNSET | PIN) {
                return Err(CommandError::Field { field: key.key(), found: value });
            }
            values.push((key, value));
        }
        Ok(Self { values })
    }
}

impl DefaultsPatch {
    /// The patch that gives a new shard the settings of these defaults.
    pub(crate) fn of_settings(defaults: &Defaults) -> Self {
        let is_explicit =
            |key| matches!(key, DefaultKey::Setting(it) if defaults.settings.source(it) == Source::Cluster);
        let value = |key| match defaults.get(key) {
            value if value != Defaults::BUILD.get(key) && key.range().accepts(value) => value,
            _ if is_explicit(key) => PIN,
            _ => UNSET,
        };

        // A new shard has at least the settings that are as old as shards.
        let is_supported =
            |setting: Setting| setting.apply_version() <= Rule::Shards.version() || defaults.supports(setting);
        let is_known = |key: &DefaultKey| matches!(key, DefaultKey::Setting(setting) if is_supported(*setting));
        let keys: BTreeSet<DefaultKey> = DefaultKey::all().filter(is_known).collect();
        Self { values: keys.into_iter().map(|key| (key, value(key))).collect() }
    }

    /// Reads a JSON object of cluster defaults, in which `null` unsets one.
    ///
    /// # Errors
    /// The first key that is unknown or out of range.
    pub fn from_json(object: &Map<String, Value>) -> Result<Self, SettingError> {
        let mut values = BTreeMap::new();
        for (name, value) in object {
            if let Some(setting) = Setting::named(name).filter(|setting| setting.is_only_of_groups()) {
                return Err(SettingError::NotInherited { key: setting.key() });
            }
            let key = DefaultKey::named(name).ok_or_else(|| {
                let known: Vec<&str> = DefaultKey::all().map(DefaultKey::key).collect();
                let nearest = nearest_of(&known, name);
                SettingError::UnknownKey { key: name.clone(), nearest, known: known.join(", ") }
            })?;

            let number = key.read(value).or_else(|error| error.unless_unset(value))?;
            if values.insert(key, number).is_some_and(|earlier| earlier != number) {
                return Err(SettingError::Twice { key: key.key() });
            }
        }
        Ok(Self { values: values.into_iter().collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::{DefaultKey, Defaults, DefaultsPatch};
    use crate::settings::{Range, Setting};
    use serde_json::json;

    #[test]
    fn every_key_has_one_name_one_number_and_a_default_in_its_range() {
        for key in DefaultKey::all() {
            assert_eq!(DefaultKey::named(key.key()), Some(key));
            assert_eq!(DefaultKey::from_number(key.number()), Some(key));
            let value = Defaults::BUILD.get(key);
            assert_eq!(key.read(&key.show(value)), Ok(value), "{}", key.key());
            let mut changed = Defaults::BUILD;
            if let Range::Between(least, _) = key.range() {
                changed.set(key, least);
                assert_eq!(changed.get(key), least);
            }
        }
        assert_eq!(DefaultKey::named("partitions"), None, "a topic has those; the cluster has partition_default_count");
        assert_eq!(Defaults::BUILD.get(DefaultKey::Setting(Setting::Partitions)), 4);
    }

    #[test]
    fn a_window_shorter_than_what_is_promised_and_an_unknown_key_are_refused() {
        let read = |value: serde_json::Value| DefaultsPatch::from_json(value.as_object().expect("an object"));
        let refused = |value| read(value).expect_err("out of range").to_string();
        assert!(refused(json!({"producer_idle_ms": 599_999})).starts_with("invalid value 599999 for producer_idle_ms"));
        assert!(refused(json!({"idempotency_window_ms": 59_999})).contains("from 60000"));
        assert!(refused(json!({"partition_count": 3})).contains("did you mean \"partition_default_count\"?"));
        let patch = read(json!({"segment_max_bytes": 1 << 20, "partition_default_count": 2})).expect("good");
        assert_eq!(
            patch.values,
            [(DefaultKey::Setting(Setting::Partitions), 2), (DefaultKey::SegmentMaxBytes, 1 << 20)]
        );
    }
}
