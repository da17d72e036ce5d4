//! A binding: the rule by which an exchange passes messages to a topic or to another exchange.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::definition::PAIR_BYTES;
use super::{ExchangeError, ExchangeType, KEY_BYTES_MAX, check_length};
use crate::dead_letter::Header;

/// A binding of some exchange. All fields are part of its identity, and it sorts by destination first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Binding {
    /// The receiver of the matching messages.
    pub destination: Destination,
    /// The key for a direct exchange, or the pattern for a topic exchange.
    pub key: String,
    /// The condition for a headers exchange.
    pub header_match: HeaderMatch,
}

/// The end of a binding, by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Destination {
    /// A topic, which stores a copy.
    Topic(String),
    /// An exchange, which routes the message further.
    Exchange(String),
}

/// A condition on a record's headers. The default accepts every record.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct HeaderMatch {
    /// How many of the headers must match.
    pub mode: MatchMode,
    /// The value of each header, or `None` for any value.
    pub headers: BTreeMap<String, Option<String>>,
}

/// How many headers of a [`HeaderMatch`] a record must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum MatchMode {
    /// All of them.
    #[default]
    All,
    /// At least one.
    Any,
}

impl Binding {
    /// A binding without a header match.
    #[must_use]
    pub fn new(destination: Destination, key: &str) -> Self {
        Self { destination, key: key.to_owned(), header_match: HeaderMatch::default() }
    }

    pub(crate) fn check(&self) -> Result<(), ExchangeError> {
        check_length(self.key.len(), KEY_BYTES_MAX, "bytes in a binding key")?;
        check_length(self.header_match.headers.len(), MATCHED_HEADERS_MAX, "headers in a match")?;

        for (name, value) in &self.header_match.headers {
            check_length(name.len(), KEY_BYTES_MAX, "bytes in a header name")?;
            check_length(value.as_ref().map_or(0, String::len), VALUE_BYTES_MAX, "bytes in a match value")?;
        }
        check_length(self.value_lengths().sum(), VALUES_BYTES_MAX, "bytes in the values of a match")
    }

    /// Whether it matches a value that is longer than a key, which needs apply version 5.
    pub(crate) fn has_long_value(&self) -> bool {
        self.value_lengths().any(|length| length > KEY_BYTES_MAX)
    }

    fn value_lengths(&self) -> impl Iterator<Item = usize> {
        self.header_match.headers.values().flatten().map(String::len)
    }

    /// The size that counts toward [`TABLE_BYTES_MAX`](super::TABLE_BYTES_MAX), in an exchange of this type.
    pub(super) fn bytes(&self, kind: ExchangeType) -> usize {
        let mut bytes = self.destination.name().len() + self.key.len();
        if kind == ExchangeType::Topic {
            bytes += WORD_BYTES * self.key.split('.').count();
        }
        for (name, value) in &self.header_match.headers {
            bytes += name.len() + value.as_ref().map_or(0, String::len) + PAIR_BYTES;
        }
        bytes
    }
}

impl Destination {
    /// The name of the topic or exchange.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Topic(name) | Self::Exchange(name)) = self;
        name
    }
}

impl HeaderMatch {
    /// The headers must be sorted, and so must the digests of the omitted ones.
    pub(super) fn accepts(&self, headers: &[Header<'_>], omitted: &[HeaderDigest]) -> bool {
        let is_omitted = |name: &str, value: Option<&str>| {
            let digest = header_digest(name.as_bytes(), value.unwrap_or_default().as_bytes());
            let length = if value.is_some() { digest.len() } else { NAME_DIGEST_BYTES };
            omitted.binary_search_by(|found| found[..length].cmp(&digest[..length])).is_ok()
        };
        let is_present = |(name, value): (&String, &Option<String>)| {
            let found = match value {
                Some(value) => headers.binary_search(&(name.as_bytes(), value.as_bytes())),
                None => headers.binary_search_by_key(&name.as_bytes(), |(found, _)| found),
            };
            found.is_ok() || (!omitted.is_empty() && is_omitted(name, value.as_deref()))
        };

        match self.mode {
            MatchMode::All => self.headers.iter().all(is_present),
            MatchMode::Any => self.headers.iter().any(is_present),
        }
    }
}

/// Six bytes of the hash of a header's name, and then six of the hash of its value.
pub(super) type HeaderDigest = [u8; 2 * NAME_DIGEST_BYTES];

/// The form in which a record keeps a header that it has no space for.
#[must_use]
pub fn header_digest(name: &[u8], value: &[u8]) -> [u8; 12] {
    let hashes = [name, value].map(|part| xxh3_64(part).to_be_bytes());
    std::array::from_fn(|index| hashes[index / NAME_DIGEST_BYTES][index % NAME_DIGEST_BYTES])
}

const NAME_DIGEST_BYTES: usize = 6;
/// Several times as many as a record can have, because `any` may list alternatives.
const MATCHED_HEADERS_MAX: usize = 255;
/// Less than a command can hold of one text, so that a truncated value is never valid.
const VALUE_BYTES_MAX: usize = 65_000;
/// A frame of RabbitMQ holds no more.
const VALUES_BYTES_MAX: usize = 128 << 10;
/// Each word of a pattern can add a node to the trie, however short it is.
const WORD_BYTES: usize = 16;
