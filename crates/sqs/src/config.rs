//! The rules for a queue's configuration as the admin API and topology files hold it.
//!
//! Every state that SQS actions can reach must be accepted, or an export could not be applied. So a dead-letter queue need not exist,
//! and its `RedriveAllowPolicy` is not consulted: both can change after a redrive policy is set.

use std::ops::Range;

use mortarmq_admin_api::SqsConfig;
use mortarmq_service::QueueEdit;
use mortarmq_shard::Profile;
use strum::VariantArray as _;

use crate::error::Error;
use crate::names::{is_fifo, is_queue};
use crate::queue::attributes::Name;
use crate::queue::changes::{NewValue, parse_value};
use crate::queue::tags;
use crate::text::quoted;

/// The values of `retention_ms` that only an SQS queue can have.
pub const SHORT_RETENTION_MS: Range<u64> = 60_000..3_600_000;

/// Adds an empty value for each attribute that the queue could store and does not.
pub fn complete(queue: &str, config: &mut SqsConfig) {
    for &name in Name::VARIANTS {
        if why_not_stored(queue, name).is_none() {
            config.attributes.entry(name.as_str().to_owned()).or_default();
        }
    }
    config.dead_letter_queue.get_or_insert_default();
    config.strict_deduplication.get_or_insert_default();
}

/// Validates a configuration, and spells its attributes as they are stored.
///
/// # Errors
/// A message that names the invalid value.
pub fn normalize(queue: &str, config: &mut SqsConfig) -> Result<(), String> {
    if !is_queue(queue) {
        return Err("a dead-letter topic is not an SQS queue".to_owned());
    }
    if config.strict_deduplication == Some(true) && !is_fifo(queue) {
        return Err("only a FIFO queue has strict_deduplication".to_owned());
    }
    if let Some(target) = config.dead_letter_queue.as_deref()
        && !target.is_empty()
        && (!is_queue(target) || target == queue || is_fifo(target) != is_fifo(queue))
    {
        return Err(format!(
            "dead_letter_queue {} must name another queue of this type, FIFO or standard",
            quoted(target)
        ));
    }

    for (name, text) in &mut config.attributes {
        *text = stored_text(queue, name, text).map_err(|error| error.message)?;
    }
    add_tags(config, &mut Profile::default())
}

/// Applies a change.
///
/// # Errors
/// As [`normalize`], or if the queue would have too many tags.
pub fn apply(queue: &str, mut change: SqsConfig, edit: &mut QueueEdit) -> Result<(), String> {
    normalize(queue, &mut change)?;

    let profile = &mut edit.profile;
    add_tags(&change, profile)?;
    profile.attributes.extend(change.attributes);
    profile.attributes.retain(|_, text| !text.is_empty());

    if let Some(target) = change.dead_letter_queue {
        profile.dead_letter_topic = (!target.is_empty()).then_some(target);
    }
    if let Some(is_strict) = change.strict_deduplication {
        profile.has_strict_keys = is_strict;
    }
    if let Some(retention_ms) = change.retention_ms {
        edit.settings.insert("retention_ms".to_owned(), retention_ms.into());
    }
    Ok(())
}

fn add_tags(config: &SqsConfig, profile: &mut Profile) -> Result<(), String> {
    let pairs = config.tags.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    tags::check(pairs.collect()).and_then(|pairs| tags::add(profile, &pairs)).map_err(|error| error.message)
}

fn stored_text(queue: &str, key: &str, text: &str) -> Result<String, Error> {
    let name = Name::parse(key)?;
    if let Some(reason) = why_not_stored(queue, name) {
        return Err(Error::invalid(format!("{key} {reason}")));
    }
    if text.is_empty() {
        return Ok(String::new());
    }

    match parse_value(name, text)? {
        NewValue::Number(1..) if name == Name::VisibilityTimeout => {
            Err(Error::invalid("a VisibilityTimeout other than 0 is set as lease_ms of the group default"))
        }
        NewValue::Number(number) => Ok(number.to_string()),
        NewValue::Text(text) => Ok(text),
        NewValue::Absent | NewValue::Redrive(_) => unreachable!("empty values and RedrivePolicy are handled above"),
    }
}

/// Why the queue's profile cannot hold an attribute; `None` if it can.
fn why_not_stored(queue: &str, name: Name) -> Option<&'static str> {
    match name {
        Name::QueueArn
        | Name::ApproximateNumberOfMessages
        | Name::ApproximateNumberOfMessagesNotVisible
        | Name::ApproximateNumberOfMessagesDelayed
        | Name::CreatedTimestamp
        | Name::LastModifiedTimestamp => Some("is read-only"),
        Name::MaximumMessageSize => Some("is set as max_message_bytes of the topic"),
        Name::MessageRetentionPeriod => Some("is set as retention_ms of the topic"),
        Name::RedrivePolicy => Some("is set as dead_letter_queue, and as max_attempts of the group default"),
        Name::FifoQueue => Some("follows from a name that ends in .fifo"),
        _ => (name.is_fifo_only() && !is_fifo(queue)).then_some("needs a FIFO queue"),
    }
}
