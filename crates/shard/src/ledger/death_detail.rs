//! The detail of a dead message's ledger event: `sequence N of TOPIC`, and then `: ERROR` if there is an error text.

use mortarmq_types::Seq;

/// The location of a message's dead letter, and the error that the message failed with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeathDetail<'a> {
    /// The topic that holds the dead letter.
    pub topic: &'a str,
    /// The dead letter's sequence in that topic.
    pub seq: Seq,
    /// The consumer's error text; empty if there was none.
    pub error: &'a str,
}

impl<'a> DeathDetail<'a> {
    /// The text that the ledger stores.
    #[must_use]
    pub fn encode(self) -> String {
        let Self { topic, seq, error } = self;
        let separator = if error.is_empty() { "" } else { SEPARATOR };
        format!("sequence {seq} of {topic}{separator}{error}")
    }

    /// Reads the stored text; `None` if it does not start with a location.
    #[must_use]
    pub fn decode(detail: &'a str) -> Option<Self> {
        let (location, error) = detail.split_once(SEPARATOR).unwrap_or((detail, ""));
        let (seq, topic) = location.strip_prefix("sequence ")?.split_once(" of ")?;
        Some(Self { topic, seq: Seq::new(seq.parse().ok()?), error })
    }

    /// Removes the error from the stored text.
    pub fn remove_error(detail: &mut String) {
        if let Some(end) = detail.find(SEPARATOR) {
            detail.truncate(end);
        }
    }
}

/// Precedes the error text. A topic's name can contain a colon, but no space.
const SEPARATOR: &str = ": ";

#[cfg(test)]
mod tests {
    use super::{DeathDetail, Seq};

    #[test]
    fn detail_keeps_its_bytes() {
        for (topic, error, text) in [
            ("$dlq.orders", "", "sequence 7 of $dlq.orders"),
            ("$dlq.orders", "step 1 of 2: broken", "sequence 7 of $dlq.orders: step 1 of 2: broken"),
            ("$dlq.a:b:", "broken", "sequence 7 of $dlq.a:b:: broken"),
        ] {
            let detail = DeathDetail { topic, seq: Seq::new(7), error };
            assert_eq!(detail.encode(), text);
            assert_eq!(DeathDetail::decode(text), Some(detail));
        }
    }

    #[test]
    fn text_without_a_location_is_rejected() {
        for text in ["", "sequence 7", "sequence x of orders", "broken: sequence 7 of orders"] {
            assert_eq!(DeathDetail::decode(text), None, "{text}");
        }
    }

    #[test]
    fn removing_the_error_leaves_the_location() {
        for error in ["", "card: 1234"] {
            let mut text = DeathDetail { topic: "$dlq.orders:eu", seq: Seq::new(7), error }.encode();
            DeathDetail::remove_error(&mut text);
            assert_eq!(text, "sequence 7 of $dlq.orders:eu");
        }
    }
}
