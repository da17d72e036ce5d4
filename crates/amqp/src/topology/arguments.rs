//! The argument table of a method, and the arguments that have no effect.

use std::fmt::Display;

use amq_protocol::types::{AMQPValue, FieldTable};
use serde_json::{Map, Value};

use super::settings::is_queue_argument;
use crate::Exception;
use crate::message::value_text;

/// Arguments as JSON, in which integers of all widths compare by value.
#[derive(Clone, Debug, Default)]
pub struct Arguments(pub Map<String, Value>);

impl Arguments {
    /// Checks the arguments of a `basic.consume`, and returns its timeout.
    pub(crate) fn consumer_timeout_ms(&self, ignored: &[String]) -> Result<Option<u64>, Exception> {
        // Clients often repeat their queue's arguments, which RabbitMQ ignores here.
        self.refuse_unknown(|key| key == PRIORITY || is_queue_argument(key), ignored)?;
        self.count(CONSUMER_TIMEOUT)
    }

    /// The priority of a `basic.consume`.
    pub(crate) fn consumer_priority(&self, ignored: &[String]) -> Result<i32, Exception> {
        if ignored.iter().any(|name| name == PRIORITY) {
            return Ok(0);
        }
        Ok(self.get(PRIORITY, "an integer of 32 bits", |value| value.as_i64()?.try_into().ok())?.unwrap_or(0))
    }

    /// Refuses every argument that asks for an unknown feature, unless the operator has chosen to ignore it.
    pub(super) fn refuse_unknown(&self, is_known: impl Fn(&str) -> bool, ignored: &[String]) -> Result<(), Exception> {
        match self.0.keys().find(|key| !is_known(key) && !has_no_effect(key) && !ignored.contains(key)) {
            Some(key) => Err(invalid(key, "it is not supported; remove it, or list it in amqp_ignored_arguments")),
            None => Ok(()),
        }
    }

    pub(super) fn count(&self, key: &str) -> Result<Option<u64>, Exception> {
        self.get(key, "an integer that is not negative", Value::as_u64)
    }

    pub(super) fn text(&self, key: &str) -> Result<Option<&str>, Exception> {
        self.get(key, "a string", Value::as_str)
    }

    /// Returns an argument if it is given. `read` returns `None` for a value that is not as `expected`.
    pub(super) fn get<'a, T>(
        &'a self,
        key: &str,
        expected: &str,
        read: impl Fn(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, Exception> {
        let read = |value| read(value).ok_or_else(|| invalid(key, format_args!("expected {expected}, got {value}")));
        self.0.get(key).map(read).transpose()
    }
}

impl From<&FieldTable> for Arguments {
    fn from(table: &FieldTable) -> Self {
        Self(table.inner().iter().map(|(key, value)| (key.to_string(), to_json(value))).collect())
    }
}

/// The other scalars become the text that a header of that value is matched as.
fn to_json(value: &AMQPValue) -> Value {
    match value {
        AMQPValue::Boolean(flag) => (*flag).into(),
        AMQPValue::ShortShortInt(number) => (*number).into(),
        AMQPValue::ShortShortUInt(number) => (*number).into(),
        AMQPValue::ShortInt(number) => (*number).into(),
        AMQPValue::ShortUInt(number) => (*number).into(),
        AMQPValue::LongInt(number) => (*number).into(),
        AMQPValue::LongUInt(number) => (*number).into(),
        AMQPValue::LongLongInt(number) => (*number).into(),
        AMQPValue::FieldArray(items) => items.as_slice().iter().map(to_json).collect(),
        AMQPValue::FieldTable(table) => Arguments::from(table).0.into(),
        _ => match value_text(value).map(String::from_utf8) {
            Some(Ok(text)) => text.into(),
            Some(Err(binary)) => binary.into_bytes().into(),
            None => Value::Null,
        },
    }
}

/// Whether an argument is the application's own, or only tunes how RabbitMQ stores and replicates.
fn has_no_effect(key: &str) -> bool {
    let Some(name) = key.strip_prefix("x-") else { return true };

    matches!(name, "queue-mode" | "queue-version" | "queue-leader-locator" | "queue-master-locator")
        || matches!(name, "ha-policy" | "cancel-on-ha-failover" | "dead-letter-strategy")
        || name.starts_with("quorum-")
        || name.starts_with("max-in-memory-")
}

pub(super) fn invalid(key: &str, reason: impl Display) -> Exception {
    Exception::precondition_failed(format_args!("invalid arg '{}': {reason}", key.escape_debug()))
}

pub(super) const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
const PRIORITY: &str = "x-priority";
pub(super) const QUEUE_TYPE: &str = "x-queue-type";
