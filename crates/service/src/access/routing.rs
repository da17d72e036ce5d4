//! The grants for exchanges, bindings and dead-letter routes. A pattern matches the names of topics and exchanges alike.
//!
//! # Source
//! docs/operating/security.md.

use mortarmq_calls::{Failure, Settings, queries};
use mortarmq_shard::Setting;
use mortarmq_shard::names::{prefix_of, qualified};
use serde_json::Value;

use crate::access::Action;
use crate::access::login::{Caller, forbidden};
use crate::queue::{Queue, no_majority};

impl Caller {
    /// Checks that a grant allows an action on an exchange.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require_on_exchange(&self, action: Action, name: &str) -> Result<(), Failure> {
        if self.rights.may(action, name) {
            return Ok(());
        }
        Err(forbidden(&format!("{0} not allowed on exchange {name:?}; it needs a {0} grant", action.word())))
    }

    /// Checks that the caller could itself publish to every place where these settings send a topic's dead letters.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require_dead_letter_route(&self, topic: &str, settings: &Settings) -> Result<(), Failure> {
        let text = |setting: Setting| settings.get(setting.key()).and_then(Value::as_str);
        let pattern = match (text(Setting::DeadLetterExchange), text(Setting::DeadLetterRoutingKey)) {
            (None, _) => return Ok(()),
            (Some(""), Some(key)) => qualified(prefix_of(topic), key.as_bytes()),
            // Each dead letter then goes to the topics that its own routing keys name.
            (Some(""), None) => format!("{}*", prefix_of(topic)),
            (Some(exchange), _) => exchange.to_owned(),
        };

        if self.rights.may(Action::Produce, &pattern) {
            return Ok(());
        }
        Err(forbidden(&format!("this dead-letter exchange needs a produce grant on {pattern:?}")))
    }

    pub(crate) fn require_visible_exchange(&self, name: &str) -> Result<(), Failure> {
        if self.rights.may_see(name) { Ok(()) } else { Err(forbidden(&format!("no grant on exchange {name:?}"))) }
    }

    /// Checks the grants to add or remove a binding. Returns the owner that its destination must have; `None` if any will do.
    pub(crate) fn require_binding(&self, source: &str, destination: &str) -> Result<Option<String>, Failure> {
        self.require_on_exchange(Action::Consume, source)?;
        if self.rights.may(Action::Produce, destination) {
            return Ok(None);
        }

        let owner = self.rights.required_owner(destination).map_err(|_| {
            forbidden(&format!(
                "a binding to {destination:?} needs a produce grant on it, or its ownership and any grant"
            ))
        })?;
        Ok(owner.map(str::to_owned))
    }
}

impl Queue {
    /// Checks the dead-letter route that a topic has after a change. A change of only the exchange or only the key gets the current
    /// value of the other, so that two concurrent changes cannot combine into a route that neither may set.
    pub(crate) async fn authorize_dead_letter_change(
        &self,
        caller: &Caller,
        topic: &str,
        settings: &mut Settings,
    ) -> Result<(), Failure> {
        let [exchange, key] = [Setting::DeadLetterExchange, Setting::DeadLetterRoutingKey].map(Setting::key);
        let missing = match (settings.get(exchange), settings.get(key)) {
            _ if caller.rights.is_admin() => return Ok(()),
            (Some(name), None) if name == "" => key,
            (None, Some(_)) => exchange,
            _ => return caller.require_dead_letter_route(topic, settings),
        };

        let reply = self.run_query(queries::Topic { name: topic.to_owned() }).await;
        if reply.is_stale {
            return Err(no_majority());
        }
        let view = reply.result?;

        settings.insert(missing.to_owned(), view.settings.get(missing).cloned().unwrap_or(Value::Null));
        caller.require_dead_letter_route(topic, settings)
    }
}
