//! The grants for exchanges, bindings and dead-letter routes. A pattern matches the names of topics and exchanges alike.
//!
//! # Source
//! docs/reference/security.md.

use mortarmq_calls::{Failure, Settings, queries};
use mortarmq_shard::Setting;
use mortarmq_shard::exchange::Destination;
use mortarmq_shard::names::{prefix_of, qualified};
use serde_json::Value;

use crate::access::login::{Caller, forbidden};
use crate::access::{Action, DEFAULT_VHOST_PATTERN};
use crate::jobs::confirmed;
use crate::queue::Queue;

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

    /// Checks that the caller could itself consume a topic's dead letters, and publish them wherever these settings send them.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    pub fn require_dead_letter_route(&self, topic: &str, settings: &Settings) -> Result<(), Failure> {
        let text = |setting: Setting| settings.get(setting.key()).and_then(Value::as_str);
        let pattern = match (text(Setting::DeadLetterExchange), text(Setting::DeadLetterRoutingKey)) {
            (None, _) => return Ok(()),
            (Some(""), Some(key)) => qualified(prefix_of(topic), key.as_bytes()),
            // Each dead letter then goes to the topics that its own routing keys name.
            (Some(""), None) => match prefix_of(topic) {
                "" => DEFAULT_VHOST_PATTERN.to_owned(),
                prefix => format!("{prefix}*"),
            },
            (Some(exchange), _) => exchange.to_owned(),
        };

        for (action, name) in [(Action::Produce, pattern.as_str()), (Action::Consume, topic)] {
            if !self.rights.may(action, name) {
                return Err(forbidden(&format!(
                    "this dead-letter exchange needs a {} grant on {name:?}",
                    action.word()
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn require_visible_exchange(&self, name: &str) -> Result<(), Failure> {
        if self.rights.may_see(name) { Ok(()) } else { Err(forbidden(&format!("no grant on exchange {name:?}"))) }
    }
}

impl Queue {
    /// Checks that the caller may add or remove a binding. Returns the owner that its destination must have; `None` if any will do.
    pub(crate) async fn authorize_binding(
        &self,
        caller: &Caller,
        source: &str,
        destination: &Destination,
    ) -> Result<Option<String>, Failure> {
        caller.require_on_exchange(Action::Consume, source)?;

        let name = destination.name();
        if !caller.rights.may(Action::Produce, name) {
            let owner = caller.rights.required_owner(name).map_err(|_| {
                forbidden(&format!("a binding to {name:?} needs a produce grant on it, or its ownership and any grant"))
            })?;
            return Ok(owner.map(str::to_owned));
        }

        if let Destination::Topic(topic) = destination {
            self.check_lock(caller, topic).await?;
        }
        Ok(None)
    }

    /// Checks the dead-letter route that a topic has after a change. A change of only the exchange or only the key gets the current
    /// value of the other, so that two concurrent changes cannot combine into a route that neither may set. Repeating the
    /// current route needs no grant.
    pub(crate) async fn authorize_dead_letter_change(
        &self,
        caller: &Caller,
        topic: &str,
        settings: &mut Settings,
    ) -> Result<(), Failure> {
        let [exchange, key] = [Setting::DeadLetterExchange, Setting::DeadLetterRoutingKey].map(Setting::key);
        let is_partial = match (settings.get(exchange), settings.get(key)) {
            (Some(name), None) => name == "",
            (None, Some(_)) => true,
            (Some(_), Some(_)) | (None, None) => false,
        };
        if caller.rights.is_admin() || (!is_partial && caller.require_dead_letter_route(topic, settings).is_ok()) {
            return Ok(());
        }

        let view = confirmed(self.run_query(queries::Topic { name: topic.to_owned() }).await)?;
        let mut is_unchanged = true;
        for name in [exchange, key] {
            let current = view.settings.get(name).unwrap_or(&Value::Null);
            is_unchanged &= settings.entry(name.to_owned()).or_insert_with(|| current.clone()) == current;
        }

        let allowed = caller.require_dead_letter_route(topic, settings);
        if allowed.is_err() && is_unchanged {
            // Setting the route again could undo a concurrent change.
            settings.retain(|name, _| name != exchange && name != key);
            return Ok(());
        }
        allowed
    }
}
