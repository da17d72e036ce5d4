//! Dead letters: the headers that the broker adds to a dead-lettered message, and the resulting size.
//!
//! Apply never reads a payload. It emits the record's location and the headers to add ([`Envelope`]); the segment writer makes
//! the copy. To keep byte windows accurate, the size is computed from the source's size, which the group knows, plus the added
//! header names and values. These headers follow the message's own; if a name occurs twice, the last one is the broker's.
//!
//! | header | value |
//! |---|---|
//! | `mortarmq-dlq-path` | the original group, `topic/group` |
//! | `mortarmq-dlq-partition` | the original partition |
//! | `mortarmq-dlq-sequence` | the original sequence |
//! | `mortarmq-dlq-attempts` | number of attempts made |
//! | `mortarmq-dlq-reason` | the cause that ended the last attempt, `rejected`, `ttl` or `overflow` |
//! | `mortarmq-dlq-error` | the error text from the consumer's last settle; empty if none |
//! | `mortarmq-dlq-delivery` | id of the final delivery, which a redrive follows as its previous delivery |
//! | `mortarmq-dlq-path-id` | id of the original group, which no later group of the same name shares |
//!
//! `mortarmq-dlq-delivery` is 0 if the record was unreadable when it was dead-lettered; there is then nothing to redrive. A message
//! that expired or was evicted before its first delivery has 0 attempts, and an id that no lease had.
//!
//! A dead letter that goes to an ordinary topic gets the headers of [`Forwarded`] instead.

use mortarmq_delivery::{Death, Ended};
use mortarmq_types::{Attempt, DeliveryId, GroupId, Partition, Seq, TopicIncarnation};

use crate::effect::MessageLocation;
use crate::ledger::longest_start;
use crate::names::source_name;

/// The group that every dead-letter topic is created with. It tracks which dead letters are still outstanding.
pub const DEAD_LETTER_GROUP: &str = "default";

/// The group of a dead-letter topic through which task workers learn of dead jobs. Acking there leaves a job dead.
pub const ON_DEAD_GROUP: &str = "on_dead";

/// The group that a task worker of `group` consumes in a topic.
#[must_use]
pub fn worker_group<'a>(topic: &str, group: &'a str) -> &'a str {
    if source_name(topic).is_some() { ON_DEAD_GROUP } else { group }
}

/// The number of headers that the broker adds.
pub const DEAD_LETTER_HEADERS: usize = 8;

/// The longest error text that a dead letter carries, in bytes.
pub const ERROR_MAX_BYTES: usize = 512;

/// The maximum size of a dead letter's key, headers and value, in bytes. It fits in a frame; the error text is truncated if
/// the dead letter would exceed it.
pub const DEAD_LETTER_MAX_BYTES: u32 = 16 * 1024 * 1024 - 320;

/// The metadata that the broker adds to a dead-lettered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The group in which the message failed: `topic/group`.
    pub group: String,
    /// The original partition.
    pub partition: Partition,
    /// The original sequence.
    pub seq: Seq,
    /// Attempts made.
    pub attempts: Attempt,
    /// The reason for dead-lettering.
    pub reason: Death,
    /// The consumer's error text, truncated to [`ERROR_MAX_BYTES`] and to fit in a frame.
    pub error: String,
    /// The final delivery.
    pub delivery: DeliveryId,
    /// The group's id.
    pub group_id: GroupId,
    /// The original topic, if the dead letter is forwarded to an ordinary one.
    pub forwarded_from: Option<TopicIncarnation>,
}

impl Envelope {
    /// The envelope of a message whose last delivery ended.
    #[must_use]
    pub fn new(
        (group_id, group): (GroupId, String),
        forwarded_from: Option<TopicIncarnation>,
        partition: Partition,
        ended: &Ended,
        reason: Death,
        error: &str,
    ) -> Self {
        let (seq, attempts, delivery) = (ended.seq, ended.attempt, ended.delivery_id);
        let mut envelope =
            Self { group, partition, seq, attempts, reason, error: String::new(), delivery, group_id, forwarded_from };
        let room = DEAD_LETTER_MAX_BYTES.saturating_sub(envelope.payload_bytes(ended.size_bytes)) as usize;
        envelope.error = longest_start(error, room.min(ERROR_MAX_BYTES)).to_owned();
        envelope
    }

    /// The added headers, in order.
    #[must_use]
    pub fn headers(&self) -> [(&'static str, String); DEAD_LETTER_HEADERS] {
        [
            ("mortarmq-dlq-path", self.group.clone()),
            ("mortarmq-dlq-partition", self.partition.to_string()),
            ("mortarmq-dlq-sequence", self.seq.to_string()),
            ("mortarmq-dlq-attempts", self.attempts.to_string()),
            ("mortarmq-dlq-reason", self.reason.word().to_owned()),
            ("mortarmq-dlq-error", self.error.clone()),
            ("mortarmq-dlq-delivery", self.delivery.to_string()),
            ("mortarmq-dlq-path-id", self.group_id.to_string()),
        ]
    }

    /// The headers that replace [`Self::headers`] if the dead letter is forwarded.
    #[must_use]
    pub fn forwarded(&self) -> Option<Forwarded> {
        let origin = MessageLocation { topic: self.forwarded_from?, partition: self.partition, seq: self.seq };
        let (group, reason, error) = (self.group.clone(), self.reason.word().to_owned(), self.error.clone());
        Some(Forwarded { group, attempts: self.attempts.get(), reason, error, origin })
    }

    /// The size of the dead letter's key, headers and value, given the size of the source message, in bytes. It is an upper bound
    /// if the source was itself forwarded, because apply does not know that it has headers to replace.
    #[must_use]
    pub fn payload_bytes(&self, of_source: u32) -> u32 {
        let size = |headers: &[(&str, String)]| headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let added: usize = self.forwarded().map_or_else(|| size(&self.headers()), |it| size(&it.headers()));
        of_source.saturating_add(u32::try_from(added).unwrap_or(u32::MAX))
    }
}

/// The headers at the end of a dead letter in an ordinary topic. If it is forwarded again, they are replaced, so that a cycle of
/// queues cannot make a message grow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    /// The group in which the message last failed: `topic/group`.
    pub group: String,
    /// The attempts in all groups so far.
    pub attempts: u32,
    /// The cause that ended the last attempt, or `rejected`.
    pub reason: String,
    /// The consumer's error text.
    pub error: String,
    /// Where the message was first stored.
    pub origin: MessageLocation,
}

/// A header's name and value.
pub type Header<'a> = (&'a [u8], &'a [u8]);

impl Forwarded {
    /// The last of these headers, which no producer can set.
    pub const ORIGIN_HEADER: &str = "mortarmq-dlq-origin";

    const NAMES: [&str; 5] = [
        "mortarmq-dlq-path",
        "mortarmq-dlq-attempts",
        "mortarmq-dlq-reason",
        "mortarmq-dlq-error",
        Self::ORIGIN_HEADER,
    ];

    /// The headers, in order. The origin is `incarnation:partition:sequence`, in decimal.
    #[must_use]
    pub fn headers(&self) -> [(&'static str, String); 5] {
        let ([group, attempts, reason, error, origin], MessageLocation { topic, partition, seq }) =
            (Self::NAMES, self.origin);
        [
            (group, self.group.clone()),
            (attempts, self.attempts.to_string()),
            (reason, self.reason.clone()),
            (error, self.error.clone()),
            (origin, format!("{}:{partition}:{seq}", topic.get())),
        ]
    }

    /// Splits a message's headers into its own and these, if it has them.
    #[must_use]
    pub fn split<'a, 'b>(headers: &'b [Header<'a>]) -> (&'b [Header<'a>], Option<Self>) {
        let parts = headers.split_last_chunk().and_then(|(own, added)| Some((own, Self::parse(added)?)));
        parts.map_or((headers, None), |(own, forwarded)| (own, Some(forwarded)))
    }

    fn parse(headers: &[Header<'_>; 5]) -> Option<Self> {
        if !headers.iter().map(|(name, _)| *name).eq(Self::NAMES.map(str::as_bytes)) {
            return None;
        }
        let [group, attempts, reason, error, origin] = headers.map(|(_, value)| std::str::from_utf8(value).ok());
        let (topic, rest) = origin?.split_once(':')?;
        let (partition, seq) = rest.split_once(':')?;
        let (topic, partition) = (TopicIncarnation::new(topic.parse().ok()?), Partition::new(partition.parse().ok()?));
        Some(Self {
            group: group?.to_owned(),
            attempts: attempts?.parse().ok()?,
            reason: reason?.to_owned(),
            error: error?.to_owned(),
            origin: MessageLocation { topic, partition, seq: Seq::new(seq.parse().ok()?) },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{DEAD_LETTER_MAX_BYTES, ERROR_MAX_BYTES, Envelope};
    use mortarmq_delivery::{Death, End, Ended, Grant};
    use mortarmq_types::{Attempt, Cause, DeliveryId, GroupId, KeyHash, MemberId, Partition, Seq};

    fn envelope(size_bytes: u32, error: &str) -> Envelope {
        let reason = Death::Exhausted(Cause::ConsumerLost);
        let ended = Ended {
            seq: Seq::MAX,
            delivery_id: DeliveryId::MAX,
            attempt: Attempt::new(u32::MAX),
            member: MemberId::new(1),
            grant: Grant::Push,
            key_hash: KeyHash::NONE,
            size_bytes,
            end: End::Dead(reason),
            source: None,
        };
        let group = format!("{0}/{0}", "n".repeat(crate::names::NAME_MAX_BYTES));
        Envelope::new((GroupId::MAX, group), None, Partition::new(1023), &ended, reason, error)
    }

    #[test]
    fn the_longest_envelope_of_the_largest_message_fits_a_frame() {
        let largest = 16 * 1024 * 1024 - 1024;
        let found = envelope(largest, &"é".repeat(ERROR_MAX_BYTES));
        assert!(found.payload_bytes(largest) <= DEAD_LETTER_MAX_BYTES);
        assert!(found.error.len() >= 50, "something of the error text is left: {} bytes", found.error.len());
    }

    #[test]
    fn an_error_text_is_cut_between_characters() {
        let found = envelope(10, &"é".repeat(300));
        assert_eq!(found.error, "é".repeat(ERROR_MAX_BYTES / 2));
        assert_eq!(envelope(u32::MAX, "no room").error, "", "a size that no message has does no harm");
    }
}
