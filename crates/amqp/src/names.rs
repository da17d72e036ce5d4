//! Vhosts, and the names that AMQP reserves.

use std::fmt;
use std::sync::Arc;

use mortarmq_service::access::{DEFAULT_VHOST_PATTERN, Rights};
use mortarmq_service::resolve_reply_address;
use mortarmq_shard::names::{is_reply_queue, prefix_of, qualified, unqualified, vhost_prefix};

use crate::Exception;

/// A vhost, which is only a prefix of names. The default is `/`, whose prefix is empty.
#[derive(Clone, Debug)]
pub struct Vhost {
    name: Arc<str>,
    prefix: Arc<str>,
}

impl Vhost {
    /// Creates the vhost that a client names.
    ///
    /// # Errors
    /// If the name is too long.
    pub fn new(name: &str) -> Result<Self, Exception> {
        let too_long = || Exception::not_allowed("a vhost has at most 64 characters; an escaped byte counts as three");
        let prefix = vhost_prefix(name).ok_or_else(too_long)?;
        Ok(Self { name: name.into(), prefix: prefix.into() })
    }

    /// The vhost of a queue or exchange, by its stored name.
    #[must_use]
    pub fn of(stored: &str) -> Self {
        let prefix = prefix_of(stored);
        let escaped = prefix.strip_prefix('@').and_then(|rest| rest.strip_suffix(':'));
        escaped.map_or_else(Self::default, |escaped| Self { name: as_written(escaped).into(), prefix: prefix.into() })
    }

    /// Whether a credential has any grant in it.
    #[must_use]
    pub fn is_open_to(&self, rights: &Rights) -> bool {
        let mut patterns = rights.grants().iter().flat_map(|grant| &grant.patterns);
        rights.is_admin() || patterns.any(|pattern| reaches(pattern, self.prefix()))
    }

    /// The start of its stored names.
    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The grant pattern for all of its names, and no others.
    #[must_use]
    pub fn pattern(&self) -> String {
        if self.prefix.is_empty() { DEFAULT_VHOST_PATTERN.to_owned() } else { format!("{}*", self.prefix) }
    }

    /// The stored name of one of its queues or exchanges.
    #[must_use]
    pub fn qualify(&self, name: &str) -> String {
        let stored = qualified(&self.prefix, name.as_bytes());
        if is_reply_queue(&stored) { resolve_reply_address(&stored).into_owned() } else { stored }
    }

    /// Names a queue or exchange in a reply text as RabbitMQ does, because some clients search for that.
    pub(crate) fn describe(&self, kind: &str, name: &str) -> String {
        format!("{kind} '{}' in vhost '{}'", name.escape_debug(), self.name.escape_debug())
    }
}

impl Default for Vhost {
    fn default() -> Self {
        Self { name: "/".into(), prefix: Arc::default() }
    }
}

impl fmt::Display for Vhost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

/// A stored name without its vhost and its escapes. One that was too long to store keeps them.
#[must_use]
pub fn as_written(stored: &str) -> String {
    let name = unqualified(stored).unwrap_or_else(|| stored[prefix_of(stored).len()..].into());
    String::from_utf8_lossy(&name).into_owned()
}

/// Whether a grant's pattern matches any name in the vhost with this prefix.
fn reaches(pattern: &str, prefix: &str) -> bool {
    if prefix.is_empty() {
        return !pattern.starts_with('@');
    }
    pattern.starts_with(prefix) || pattern.strip_suffix('*').is_some_and(|start| prefix.starts_with(start))
}

/// Refuses a name that only the broker may give.
pub(crate) fn check_unreserved(name: &str) -> Result<(), Exception> {
    if name.starts_with("amq.") {
        return Err(Exception::access_refused(format_args!("the reserved prefix 'amq.*' is not allowed in {name:?}")));
    }
    Ok(())
}

/// The pseudo-queue of direct reply-to.
pub(crate) const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// The header that an exchange of the type `x-delayed-message` reads.
pub const DELAY_HEADER: &str = "x-delay";
