//! Tests a record and its error against the criteria of a search.

use mortarmq_admin_api::{JobCriteria, TAGS_HEADER, parse_tags};
use mortarmq_shard::dead_letter::{DEAD_LETTER_HEADERS, Header};
use mortarmq_shard::deaths::BCC_HEADER;
use mortarmq_shard::metadata::{PROPERTIES_HEADER, body_of, split_properties};
use mortarmq_shard::record::open_record;
use mortarmq_storage::StoredRecord;
use mortarmq_types::{GroupId, Partition};
use mortarmq_wire::RecordBody;

use super::errors::{ErrorLine, message_lines};
use super::needle::Needle;
use super::{Hit, STORED_ARGUMENTS, UNREADABLE_RECORD};
use crate::envelope::{ParsedDeadLetter, parse_dead_letter};

/// The criteria of a search, with their texts compiled.
pub(super) struct Matcher<'a> {
    criteria: &'a JobCriteria,
    text: Option<Needle>,
    search: Option<Needle>,
    header: Option<Needle>,
    /// The part of `header` to find among the AMQP properties, which are stored without their names.
    property: Option<Needle>,
    error: Option<Needle>,
    reads_message: bool,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(criteria: &'a JobCriteria) -> Self {
        let JobCriteria { tags, key, text, search, header, error, .. } = criteria;
        let needle = |text: &Option<String>| text.as_deref().map(Needle::new);
        Self {
            criteria,
            text: needle(text),
            search: needle(search),
            header: header.as_ref().map(|text| Needle::new(&text.replacen(':', ": ", 1))),
            property: header.as_deref().and_then(property_value).map(Needle::new),
            error: needle(error),
            reads_message: !tags.is_empty() || [key, text, search, header].into_iter().any(Option::is_some),
        }
    }

    pub(super) const fn needs_error(&self) -> bool {
        self.criteria.error.is_some() || self.criteria.error_group.is_some()
    }

    /// Tests everything but the error of a message.
    pub(super) fn message(&self, partition: Partition, stored: &StoredRecord, group: GroupId) -> Option<Hit> {
        let doubt = self.doubt_of_match(stored, 0)?;
        Some(Hit { doubt, ..Hit::new(partition, stored, (stored.seq, group)) })
    }

    /// Tests everything but the error of a dead letter.
    pub(super) fn dead_letter(&self, partition: Partition, stored: &StoredRecord) -> Option<Hit> {
        let Ok(ParsedDeadLetter { reason, error, origin, dead_letter, .. }) =
            parse_dead_letter(stored.seq, &stored.record)
        else {
            return Some(Hit::unreadable(partition, stored.seq));
        };

        let lacks_message = self.reads_message && dead_letter.is_none();
        let doubt =
            if lacks_message { Some(UNREADABLE_RECORD) } else { self.doubt_of_match(stored, DEAD_LETTER_HEADERS)? };
        let error = Some(if error.is_empty() { reason } else { error });
        Some(Hit { doubt, error, ..Hit::new(partition, stored, origin) })
    }

    pub(super) fn accepts_error(&self, hit: &Hit) -> bool {
        let Some(error) = &hit.error else { return !self.needs_error() };
        let is_in_group = |wanted: &String| {
            let ErrorLine { text, group } = ErrorLine::of(error);
            *wanted == group || *wanted == text
        };

        self.error.as_ref().is_none_or(|needle| message_lines(error).any(|line| needle.is_in(line.as_bytes())))
            && self.criteria.error_group.as_ref().is_none_or(is_in_group)
    }

    /// `None` unless a record may match, and otherwise the reason, if any, why that is not certain. The broker has added the last
    /// `added` headers.
    fn doubt_of_match(&self, stored: &StoredRecord, added: usize) -> Option<Option<&'static str>> {
        let JobCriteria { since_ms, until_ms, .. } = *self.criteria;
        if !(since_ms.unwrap_or(0)..=until_ms.unwrap_or(u64::MAX)).contains(&stored.published_at.get()) {
            return None;
        }
        if !self.reads_message {
            return Some(None);
        }

        let Ok(record) = open_record(&stored.record) else { return Some(Some(UNREADABLE_RECORD)) };
        let Ok((body, _)) = RecordBody::parse_stored(record.body(), record.has_headers) else {
            return Some(Some(UNREADABLE_RECORD));
        };
        let mut headers: Vec<Header<'_>> = body.headers().into_iter().flatten().collect();
        headers.truncate(headers.len().saturating_sub(added));
        if !self.accepts_metadata(&body, &headers) {
            return None;
        }

        let arguments = body_of(body.value(), headers.iter().copied());
        let is_in_labels = |needle: &&Needle| {
            needle.is_in(body.key()) || tags_of(&headers).iter().any(|tag| needle.is_in(tag.as_bytes()))
        };
        let mut needles = self.text.iter().chain(self.search.iter().filter(|needle| !is_in_labels(needle)));
        if arguments.starts_with(STORED_REFERENCE) {
            return Some(needles.next().map(|_| STORED_ARGUMENTS));
        }
        needles.all(|needle| needle.is_in(arguments)).then_some(None)
    }

    fn accepts_metadata(&self, body: &RecordBody<'_>, headers: &[Header<'_>]) -> bool {
        let JobCriteria { tags, key, .. } = self.criteria;
        if key.as_ref().is_some_and(|key| key.as_bytes() != body.key()) {
            return false;
        }
        if !tags.is_empty() {
            let own = tags_of(headers);
            if !tags.iter().all(|tag| own.contains(tag)) {
                return false;
            }
        }
        let Some(needle) = &self.header else { return true };

        let (prefix, _) = split_properties(body.value(), headers.iter().copied());
        let is_in_properties = |encoded| self.property.as_ref().is_some_and(|needle| needle.is_in(encoded));
        let is_in_header = |&(name, value): &Header<'_>| match name == PROPERTIES_HEADER.as_bytes() {
            true => self.property.as_ref().is_some_and(|needle| needle.is_in(value)),
            // No reader sees the blind copies.
            false => name != BCC_HEADER.as_bytes() && needle.is_in(&[name, b": ", value].concat()),
        };
        is_in_properties(prefix) || headers.iter().any(is_in_header)
    }
}

fn tags_of(headers: &[Header<'_>]) -> Vec<String> {
    let header = headers.iter().rfind(|(name, _)| *name == TAGS_HEADER.as_bytes());
    header.map(|(_, value)| parse_tags(value)).unwrap_or_default()
}

/// The value in `NAME: VALUE` if the name is that of an AMQP property, or a whole text that has no name.
fn property_value(text: &str) -> Option<&str> {
    const NAMES: [&str; 9] = [
        "content_type",
        "content_encoding",
        "correlation_id",
        "reply_to",
        "expiration",
        "message_id",
        "type",
        "user_id",
        "app_id",
    ];

    let Some((name, value)) = text.split_once(':') else { return Some(text) };
    let is_property = NAMES.contains(&name.trim().to_lowercase().replace(['-', ' '], "_").as_str());
    (is_property && !value.trim().is_empty()).then_some(value)
}

/// The start of the payload with which a client refers to arguments in its app's store.
const STORED_REFERENCE: &[u8] = br#"{"$stored":""#;
