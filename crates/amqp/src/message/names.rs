//! The names in a record, as clients spell them.

use std::borrow::Cow;

use mortarmq_shard::names::{prefix_of, qualified, unqualified};

/// A stored name without its vhost and its escapes. One that ends in a hash keeps its escapes, unless it is among `known`.
pub(super) fn client_name<'a>(stored: &'a str, known: impl IntoIterator<Item = &'a str>) -> Cow<'a, str> {
    let prefix = prefix_of(stored);
    let escaped = Cow::Borrowed(&stored[prefix.len()..]);
    if !escaped.contains('~') {
        return escaped;
    }

    match unqualified(stored) {
        Some(name) => String::from_utf8(name).map_or(escaped, Cow::Owned),
        None => {
            known.into_iter().find(|name| qualified(prefix, name.as_bytes()) == stored).map_or(escaped, Cow::Borrowed)
        }
    }
}

pub(super) fn is_hashed(stored: &str) -> bool {
    stored.contains('~') && unqualified(stored).is_none()
}

/// The header with the publisher's spelling of an exchange whose stored name ends in a hash.
pub(super) const EXCHANGE_NAME_HEADER: &str = "mortarmq-amqp-exchange";
