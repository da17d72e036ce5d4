//! The arguments of a queue as the settings of its topic.

use mortarmq_calls::Settings;
use mortarmq_shard::settings::{Scope, Setting, SettingsPatch};
use serde_json::Value;

use super::arguments::{Arguments, CONSUMER_TIMEOUT, QUEUE_TYPE, invalid};
use super::declaration::Difference;
use crate::Exception;
use crate::names::Vhost;

/// The arguments that stand for a setting.
const SETTINGS: [(&str, Setting); 10] = [
    ("x-message-ttl", Setting::TtlMs),
    ("x-expires", Setting::DeleteIdleMs),
    ("x-max-length", Setting::MaxReady),
    ("x-max-length-bytes", Setting::MaxReadyBytes),
    ("x-overflow", Setting::Overflow),
    ("x-max-priority", Setting::MaxPriority),
    ("x-delivery-limit", Setting::MaxAttempts),
    ("x-dead-letter-exchange", Setting::DeadLetterExchange),
    ("x-dead-letter-routing-key", Setting::DeadLetterRoutingKey),
    ("x-single-active-consumer", Setting::SingleActive),
];

/// RabbitMQ's quorum queues redeliver 20 times, and treat priorities from 5 up as high.
const QUORUM_DEFAULTS: [(Setting, u64); 2] = [(Setting::MaxAttempts, 21), (Setting::MaxPriority, 5)];

/// The settings of a new queue.
///
/// # Errors
/// Names the first argument that is invalid, or unsupported and not `ignored`.
pub fn queue_settings(
    vhost: &Vhost,
    auto_delete: bool,
    arguments: &Arguments,
    ignored: &[String],
) -> Result<Settings, Exception> {
    let mut settings = Settings::from_iter([entry(Setting::Preset, "amqp")]);
    if is_quorum(arguments)? {
        settings.extend(QUORUM_DEFAULTS.map(|(setting, value)| entry(setting, value)));
    }
    if auto_delete {
        settings.extend([entry(Setting::AutoDelete, true)]);
    }

    arguments.refuse_unknown(is_queue_argument, ignored)?;
    arguments.count(CONSUMER_TIMEOUT)?;

    for (key, setting) in SETTINGS {
        let Some(value) = convert(vhost, arguments, key, setting)? else { continue };
        let given = Settings::from_iter([entry(setting, value)]);
        let note = if setting == Setting::MaxAttempts { "the attempts are one more than this limit: " } else { "" };
        SettingsPatch::from_json(&given, Scope::Topic).map_err(|error| invalid(key, format_args!("{note}{error}")))?;
        settings.extend(given);
    }
    Ok(settings)
}

pub(super) fn is_queue_argument(key: &str) -> bool {
    key == QUEUE_TYPE || key == CONSUMER_TIMEOUT || SETTINGS.iter().any(|(known, _)| *known == key)
}

pub(super) fn is_quorum(arguments: &Arguments) -> Result<bool, Exception> {
    match arguments.text(QUEUE_TYPE)? {
        None | Some("classic") => Ok(false),
        Some("quorum") => Ok(true),
        Some(other) => Err(invalid(QUEUE_TYPE, format_args!("{other:?} is not supported; use classic or quorum"))),
    }
}

/// Compares a declare with a topic that no declare has created. Only the settings that it asks for count.
pub(super) fn find_difference(arguments: &Arguments, wanted: &Settings, current: &Settings) -> Option<Difference> {
    // Only a profile can hold this argument, and the topic has none.
    if let Some(timeout) = arguments.0.get(CONSUMER_TIMEOUT) {
        return Some(Difference::new(CONSUMER_TIMEOUT, Some(timeout), None));
    }

    let may_be_imported = wanted.get(Setting::Preset.key()) == current.get(Setting::Preset.key());
    let mut given = SETTINGS
        .into_iter()
        .filter(|(key, _)| arguments.0.contains_key(*key))
        .chain([("auto_delete", Setting::AutoDelete)]);

    given.find_map(|(key, setting)| {
        let wanted = wanted.get(setting.key())?;
        let current = current.get(setting.key());
        let is_met = |current| current == wanted || (may_be_imported && is_lower_limit(setting, current, wanted));
        (!current.is_some_and(is_met)).then(|| Difference::new(key, Some(wanted), current))
    })
}

/// An import folds policies into the settings, and a policy can lower a limit that the program declares.
fn is_lower_limit(setting: Setting, current: &Value, wanted: &Value) -> bool {
    let Some((current, wanted)) = current.as_u64().zip(wanted.as_u64()) else { return false };

    match setting {
        Setting::MaxReady | Setting::MaxReadyBytes => current < wanted,
        Setting::TtlMs | Setting::DeleteIdleMs | Setting::MaxAttempts => {
            current != 0 && (current < wanted || wanted == 0)
        }
        _ => false,
    }
}

fn convert(vhost: &Vhost, arguments: &Arguments, key: &str, setting: Setting) -> Result<Option<Value>, Exception> {
    let Some(value) = arguments.0.get(key) else { return Ok(None) };

    Ok(match setting {
        // As a setting, 0 would mean no TTL.
        Setting::TtlMs => arguments.count(key)?.map(|ttl_ms| ttl_ms.max(1).into()),
        Setting::DeleteIdleMs if value == 0 => return Err(invalid(key, "expected a positive integer, got 0")),
        // The limit does not count the first attempt, and a negative one means none.
        Setting::MaxAttempts => {
            arguments.get(key, "an integer", Value::as_i64)?.map(|limit| limit.saturating_add(1).max(0).into())
        }
        Setting::Overflow => match value.as_str() {
            Some("drop-head") => Some("evict".into()),
            Some("reject-publish") => Some("reject".into()),
            _ => return Err(invalid(key, format_args!("{value} is not supported; use drop-head or reject-publish"))),
        },
        Setting::DeadLetterExchange if value != "" => arguments.text(key)?.map(|name| vhost.qualify(name).into()),
        Setting::DeadLetterRoutingKey if !arguments.0.contains_key("x-dead-letter-exchange") => {
            return Err(invalid(key, "it needs x-dead-letter-exchange"));
        }
        _ => Some(value.clone()),
    })
}

fn entry(setting: Setting, value: impl Into<Value>) -> (String, Value) {
    (setting.key().to_owned(), value.into())
}
