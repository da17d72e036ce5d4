//! The rules for topic, exchange and group names.

use crate::rule::Rule;

mod vhost;

pub use vhost::{REPLY_QUEUE_PREFIX, is_reply_queue, prefix_of, qualified, unqualified, vhost_prefix};

/// The reason that a name is rejected. The message states the violated rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty.
    #[error("a name must not be empty")]
    Empty,
    /// The name is too long.
    #[error("a name may have at most {NAME_MAX_BYTES} characters, found {found}")]
    TooLong {
        /// Its length in characters.
        found: usize,
    },
    /// A character outside the allowed set.
    #[error("a name may contain only A-Z a-z 0-9 {punctuation}, found {character:?} at position {place}")]
    Character {
        /// The first character that is not allowed.
        character: char,
        /// Its position, starting at 1.
        place: usize,
        /// The allowed punctuation, separated by spaces.
        punctuation: &'static str,
    },
    /// The name has a special meaning in file system and HTTP paths.
    #[error("the names . and .. are not allowed")]
    Dots,
    /// The name is reserved for the broker.
    #[error("names that start with $ are reserved for the broker")]
    Reserved,
    /// No grant is checked for such a name, so only a locked queue may have it.
    #[error("names that start with {REPLY_QUEUE_PREFIX} are reserved for AMQP's direct reply-to")]
    ReplyQueue,
}

/// The maximum length of a name.
pub const NAME_MAX_BYTES: usize = 200;

/// Validates the name of a group, a schedule or a user.
///
/// # Errors
/// The first rule that the name breaks.
pub fn check_name(name: &str) -> Result<(), NameError> {
    check(name, ". _ -")
}

/// Validates the name of a topic or an exchange.
///
/// # Errors
/// The first rule that the name breaks.
pub fn check_topic_name(name: &str) -> Result<(), NameError> {
    check(name, ". _ - @ : ~")
}

/// Validates the name of a topic under the rules of an apply version.
pub(crate) fn check_topic_name_at(apply_version: u32, name: &str) -> Result<(), NameError> {
    if Rule::VhostNames.is_in_force(apply_version) { check_topic_name(name) } else { check_name(name) }
}

fn check(name: &str, punctuation: &'static str) -> Result<(), NameError> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || (it != ' ' && punctuation.contains(it));

    if name.is_empty() {
        return Err(NameError::Empty);
    }
    if is_reserved(name) {
        return Err(NameError::Reserved);
    }
    if name == "." || name == ".." {
        return Err(NameError::Dots);
    }
    if let Some((place, character)) = name.chars().enumerate().find(|(_, character)| !is_allowed(*character)) {
        return Err(NameError::Character { character, place: place + 1, punctuation });
    }
    if name.len() > NAME_MAX_BYTES {
        return Err(NameError::TooLong { found: name.len() });
    }
    Ok(())
}

/// The key under which a topic's name is unique. It ignores case, except in the vhost, so that no tenant can take another's names.
///
/// Keys sort as the lower-case names do, and a key is its own key: the places of the vhost's capitals follow the name.
#[must_use]
pub fn name_key(name: &str) -> String {
    let mut key = name.to_ascii_lowercase();
    for (place, _) in prefix_of(source_name(name).unwrap_or(name)).match_indices(|it: char| it.is_ascii_uppercase()) {
        key.extend([" ", &place.to_string()]);
    }
    key
}

/// The lower-case name in a [key](name_key).
#[must_use]
pub fn lower_case_name(key: &str) -> &str {
    key.split_once(' ').map_or(key, |(name, _)| name)
}

/// The name of a topic's dead-letter topic.
#[must_use]
pub fn dead_letter_name(topic: &str) -> String {
    format!("{DEAD_LETTER_PREFIX}{topic}")
}

/// The source topic's name, if `name` is that of a dead-letter topic.
#[must_use]
pub fn source_name(name: &str) -> Option<&str> {
    name.strip_prefix(DEAD_LETTER_PREFIX)
}

/// Whether the name is reserved for topics that the broker creates.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    name.starts_with('$')
}

const DEAD_LETTER_PREFIX: &str = "$dlq.";

#[cfg(test)]
mod tests {
    use super::{NameError, check_name, check_topic_name_at, dead_letter_name, source_name};

    #[test]
    fn vhost_characters_need_version_3() {
        for name in ["@a", "a:b", "a~20"] {
            assert_eq!(check_topic_name_at(3, name), Ok(()));
            assert!(check_topic_name_at(2, name).is_err() && check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_dead_letter_topic_is_named_for_its_source_and_by_the_broker_only() {
        assert_eq!(dead_letter_name("orders"), "$dlq.orders");
        assert_eq!(source_name("$dlq.orders"), Some("orders"));
        assert_eq!(source_name("orders"), None);
        assert_eq!(check_name(&dead_letter_name("orders")), Err(NameError::Reserved));
    }

    #[test]
    fn names_follow_the_stated_rules() {
        assert_eq!(check_name("orders.eu-1_x"), Ok(()));
        assert_eq!(check_name(&"a".repeat(200)), Ok(()));
        assert_eq!(check_name(""), Err(NameError::Empty));
        assert_eq!(check_name(".."), Err(NameError::Dots));
        assert_eq!(check_name("$dlq.orders"), Err(NameError::Reserved));
        assert_eq!(check_name("a b"), Err(NameError::Character { character: ' ', place: 2, punctuation: ". _ -" }));
        assert_eq!(check_name(&"a".repeat(201)), Err(NameError::TooLong { found: 201 }));
    }
}
