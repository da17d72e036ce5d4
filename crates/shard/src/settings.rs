//! Topic and group settings: one table of keys, ranges and defaults. `resolve` decides which value applies.
//!
//! The same keys are used in DECLARE and SUB options, `--set KEY=VALUE`, HTTP bodies and `describe`. Every value is an integer,
//! `true`/`false`, one of a few names, or text; commands carry them as `(Setting, u64)`, and a text after its number.

mod patch;
mod resolve;
mod values;

pub use self::patch::SettingsPatch;
pub use self::values::{GroupSettings, Preset, Source, TopicSettings};
pub(crate) use self::values::{GroupTraits, Values};
pub use crate::defaults::Defaults;
use crate::names::check_topic_name;
use crate::rule::Rule;
use serde_json::Value;

/// Declares the settings with their key, kind and range.
macro_rules! settings {
    ($($variant:ident = $number:literal, $key:literal, $scope:ident, $range:expr, $default:expr, $doc:literal;)+) => {
        /// One setting. The number is stored in commands and never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Setting {
            $(#[doc = $doc] $variant = $number,)+
        }

        impl Setting {
            /// Every key that a request may specify. Those from [`Self::Preset`] on are never inherited.
            const KEYS: &'static [Self] = &[$(Self::$variant,)+];

            /// Every setting that is resolved, topic keys first.
            pub const ALL: &'static [Self] = Self::KEYS.split_at(Self::Preset.place()).0;

            /// The topic settings that govern its queue. They have no cluster default, and take memory only where they are set.
            pub const OF_QUEUE: &'static [Self] = Self::KEYS.split_at(Self::MaxReady.place()).1;

            /// The key in text and JSON.
            #[must_use]
            pub const fn key(self) -> &'static str {
                match self { $(Self::$variant => $key,)+ }
            }

            /// The description on the settings reference page.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$variant => $doc,)+ }
            }

            /// Whether it belongs to topics or to groups.
            #[must_use]
            pub const fn scope(self) -> Scope {
                match self { $(Self::$variant => Scope::$scope,)+ }
            }

            /// The values that are accepted.
            #[must_use]
            pub const fn range(self) -> Range {
                match self { $(Self::$variant => $range,)+ }
            }

            /// Its value in the preset `standard`.
            #[must_use]
            pub const fn default_value(self) -> u64 {
                match self { $(Self::$variant => $default,)+ }
            }

            /// Its index in [`Self::ALL`], without a search: apply reads settings for every delivery and settle.
            const fn place(self) -> usize {
                enum Slot { $($variant,)+ }
                match self { $(Self::$variant => Slot::$variant as usize,)+ }
            }

            /// The setting with this number.
            #[must_use]
            pub const fn from_number(number: u8) -> Option<Self> {
                match number { $($number => Some(Self::$variant),)+ _ => None }
            }
        }
    };
}

settings! {
    Partitions = 0, "partitions", Topic, Range::Between(1, 1024), 4,
        "Number of partitions. It can only grow, and not while messages wait in key order.";
    RetentionMs = 1, "retention_ms", Topic, Range::ZeroOrBetween(3_600_000, AGE_MAX_MS), 604_800_000,
        "How long a message is kept from when it is due; 0 = forever. If set, it also drops unsettled messages. \
         The default [keeps unfinished work](../guides/message-loss.md#retention).";
    RetentionBytes = 2, "retention_bytes", Topic, Range::Between(0, BYTES_MAX), 0,
        "Bytes of records kept per partition, settled or not; also bounds their history; 0 = no limit.";
    KeepSettled = 3, "keep_settled", Topic, Range::Bool, 1,
        "If false, a segment is deleted once every group has settled all of it. A topic without groups keeps it.";
    TtlMs = 4, "ttl_ms", Topic, Range::Between(0, AGE_MAX_MS), 0,
        "TTL of messages that set none; 0 = no TTL. It counts from the end of the publish's delay.";
    MaxMessageBytes = 5, "max_message_bytes", Topic, Range::Between(1, 16 * 1024 * 1024 - 1024), 1_048_576,
        "Maximum size of a message value.";
    LeaseMs = 32, "lease_ms", Group, Range::Between(LEASE_MIN_MS, LEASE_MAX_MS), 30_000,
        "How long a consumer has to settle or renew a delivery. Also accepted as `delivery_lease_ms`.";
    MaxAttempts = 33, "max_attempts", Group, Range::Between(0, 1000), 5,
        "Attempts before a message becomes a dead letter; 0 = no limit. Always 0 on a dead-letter topic.";
    RetryBackoffBaseMs = 34, "retry_backoff_base_ms", Group, Range::Between(0, 43_200_000), 1000,
        "Backoff after a nack, an expired lease or a lost consumer. Attempt n waits `min(max, base * 2^(n-2))`, \
         shortened by up to half by jitter.";
    RetryBackoffMaxMs = 35, "retry_backoff_max_ms", Group, Range::Between(0, 43_200_000), 30_000,
        "Upper limit of the backoff, before jitter.";
    Order = 36, "order", Group, Range::Words(&["none", "key"]), 1,
        "With `key`, messages that share a key are delivered in order.";
    MaxPassedOver = 37, "max_passed_over", Group, Range::Between(1, 1_000_000), 65_536,
        "Limit per partition on messages that are leased or wait for their key, and on retries in backoff beyond the \
         first 1,048,576. At the limit, no new message is delivered.";
    MaxAckedAhead = 38, "max_acked_ahead", Group, Range::Between(0, 1_000_000), 0,
        "Pauses a partition once this many messages are settled after its oldest unsettled one; 0 = no limit.";
    MaxInFlight = 39, "max_in_flight", Group, Range::Between(0, 1_000_000), 0,
        "Limit per partition on leased messages; 0 = no limit.";
    SessionMs = 40, "session_ms", Group, Range::Between(1000, 600_000), 10_000,
        "How long a consumer may be silent or disconnected and still resume. After that, it loses its leases.";
    CreditCount = 41, "credit_count", Group, Range::Between(1, 65_534), 256,
        "Default limit on unsettled messages pushed to one consumer.";
    CreditBytes = 42, "credit_bytes", Group, Range::Between(1, 1_073_741_824), 2 * 1024 * 1024,
        "Default limit on unsettled bytes pushed to one consumer.";
    ExpireIdleMs = 43, "expire_idle_ms", Group, Range::Between(0, AGE_MAX_MS), 0,
        "Deletes the group and drops its unsettled messages after this long without a consumer, downtime included; \
         0 = never. As a cluster default, it spares a group with [unfinished work](../guides/message-loss.md#retention).";
    Type = 44, "type", Group, Range::Words(&["shared", "exclusive"]), 0,
        "With `exclusive`, each partition belongs to one consumer. Fixed at creation, and never inherited.";
    RateLimit = 45, "rate_limit", Group, Range::Between(0, 1_000_000_000), 0,
        "[Limit](../guides/limits.md) on the group's deliveries, redeliveries included, in any `rate_interval_ms`; \
         0 = no limit.";
    RateIntervalMs = 46, "rate_interval_ms", Group, Range::Between(1, 2_678_400_000), 1000,
        "Length of the sliding window in which `rate_limit` applies.";
    MaxLeases = 47, "max_leases", Group, Range::Between(0, 1_000_000_000), 0,
        "Limit on the group's leased messages, across all consumers and partitions; 0 = no limit.";
    SingleActive = 48, "single_active", Group, Range::Bool, 0,
        "If true, only the group's oldest consumer receives messages.";
    Fair = 49, "fair", Group, Range::Bool, 0,
        "If true, [keys take turns](../guides/fairness.md). A limit per key or `keep_latest` implies it.";
    MaxLeasesPerKey = 50, "max_leases_per_key", Group, Range::Between(0, 1_000_000), 0,
        "Limit on the leased messages of one key in one partition; 0 = no limit.";
    KeyIntervalMs = 51, "key_interval_ms", Group, Range::Between(0, 3_600_000), 0,
        "Least time between two leases of one key in one partition, redeliveries included; 0 = none.";
    KeepLatest = 52, "keep_latest", Group, Range::Bool, 0,
        "If true, a message [drops the earlier ones](../guides/keep-latest.md) of its key. Only a group can set it.";
    Preset = 64, "preset", Topic, Range::Words(&["standard", "simple", "amqp", "jobs"]), 0,
        "The values of the settings that nobody sets. Fixed at creation.";
    MaxPriority = 65, "max_priority", Topic, Range::Between(0, 255), 0,
        "The highest [priority](../guides/priorities.md); 0 = none. The topic has one partition for each priority. \
         Fixed at creation, and never a cluster default.";
    MaxReady = 66, "max_ready", Topic, Range::Between(0, BYTES_MAX), UNSET,
        "[Limit](../guides/limits.md#queue-length) on the messages that are unsettled, due and not leased, in each working \
         group. 0 is a limit too.";
    MaxReadyBytes = 67, "max_ready_bytes", Topic, Range::Between(0, BYTES_MAX), UNSET,
        "Limit on the keys, headers and values of those messages; in the preset `amqp`, on their values. It can be \
         changed or unset, but not added after creation, and allows the group `default` no seek except to `latest`.";
    Overflow = 68, "overflow", Topic, Range::Words(&["reject", "evict"]), 0,
        "At either limit, `reject` refuses new messages, and `evict` removes the oldest of the lowest priority.";
    DeadLetterExchange = 69, "dead_letter_exchange", Topic, Range::Exchange, UNSET,
        "The exchange that dead letters are forwarded to, including expired and evicted messages. The empty name routes \
         them to the topic that their routing key names.";
    DeadLetterRoutingKey = 70, "dead_letter_routing_key", Topic, Range::Text(255), UNSET,
        "Replaces the routing keys of forwarded dead letters. It needs a `dead_letter_exchange`.";
    DeadLetterRetentionMs = 71, "dead_letter_retention_ms", Topic, Range::ZeroOrBetween(RETENTION_MIN_MS, AGE_MAX_MS), UNSET,
        "How long dead letters are kept, even if unsettled; 0 = forever. If unset, `retention_ms` applies.";
    AutoDelete = 72, "auto_delete", Topic, Range::Bool, 0,
        "If true, the topic and its messages are deleted when its last consumer ends.";
    DeleteIdleMs = 73, "delete_idle_ms", Topic, Range::Between(0, AGE_MAX_MS), 0,
        "Deletes the topic and its messages after this long without a consumer, receive or declare; 0 = never.";
    InlineBytes = 74, "inline_bytes", Topic, Range::Between(0, 1_048_576), UNSET,
        "The largest value that a task's jobs keep outside its [store](store.md). A larger signal is refused, and \
         `app.remote` sends no larger arguments. An app with a store sets it.";
}

/// In a patch, unsets a setting. It is also the value of a setting without a default. It lies outside every range, and needs
/// apply version 3.
pub const UNSET: u64 = u64::MAX;
/// The number that stands for any text.
const TEXT: u64 = 1;

/// The longest delay and the longest TTL of a message, in milliseconds: a hundred years.
pub const AGE_MAX_MS: u64 = 3_153_600_000_000;
/// The longest lease: 12 hours.
pub const LEASE_MAX_MS: u64 = 43_200_000;
/// The shortest lease, which leaves time to commit and deliver it.
pub const LEASE_MIN_MS: u64 = 1000;

const RETENTION_MIN_MS: u64 = 60_000;
/// More bytes than a disk has: 4 EiB.
const BYTES_MAX: u64 = 1 << 62;

/// Whether a setting belongs to topics or groups. Group keys given on a topic are the defaults of its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A setting of a topic.
    Topic,
    /// A setting of a group.
    Group,
}

/// The values a setting accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Range {
    /// Integers in this inclusive range.
    Between(u64, u64),
    /// 0, or integers in this inclusive range.
    ZeroOrBetween(u64, u64),
    /// The only supported number, and the reason.
    Only(u64, &'static str),
    /// `true` or `false`.
    Bool,
    /// The names for the numbers from 0.
    Words(&'static [&'static str]),
    /// Text of at most this many bytes.
    Text(usize),
    /// The name of an exchange, or the empty text.
    Exchange,
    /// The only supported name.
    OnlyWord(&'static str),
}

/// Why settings are rejected. The text names the key and what it accepts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// Not a JSON object, or not JSON.
    #[error("options must be a JSON object: {reason}")]
    NotAnObject {
        /// The parser's error.
        reason: String,
    },
    /// No such key.
    #[error(
        "unknown setting {key:?}{}; valid settings: {known}"
    , nearest.map_or_else(String::new, |key| format!(" (did you mean {key:?}?)")))]
    UnknownKey {
        /// The key given.
        key: String,
        /// The closest valid key, if any is close.
        nearest: Option<&'static str>,
        /// The valid keys.
        known: String,
    },
    /// A group key where only topic keys are accepted, or the other way.
    #[error("{key:?} is a topic setting and cannot be set on a group")]
    NotHere {
        /// The key given.
        key: &'static str,
    },
    /// A setting that no group inherits, on a topic or as a cluster default.
    #[error(
        "{key} drops messages, so no group inherits it; set it on each: mortarmq groups set TOPIC/GROUP {key}=true"
    )]
    NotInherited {
        /// The key given.
        key: &'static str,
    },
    /// A value of the wrong kind or outside the range.
    #[error("invalid value {value} for {key}: expected {accepts}")]
    Value {
        /// The key given.
        key: &'static str,
        /// The value given, as JSON.
        value: String,
        /// The values that the key accepts.
        accepts: String,
    },
    /// An order that could hold only within each priority.
    #[error(
        "order cannot be combined with max_priority, because each priority of a key would run separately; drop one"
    )]
    OrderWithPriorities,
    /// One setting under both of its names, with different values.
    #[error("{key} is given under two names, with different values")]
    Twice {
        /// The setting's key.
        key: &'static str,
    },
    /// A start position that cannot be read.
    #[error("invalid value {value} for start: expected \"earliest\", \"latest\" or an object such as {{\"0\":41}}")]
    Start {
        /// The value given, as JSON.
        value: String,
    },
}

impl SettingError {
    /// For a setting that can be unset: accepts `null` after all, or offers it in the error.
    pub(crate) fn unless_unset(mut self, given: &Value) -> Result<u64, Self> {
        if given.is_null() {
            return Ok(UNSET);
        }

        if let Self::Value { accepts, .. } = &mut self {
            accepts.push_str(", or unset (null in JSON)");
        }
        Err(self)
    }
}

impl Setting {
    /// The setting with this key or alias.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::KEYS.iter().copied().find(|setting| setting.key() == canonical_key(name))
    }

    /// The rule that introduced this setting; `None` if every apply version has it.
    #[must_use]
    pub const fn rule(self) -> Option<Rule> {
        match self {
            Self::Fair | Self::MaxLeasesPerKey | Self::KeyIntervalMs | Self::KeepLatest => Some(Rule::KeySettings),
            Self::InlineBytes => Some(Rule::TasksStateTerms),
            _ if self as u8 >= Self::RateLimit as u8 => Some(Rule::QueueSettings),
            _ => None,
        }
    }

    /// The apply version that introduced this setting. Older builds cannot decode its number.
    #[must_use]
    pub fn apply_version(self) -> u32 {
        self.rule().map_or(1, Rule::version)
    }

    /// Whether neither a topic nor the cluster defaults can set it.
    #[must_use]
    pub const fn is_only_of_groups(self) -> bool {
        matches!(self, Self::KeepLatest)
    }

    /// Whether it is one of [`Self::OF_QUEUE`].
    #[must_use]
    pub const fn is_of_queue(self) -> bool {
        self as u8 >= Self::MaxReady as u8
    }

    /// Whether its value is text that must be kept as it is written.
    #[must_use]
    pub const fn is_text(self) -> bool {
        matches!(self.range(), Range::Text(_) | Range::Exchange)
    }

    /// Its source if none is recorded. Nobody can have set a setting before it existed.
    pub(crate) const fn unrecorded_source(self) -> Source {
        if self.rule().is_some() && !self.is_fixed() { Source::Preset } else { Source::Stored }
    }

    /// Whether a topic or group can return to the value that it would inherit.
    #[must_use]
    pub const fn can_be_unset(self) -> bool {
        !self.is_fixed() && !matches!(self, Self::Partitions)
    }

    /// Reads a JSON value of this setting.
    ///
    /// # Errors
    /// A value of the wrong kind or outside the range.
    pub fn read(self, value: &Value) -> Result<u64, SettingError> {
        self.range().read(self.key(), value)
    }

    /// The values that are accepted as the default of a topic or the cluster.
    #[must_use]
    pub const fn inherited_range(self) -> Range {
        if matches!(self, Self::Type) { Range::OnlyWord("shared") } else { self.range() }
    }

    /// Whether it is fixed when the topic or group is created.
    #[must_use]
    pub const fn is_fixed(self) -> bool {
        matches!(self, Self::Type | Self::Preset | Self::MaxPriority)
    }

    /// Whether a stored number is a value of this setting. A topic with a profile may have a retention below the usual range.
    #[must_use]
    pub const fn accepts(self, number: u64) -> bool {
        let is_short_retention =
            matches!(self, Self::RetentionMs) && RETENTION_MIN_MS <= number && number <= AGE_MAX_MS;
        is_short_retention || self.range().accepts(number)
    }

    /// A value as JSON.
    #[must_use]
    pub fn show(self, number: u64) -> Value {
        self.range().show(number)
    }
}

impl Range {
    /// Reads a JSON value of a key.
    ///
    /// # Errors
    /// A value of the wrong kind or outside the range.
    pub(crate) fn read(self, key: &'static str, value: &Value) -> Result<u64, SettingError> {
        let number = match (self, value) {
            (Self::Words(words), Value::String(word)) => words.iter().position(|it| it == word).map(|it| it as u64),
            (_, Value::String(text)) if self.accepts_text(text) => Some(TEXT),
            (Self::OnlyWord(only), Value::String(word)) if word == only => Some(0),
            (Self::Bool, Value::Bool(given)) => Some(u64::from(*given)),
            (Self::Only(..) | Self::Between(..) | Self::ZeroOrBetween(..), Value::Number(number)) => number.as_u64(),
            _ => None,
        };
        number.filter(|number| self.accepts(*number)).ok_or_else(|| SettingError::Value {
            key,
            value: value.to_string(),
            accepts: self.accepted(),
        })
    }

    /// Whether a stored number is one of the values.
    #[must_use]
    pub const fn accepts(self, number: u64) -> bool {
        match self {
            Self::Between(least, most) => least <= number && number <= most,
            Self::Only(only, _) => number == only,
            Self::ZeroOrBetween(least, most) => number == 0 || (least <= number && number <= most),
            Self::Bool => number <= 1,
            Self::Words(words) => number < words.len() as u64,
            Self::Text(_) | Self::Exchange => number == TEXT,
            Self::OnlyWord(_) => number == 0,
        }
    }

    /// Whether a text is one of the values of a text setting.
    pub(crate) fn accepts_text(self, text: &str) -> bool {
        match self {
            Self::Text(most) => text.len() <= most,
            Self::Exchange => text.is_empty() || check_topic_name(text).is_ok(),
            Self::Between(..)
            | Self::ZeroOrBetween(..)
            | Self::Only(..)
            | Self::Bool
            | Self::Words(_)
            | Self::OnlyWord(_) => false,
        }
    }

    /// Describes the accepted values.
    #[must_use]
    pub fn accepted(self) -> String {
        match self {
            Self::Between(least, most) => format!("an integer from {least} to {most}"),
            Self::Only(only, because) => format!("{only} ({because})"),
            Self::ZeroOrBetween(least, most) => format!("0, or an integer from {least} to {most}"),
            Self::Bool => "true or false".to_owned(),
            Self::Words(words) => {
                let (others, last) = words.split_at(words.len() - 1);
                format!("\"{}\" or \"{}\"", others.join("\", \""), last[0])
            }
            Self::Text(most) => format!("text of at most {most} bytes"),
            Self::Exchange => "the name of an exchange, or \"\"".to_owned(),
            Self::OnlyWord(only) => format!("\"{only}\""),
        }
    }

    /// A value as JSON: `null` if it is unset, or stands for a text.
    #[must_use]
    pub fn show(self, number: u64) -> Value {
        match self {
            _ if number == UNSET => Value::Null,
            Self::Text(_) | Self::Exchange => Value::Null,
            Self::Between(..) | Self::ZeroOrBetween(..) | Self::Only(..) => Value::from(number),
            Self::Bool => Value::from(number != 0),
            Self::Words(words) => Value::from(words.get(number as usize).copied()),
            Self::OnlyWord(only) => Value::from(only),
        }
    }
}

/// Replaces an alias with the key that responses use.
#[must_use]
pub fn canonical_key(name: &str) -> &str {
    if name == "delivery_lease_ms" { Setting::LeaseMs.key() } else { name }
}

/// The known key most similar to `text`, if any is similar enough.
pub(crate) fn nearest_of(known: &[&'static str], text: &str) -> Option<&'static str> {
    let synonym = SYNONYMS.iter().find(|(names, _)| names.iter().any(|name| text.contains(name)));
    if let Some((_, setting)) = synonym.filter(|(_, setting)| known.contains(&setting.key())) {
        return Some(setting.key());
    }

    let likeness = |key: &str| strsim::jaro_winkler(key, text);
    let best = known.iter().copied().max_by(|left, right| likeness(left).total_cmp(&likeness(right)))?;
    (likeness(best) >= NEAR_ENOUGH).then_some(best)
}

/// Parts of the names that other queues give to a setting.
const SYNONYMS: [(&[&str], Setting); 3] = [
    (&["retries", "retry_limit", "attempts", "max_receive"], Setting::MaxAttempts),
    (&["visibility", "lock_duration", "ack_wait"], Setting::LeaseMs),
    (&["concurrency"], Setting::MaxLeases),
];
/// Below this, a suggestion confuses more than it helps.
const NEAR_ENOUGH: f64 = 0.8;

#[cfg(test)]
mod tests {
    use super::{AGE_MAX_MS, Scope, Setting, SettingError, SettingsPatch};
    use serde_json::{Value, json};

    fn patch(value: &Value, scope: Scope) -> Result<SettingsPatch, SettingError> {
        SettingsPatch::from_json(value.as_object().expect("an object"), scope)
    }

    #[test]
    fn what_is_not_there_yet_is_refused_by_name() {
        let error = patch(&json!({ "type": "exclusive" }), Scope::Topic).expect_err("not there yet").to_string();
        assert_eq!(error, r#"invalid value "exclusive" for type: expected "shared""#);
    }

    #[test]
    fn ranges_and_kinds_are_checked_and_named() {
        assert_eq!(
            patch(&json!({"lease_ms": 999}), Scope::Group).expect_err("too short").to_string(),
            "invalid value 999 for lease_ms: expected an integer from 1000 to 43200000"
        );
        assert!(patch(&json!({"order": "sideways"}), Scope::Group).is_err());
        assert!(patch(&json!({"partitions": 3}), Scope::Group).is_err());
        assert!(patch(&json!({"colour": 3}), Scope::Topic).is_err());
        let good = patch(&json!({"order": "none", "lease_ms": 1000}), Scope::Group).expect("in range");
        assert_eq!(good.get(Setting::Order), Some(0));
        assert_eq!(good.get(Setting::LeaseMs), Some(1000));
        let ttl = |ttl_ms: u64| patch(&json!({ "ttl_ms": ttl_ms }), Scope::Topic);
        let kept = |retention_ms: u64| patch(&json!({ "retention_ms": retention_ms }), Scope::Topic);
        assert!(kept(0).is_ok() && kept(1).is_err() && kept(3_599_999).is_err() && kept(3_600_000).is_ok());
        assert_eq!(
            kept(1).expect_err("too short").to_string(),
            "invalid value 1 for retention_ms: expected 0, or an integer from 3600000 to 3153600000000"
        );
        let settled = |keep: Value| patch(&json!({ "keep_settled": keep }), Scope::Topic);
        assert_eq!(settled(json!(false)).expect("a truth value").get(Setting::KeepSettled), Some(0));
        assert!(settled(json!(0)).is_err() && settled(json!("false")).is_err());
        assert!(ttl(0).is_ok() && ttl(1).is_ok() && ttl(AGE_MAX_MS).is_ok() && ttl(AGE_MAX_MS + 1).is_err());
    }

    #[test]
    fn every_default_lies_in_its_range_and_every_number_names_its_setting() {
        for (place, setting) in Setting::ALL.iter().enumerate() {
            assert_eq!(setting.place(), place);
            assert!(setting.accepts(setting.default_value()), "{}", setting.key());
            assert_eq!(Setting::from_number(*setting as u8), Some(*setting));
        }
    }
}
