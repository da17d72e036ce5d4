//! The reasons for which a group drops a message.

use std::fmt;

/// Why a message was removed from a group without being acked or dead-lettered (P4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum DropReason {
    /// The topic's retention limit removed the message.
    Retention = 0,
    /// The message's TTL expired.
    Ttl = 1,
    /// An operator purged the group.
    Purge = 2,
    /// An operator moved the group past the message.
    Seek = 3,
    /// The group was deleted.
    GroupDeleted = 4,
    /// The topic was deleted.
    TopicDeleted = 5,
    /// The message was a dead letter that was redriven, or a move task moved it.
    Redriven = 6,
    /// The message was canceled by its position.
    Canceled = 7,
    /// The message was evicted from a full queue.
    Overflow = 8,
    /// A later message of its key took its place.
    Superseded = 9,
}

impl DropReason {
    /// All values, in numeric order.
    pub const ALL: &'static [Self] = &[
        Self::Retention,
        Self::Ttl,
        Self::Purge,
        Self::Seek,
        Self::GroupDeleted,
        Self::TopicDeleted,
        Self::Redriven,
        Self::Canceled,
        Self::Overflow,
        Self::Superseded,
    ];

    /// The number used in files.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Returns the value with this number, if any.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// The name used in text, JSON and metric labels.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Retention => "retention",
            Self::Ttl => "ttl",
            Self::Purge => "purge",
            Self::Seek => "seek",
            Self::GroupDeleted => "group_deleted",
            Self::TopicDeleted => "topic_deleted",
            Self::Redriven => "redriven",
            Self::Canceled => "canceled",
            Self::Overflow => "overflow",
            Self::Superseded => "superseded",
        }
    }
}

impl fmt::Display for DropReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.word())
    }
}

#[cfg(test)]
mod tests {
    use super::DropReason;

    #[test]
    fn stored_numbers_keep_their_names() {
        let words: Vec<&str> = (0..=u8::MAX).map_while(DropReason::from_number).map(DropReason::word).collect();
        assert_eq!(
            words.join(" "),
            "retention ttl purge seek group_deleted topic_deleted redriven canceled overflow superseded"
        );
        assert!(DropReason::ALL.iter().all(|reason| DropReason::from_number(reason.number()) == Some(*reason)));
    }
}
