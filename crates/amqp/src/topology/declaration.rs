//! The flags and arguments with which a queue or exchange was declared, which a redeclare must repeat.

use std::collections::BTreeMap;

use mortarmq_shard::profile::AMQP_ATTRIBUTE;
use serde_json::{Map, Value};

use crate::Exception;
use crate::names::as_written;

/// Flags and arguments by name. They are stored as JSON in one attribute of the object.
#[derive(Debug, Default)]
pub struct Declaration(pub Map<String, Value>);

impl Declaration {
    /// Returns `None` for an object that was created through another interface.
    #[must_use]
    pub fn stored_in(attributes: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(attributes.get(AMQP_ATTRIBUTE)?).ok().map(Self)
    }

    /// The name by which AMQP clients know an object. If it is too long to be stored whole, only its declaration has it.
    #[must_use]
    pub fn name_in(attributes: Option<&BTreeMap<String, String>>, stored: &str) -> String {
        let declared = || Some(Self::stored_in(attributes?)?.0.get("name")?.as_str()?.to_owned());
        declared().unwrap_or_else(|| as_written(stored))
    }

    pub(super) fn to_attributes(&self) -> BTreeMap<String, String> {
        BTreeMap::from([(AMQP_ATTRIBUTE.to_owned(), Value::from(self.0.clone()).to_string())])
    }

    pub(super) fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.0.insert(key.to_owned(), value.into());
        self
    }

    pub(super) fn find_difference(&self, current: &Self) -> Option<Difference> {
        let key = self.0.keys().chain(current.0.keys()).find(|key| self.0.get(*key) != current.0.get(*key))?;
        Some(Difference::new(key, self.0.get(key), current.0.get(key)))
    }
}

/// A flag or argument in which a redeclare differs.
pub(super) struct Difference {
    key: String,
    received: String,
    current: String,
}

impl Difference {
    pub(super) fn new(key: &str, received: Option<&Value>, current: Option<&Value>) -> Self {
        let show = |value: Option<&Value>| match value {
            None | Some(Value::Null) => "none".to_owned(),
            Some(Value::String(text)) => format!("'{}'", text.escape_debug()),
            Some(other) => format!("'{other}'"),
        };
        Self { key: key.escape_debug().to_string(), received: show(received), current: show(current) }
    }

    pub(super) fn into_exception(self, object: &str) -> Exception {
        let Self { key, received, current } = self;
        Exception::precondition_failed(format_args!(
            "inequivalent arg '{key}' for {object}: received {received} but current is {current}; \
             declare it with the current value, or delete it first"
        ))
    }
}
