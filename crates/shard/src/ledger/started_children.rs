//! The saved value of a step that has started children. Only `apply` can write one, because a worker's own values are JSON.

use std::fmt::Write as _;

use mortarmq_types::{Partition, Seq, TopicIncarnation};

/// A value of the form `children DIGEST TOPIC PARTITION:SEQUENCE...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartedChildren<'a> {
    /// The worker's digest of the inputs: letters and digits, or nothing.
    pub digest: &'a str,
    pub topic: TopicIncarnation,
    /// The children, in the order of their inputs.
    pub jobs: Vec<(Partition, Seq)>,
}

impl<'a> StartedChildren<'a> {
    /// The text of the value.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = format!("{PREFIX}{} {}", self.digest, self.topic.get());
        for (partition, seq) in &self.jobs {
            write!(text, " {}:{}", partition.get(), seq.get()).expect("a string accepts any text");
        }
        text
    }

    /// Whether a value has this form.
    #[must_use]
    pub fn is_in(text: &str) -> bool {
        text.starts_with(PREFIX)
    }

    /// Reads a value; `None` if it is a worker's own.
    #[must_use]
    pub fn decode(text: &'a str) -> Option<Self> {
        let mut words = text.strip_prefix(PREFIX)?.split(' ');
        let digest = words.next()?;
        let topic = TopicIncarnation::new(words.next()?.parse().ok()?);

        let position = |word: &str| {
            let (partition, seq) = word.split_once(':')?;
            Some((Partition::new(partition.parse().ok()?), Seq::new(seq.parse().ok()?)))
        };
        Some(Self { digest, topic, jobs: words.map(position).collect::<Option<_>>()? })
    }
}

/// No JSON text starts like this.
const PREFIX: &str = "children ";

#[cfg(test)]
mod tests {
    use super::StartedChildren;

    #[test]
    fn value_keeps_its_bytes() {
        for (digest, text) in [("ab1", "children ab1 7 2:30 0:4"), ("", "children  7 2:30 0:4")] {
            let jobs = vec![(2.into(), 30.into()), (0.into(), 4.into())];
            let value = StartedChildren { digest, topic: 7.into(), jobs };
            assert_eq!(value.encode(), text);
            assert_eq!(StartedChildren::decode(text), Some(value));
        }
    }
}
