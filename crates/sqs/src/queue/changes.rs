//! The attributes that a request sets: their validation, and their effect on a queue.

use mortarmq_calls::QueueView;
use mortarmq_service::QueueEdit;
use mortarmq_shard::Catalog;
use mortarmq_shard::settings::LEASE_MIN_MS;
use serde_json::{Map, Value};

use super::attributes::{KEY_REUSE_DEFAULT_S, Name};
use super::redrive::{AllowPolicy, RedrivePolicy};
use crate::api::Api;
use crate::error::{Code, Error};
use crate::message::outgoing::DELAY_MAX_S;
use crate::names::is_fifo;
use crate::request::Request;
use crate::text::is_clean;

/// New values for attributes of one queue.
#[derive(Debug)]
pub(crate) struct Changes<'a> {
    queue: &'a str,
    values: Vec<(Name, NewValue)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NewValue {
    Absent,
    Number(u64),
    Text(String),
    Redrive(RedrivePolicy),
}

impl<'a> Changes<'a> {
    pub(crate) fn parse(queue: &'a str, given: &[(&str, &str)]) -> Result<Self, Error> {
        let change = |&(name, text): &(&str, &str)| {
            let name = Name::parse(name)?;
            if name.is_fifo_only() && !is_fifo(queue) {
                return Err(Error::new(Code::InvalidAttributeName, format!("only a FIFO queue has {}", name.as_str())));
            }
            Ok((name, parse_value(name, text)?))
        };
        Ok(Self { queue, values: given.iter().map(change).collect::<Result<_, _>>()? })
    }

    /// Applies the changes, after checking a redrive policy against the catalog and the caller's grants.
    pub(crate) fn apply(&self, request: &Request<'_>, catalog: &Catalog, edit: &mut QueueEdit) -> Result<(), Error> {
        let QueueEdit { settings, queue, profile } = edit;
        for (name, value) in &self.values {
            let key = name.as_str().to_owned();
            match (name, value) {
                (Name::FifoQueue, _) => {}
                (Name::VisibilityTimeout, NewValue::Number(seconds)) => {
                    queue.insert("lease_ms".into(), (seconds * 1000).max(LEASE_MIN_MS).into());
                    match seconds {
                        0 => profile.attributes.insert(key, "0".to_owned()),
                        _ => profile.attributes.remove(&key),
                    };
                }
                (Name::MessageRetentionPeriod, NewValue::Number(seconds)) => {
                    settings.insert("retention_ms".into(), (seconds * 1000).into());
                }
                (Name::MaximumMessageSize, NewValue::Number(bytes)) => {
                    settings.insert("max_message_bytes".into(), (*bytes).into());
                }
                (_, NewValue::Redrive(policy)) => {
                    policy.check(&request.caller, catalog, self.queue)?;
                    queue.insert("max_attempts".into(), policy.max_receive_count.into());
                    profile.dead_letter_topic = Some(policy.target.clone());
                }
                (Name::RedrivePolicy, NewValue::Absent) => {
                    queue.insert("max_attempts".into(), 0.into());
                    profile.dead_letter_topic = None;
                }
                (_, NewValue::Absent) => drop(profile.attributes.remove(&key)),
                (_, NewValue::Number(number)) => drop(profile.attributes.insert(key, number.to_string())),
                (_, NewValue::Text(text)) => drop(profile.attributes.insert(key, text.clone())),
            }
        }
        Ok(())
    }

    /// The first attribute that an existing queue has another value for.
    pub(crate) fn first_difference(&self, api: &Api, view: &QueueView) -> Option<Name> {
        let json = |text: &str| serde_json::from_str::<Map<String, Value>>(text).ok();
        let is_same = |name: Name, value: &NewValue| match (value, name.value(api, self.queue, view)) {
            (NewValue::Number(period), None) if name == Name::KmsDataKeyReusePeriodSeconds => {
                period.to_string() == KEY_REUSE_DEFAULT_S
            }
            (value, None) => *value == NewValue::Absent,
            (NewValue::Absent, Some(_)) => false,
            (NewValue::Number(number), Some(current)) => number.to_string() == current,
            (NewValue::Redrive(policy), Some(current)) => policy.to_json(api) == current,
            (NewValue::Text(text), Some(current)) => {
                *text == current || json(text).is_some_and(|policy| Some(policy) == json(&current))
            }
        };
        self.values.iter().find(|(name, value)| !is_same(*name, value)).map(|(name, _)| *name)
    }
}

pub(crate) fn parse_value(name: Name, text: &str) -> Result<NewValue, Error> {
    let invalid = |expected: &str| {
        Error::new(Code::InvalidAttributeValue, format!("invalid value for {}: expected {expected}", name.as_str()))
    };
    let number = |least: u32, most: u32| match text.parse::<u32>() {
        Ok(number) if (least..=most).contains(&number) => Ok(NewValue::Number(number.into())),
        Ok(_) | Err(_) => Err(invalid(&format!("an integer from {least} to {most}"))),
    };
    let word = |text: &str, words: &[&str]| {
        words.contains(&text).then(|| NewValue::Text(text.to_owned())).ok_or_else(|| invalid(&words.join(" or ")))
    };
    let checked = |is_valid: fn(&str) -> bool, expected: &str| {
        let is_valid = text.len() <= TEXT_BYTES_MAX && is_clean(text) && is_valid(text);
        is_valid
            .then(|| NewValue::Text(text.to_owned()))
            .ok_or_else(|| invalid(&format!("{expected}, in at most 8 KiB")))
    };
    let unprotected = |cause: &str| {
        let text = format!("{} would protect nothing, because {cause}; remove the attribute", name.as_str());
        Err(Error::new(Code::InvalidAttributeValue, text))
    };
    match name {
        Name::Policy | Name::RedrivePolicy | Name::RedriveAllowPolicy | Name::KmsMasterKeyId if text.is_empty() => {
            Ok(NewValue::Absent)
        }
        Name::VisibilityTimeout => number(0, VISIBILITY_MAX_S),
        Name::MessageRetentionPeriod => number(60, 1_209_600),
        Name::MaximumMessageSize => number(1024, MESSAGE_BYTES_MAX),
        Name::DelaySeconds => number(0, DELAY_MAX_S),
        Name::ReceiveMessageWaitTimeSeconds => number(0, WAIT_MAX_S),
        Name::KmsDataKeyReusePeriodSeconds => number(60, 86_400),
        Name::FifoQueue => word(&text.to_ascii_lowercase(), &["true"]),
        Name::KmsMasterKeyId => unprotected(UNENCRYPTED),
        Name::SqsManagedSseEnabled if text.eq_ignore_ascii_case("true") => unprotected(UNENCRYPTED),
        Name::Policy if has_denial(text) => unprotected("only grants control access, and no Deny statement does"),
        Name::SqsManagedSseEnabled | Name::ContentBasedDeduplication => {
            word(&text.to_ascii_lowercase(), &["true", "false"])
        }
        Name::DeduplicationScope => word(text, &["queue", "messageGroup"]),
        Name::FifoThroughputLimit => word(text, &["perQueue", "perMessageGroupId"]),
        Name::Policy => checked(|text| serde_json::from_str::<Map<String, Value>>(text).is_ok(), "a JSON object"),
        Name::RedriveAllowPolicy => checked(|text| AllowPolicy::parse(text).is_some(), AllowPolicy::EXPECTED),
        Name::RedrivePolicy => RedrivePolicy::parse(text).map(NewValue::Redrive),
        Name::QueueArn
        | Name::ApproximateNumberOfMessages
        | Name::ApproximateNumberOfMessagesNotVisible
        | Name::ApproximateNumberOfMessagesDelayed
        | Name::CreatedTimestamp
        | Name::LastModifiedTimestamp => {
            Err(Error::new(Code::InvalidAttributeName, format!("the attribute {} is read-only", name.as_str())))
        }
    }
}

fn has_denial(policy: &str) -> bool {
    let policy: Value = serde_json::from_str(policy).unwrap_or_default();
    let statements = &policy["Statement"];
    let statements = statements.as_array().map_or(std::slice::from_ref(statements), Vec::as_slice);
    statements.iter().any(|it| it["Effect"].as_str().is_some_and(|effect| effect.eq_ignore_ascii_case("deny")))
}

const UNENCRYPTED: &str = "the broker does not encrypt its files (encrypt its volume instead)";
pub(crate) const VISIBILITY_MAX_S: u32 = 43_200;
pub(crate) const WAIT_MAX_S: u32 = 20;
/// The limit on a message, and on a whole batch.
pub(crate) const MESSAGE_BYTES_MAX: u32 = 1 << 20;
/// The limit on a policy.
pub(crate) const TEXT_BYTES_MAX: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use super::{Changes, Code};

    #[test]
    fn each_kind_of_bad_attribute_has_its_own_code() {
        let redrive = |count| format!(r#"{{"deadLetterTargetArn":"arn:aws:sqs:r:0:d","maxReceiveCount":{count}}}"#);
        for (queue, name, value, expected) in [
            ("q", "VisibilityTimeout", "43200", None),
            ("q", "VisibilityTimeout", "43201", Some(Code::InvalidAttributeValue)),
            ("q", "Color", "red", Some(Code::InvalidAttributeName)),
            ("q", "QueueArn", "a", Some(Code::InvalidAttributeName)),
            ("q", "FifoQueue", "false", Some(Code::InvalidAttributeName)),
            ("q.fifo", "FifoQueue", "false", Some(Code::InvalidAttributeValue)),
            ("q.fifo", "ContentBasedDeduplication", "True", None),
            ("q", "Policy", "", None),
            ("q", "Policy", "{", Some(Code::InvalidAttributeValue)),
            ("q", "RedrivePolicy", &redrive("\"1000\""), None),
            ("q", "RedrivePolicy", &redrive("0"), Some(Code::InvalidParameterValue)),
            ("q", "RedriveAllowPolicy", r#"{"redrivePermission":"denyAll"}"#, None),
            ("q", "RedriveAllowPolicy", r#"{"redrivePermission":"byQueue"}"#, Some(Code::InvalidAttributeValue)),
        ] {
            let found = Changes::parse(queue, &[(name, value)]).err().map(|error| error.code);
            assert_eq!(found, expected, "{name} = {value}");
        }
    }
}
