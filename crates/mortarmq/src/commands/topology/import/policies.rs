//! Finds the policy that RabbitMQ applies to a queue or an exchange, and turns it into arguments.

use std::cmp::Reverse;

use fancy_regex::Regex;
use serde_json::Value;

use super::Report;
use super::definitions::{ApplyTo, Policy, Table};

/// The policies of one kind: ordinary ones, or those of operators.
pub(super) struct Policies {
    /// Ordered by descending priority.
    entries: Vec<(Policy, Regex)>,
}

impl Policies {
    /// Compiles the patterns, and reports the keys that cannot be converted.
    pub(super) fn new(policies: Vec<Policy>, report: &mut Report) -> Self {
        let mut entries = Vec::new();
        for policy in policies {
            let subject = super::subject("policy", &policy.name, policy.vhost.as_deref());
            for key in policy.definition.keys() {
                if has_key(WITHOUT_EFFECT, key) {
                    report.warn(format!(
                        "{subject}: {key} has no effect, because every queue is on the disk of every node"
                    ));
                } else if ![LIMITS, QUEUE_KEYS, EXCHANGE_KEYS].iter().any(|keys| has_key(keys, key)) {
                    report.unsupported(&subject, format_args!("{key} is not supported"));
                }
            }

            match Regex::new(&policy.pattern) {
                Ok(pattern) => entries.push((policy, pattern)),
                Err(error) => report.unsupported(&subject, format_args!("cannot read its pattern: {error}")),
            }
        }

        entries.sort_by_key(|(policy, _)| Reverse(policy.priority));
        Self { entries }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds an object's policy to its arguments. They take precedence, except that the lower of two limits applies.
    pub(super) fn fold(&self, target: &Target<'_>, arguments: &mut Table, report: &mut Report) -> Result<(), String> {
        let Some(policy) = self.find(target, report)? else { return Ok(()) };

        for (key, value) in &policy.definition {
            let argument = match target.kind {
                ApplyTo::Exchanges if has_key(EXCHANGE_KEYS, key) => key.clone(),
                ApplyTo::Exchanges => continue,
                _ if has_key(LIMITS, key) || has_key(QUEUE_KEYS, key) => format!("x-{key}"),
                _ => continue,
            };

            let current = arguments.entry(argument).or_insert_with(|| value.clone());
            if has_key(LIMITS, key) && as_limit(key, value)? < as_limit(key, current)? {
                *current = value.clone();
            }
        }
        Ok(())
    }

    fn find(&self, target: &Target<'_>, report: &mut Report) -> Result<Option<&Policy>, String> {
        let mut found: Option<&Policy> = None;
        for (policy, pattern) in &self.entries {
            if found.is_some_and(|first| first.priority > policy.priority) {
                break;
            }
            let too_costly = |error| format!("cannot match the pattern of policy {:?}: {error}", policy.name);
            if !target.is_covered_by(policy) || !pattern.is_match(target.name).map_err(too_costly)? {
                continue;
            }

            let name = &policy.name;
            if let Some(key) = policy.definition.keys().find(|key| target.rules_out(key)) {
                report.warn(format!("as in RabbitMQ 4.2, policy {name:?} skips the queues whose type lacks {key}"));
            } else if let Some(first) = found {
                report
                    .warn(format!("policies {:?} and {name:?} overlap with one priority; the first wins", first.name));
            } else {
                found = Some(policy);
            }
        }
        Ok(found)
    }
}

/// A queue or an exchange, as a policy sees it.
pub(super) struct Target<'a> {
    pub(super) vhost: Option<&'a str>,
    pub(super) name: &'a str,
    /// The narrowest selection that includes it.
    pub(super) kind: ApplyTo,
}

impl Target<'_> {
    fn is_covered_by(&self, policy: &Policy) -> bool {
        let is_selected = [ApplyTo::All, self.kind].contains(&policy.apply_to)
            || (policy.apply_to == ApplyTo::Queues && self.kind != ApplyTo::Exchanges);
        is_selected && policy.vhost.as_deref() == self.vhost
    }

    /// Whether RabbitMQ passes over a whole policy that has this key.
    fn rules_out(&self, key: &str) -> bool {
        (self.kind == ApplyTo::ClassicQueues && has_key(NOT_FOR_CLASSIC, key))
            || (self.kind == ApplyTo::QuorumQueues && has_key(NOT_FOR_QUORUM, key))
            || (self.kind != ApplyTo::Exchanges && has_key(ONLY_FOR_STREAMS, key))
    }
}

/// A negative number means that there is no limit.
fn as_limit(key: &str, value: &Value) -> Result<u64, String> {
    let number = value.as_i64().ok_or_else(|| format!("{key} must be an integer, not {value}"))?;
    Ok(u64::try_from(number).unwrap_or(u64::MAX))
}

/// An entry that ends in a hyphen is a prefix.
fn has_key(keys: &[&str], key: &str) -> bool {
    keys.iter().any(|entry| if entry.ends_with('-') { key.starts_with(entry) } else { key == *entry })
}

const LIMITS: &[&str] = &["message-ttl", "expires", "max-length", "max-length-bytes", "delivery-limit"];
const QUEUE_KEYS: &[&str] = &["overflow", "dead-letter-exchange", "dead-letter-routing-key"];
const EXCHANGE_KEYS: &[&str] = &["alternate-exchange"];
/// These choose how RabbitMQ stores and replicates a queue.
const WITHOUT_EFFECT: &[&str] = &["ha-", "queue-", "max-in-memory-", "dead-letter-strategy", "target-group-size"];

const NOT_FOR_CLASSIC: &[&str] = &["delivery-limit", "dead-letter-strategy", "max-in-memory-", "target-group-size"];
const NOT_FOR_QUORUM: &[&str] = &["ha-", "max-priority", "queue-mode", "queue-master-locator"];
const ONLY_FOR_STREAMS: &[&str] = &["max-age", "stream-max-segment-size-bytes", "initial-cluster-size"];
