//! The header `mortarmq-deaths`: where a forwarded dead letter has died, and why.
//!
//! Its value is a JSON array with one entry per topic and reason, latest first. The leader writes it, and apply never reads it.

use serde::{Deserialize, Serialize};

/// The deaths of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Deaths(Vec<DeathEntry>);

/// The deaths in one topic for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct DeathEntry {
    pub topic: String,
    pub reason: DeathReason,
    /// The number of such deaths.
    pub count: u64,
    /// The time of the first one, in milliseconds since 1970.
    pub time_ms: u64,
    /// The message's exchange at that time; empty if it was published to the topic.
    pub exchange: String,
    /// Its routing keys at that time, except blind copies.
    pub routing_keys: Vec<String>,
    /// Its exchange at the latest such death, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_exchange: Option<String>,
    /// Whether this entry includes the message's first death.
    #[serde(default, rename = "first", skip_serializing_if = "std::ops::Not::not")]
    pub is_first: bool,
}

/// The reason for a death.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DeathReason {
    /// A consumer dead-lettered the message.
    Rejected,
    /// It expired.
    Ttl,
    /// It was evicted from a full queue.
    Overflow,
    /// It used up its attempts.
    MaxAttempts,
}

impl Deaths {
    /// Reads the header's value; `None` if it is not valid.
    #[must_use]
    pub fn parse(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// The header's value; `None` if it exceeds [`DEATHS_BYTES_MAX`].
    #[must_use]
    pub fn encode(&self) -> Option<Vec<u8>> {
        serde_json::to_vec(self).ok().filter(|value| value.len() <= DEATHS_BYTES_MAX)
    }

    /// The entries, latest first.
    #[must_use]
    pub fn entries(&self) -> &[DeathEntry] {
        &self.0
    }

    /// Adds the latest death.
    pub fn add(&mut self, death: DeathEntry) {
        let earlier = self.0.iter().position(|entry| entry.topic == death.topic && entry.reason == death.reason);

        let entry = match earlier.map(|index| self.0.remove(index)) {
            Some(earlier) => DeathEntry {
                count: earlier.count.saturating_add(death.count),
                last_exchange: (death.exchange != earlier.exchange).then_some(death.exchange),
                ..earlier
            },
            None => DeathEntry { is_first: self.0.is_empty(), ..death },
        };
        self.0.insert(0, entry);
    }

    /// The topics in which the message has died since a consumer last rejected it. If it returned to one, it could circle forever.
    pub fn topics_in_cycle(&self) -> impl Iterator<Item = &str> {
        self.0.iter().take_while(|entry| entry.reason != DeathReason::Rejected).map(|entry| entry.topic.as_str())
    }
}

impl DeathReason {
    /// The reason that a value of `mortarmq-dlq-reason` stands for.
    #[must_use]
    pub fn from_envelope(reason: &str) -> Self {
        match reason {
            "rejected" => Self::Rejected,
            "ttl" => Self::Ttl,
            "overflow" => Self::Overflow,
            _ => Self::MaxAttempts,
        }
    }
}

/// The header's name.
pub const DEATHS_HEADER: &str = "mortarmq-deaths";
/// The header with a message's further routing keys, as a JSON array. Its dead letter is forwarded under these too.
pub const CC_HEADER: &str = "mortarmq-cc";
/// As [`CC_HEADER`], for the keys that the deaths do not list.
pub const BCC_HEADER: &str = "mortarmq-bcc";
/// The header with a published priority in decimal, which lets a dead letter keep it across a topic without priorities.
pub const PRIORITY_HEADER: &str = "mortarmq-priority";
/// The largest value, which leaves 10 KiB for a record's other headers.
pub const DEATHS_BYTES_MAX: usize = 6 << 10;

#[cfg(test)]
mod tests {
    use super::DeathReason::{MaxAttempts, Overflow, Rejected, Ttl};
    use super::*;

    fn deaths(history: &[(&str, DeathReason)]) -> Deaths {
        let mut deaths = Deaths::default();
        for (time_ms, &(topic, reason)) in (1..).zip(history) {
            deaths.add(DeathEntry {
                topic: topic.to_owned(),
                reason,
                count: 1,
                time_ms,
                exchange: format!("x{time_ms}"),
                routing_keys: vec![format!("k{time_ms}")],
                last_exchange: None,
                is_first: false,
            });
        }
        deaths
    }

    #[test]
    fn header_keeps_its_bytes() {
        let deaths = deaths(&[("a", Rejected), ("b", MaxAttempts), ("a", Rejected)]);
        let golden = concat!(
            r#"[{"topic":"a","reason":"rejected","count":2,"time_ms":1,"exchange":"x1","routing_keys":["k1"],"#,
            r#""last_exchange":"x3","first":true},"#,
            r#"{"topic":"b","reason":"max_attempts","count":1,"time_ms":2,"exchange":"x2","routing_keys":["k2"]}]"#
        );

        assert_eq!(deaths.encode(), Some(golden.into()));
        assert_eq!(Deaths::parse(golden.as_bytes()), Some(deaths));
    }

    #[test]
    fn rejection_ends_a_cycle() {
        let history = [("a", Ttl), ("b", Overflow), ("c", Rejected), ("b", MaxAttempts)];

        for (length, cycle) in [(1, "a"), (2, "ba"), (3, ""), (4, "b")] {
            assert_eq!(deaths(&history[..length]).topics_in_cycle().collect::<String>(), cycle);
        }
    }

    #[test]
    fn long_history_is_refused() {
        let names: Vec<_> = (0..30).map(|number| format!("{number:200}")).collect();
        let history: Vec<_> = names.iter().map(|name| (name.as_str(), Ttl)).collect();

        assert!(deaths(&history[..20]).encode().is_some());
        assert_eq!(deaths(&history).encode(), None);
    }
}
