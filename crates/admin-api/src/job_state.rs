//! The state of a message in one consumer group or link.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};
use strum::IntoEnumIterator as _;

/// The state of a message in one consumer group or link. Every format encodes it as a plain string.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, strum::EnumIter)]
#[serde(from = "String")]
pub enum JobState {
    /// The job waits for a consumer, or for a link to copy it.
    Pending,
    /// The job is delayed, or backs off before a retry.
    Scheduled,
    /// A consumer holds the job.
    Leased,
    /// The job's record is corrupt.
    Unreadable,
    /// A consumer has finished the job.
    Acked,
    /// The job has become a dead letter.
    Dead,
    /// The job was canceled while it waited.
    Canceled,
    /// The job was removed without an ack or a dead letter.
    Dropped,
    /// The job has ended. Only its history shows how, and that was not read or has been removed.
    Settled,
    /// The message is past retention, and the ledger no longer shows how it was settled.
    Gone,
    /// The group or link has no such job, as when it starts after the message.
    NotOwed,
    /// A link has copied the message to its child.
    Copied,
    /// A state that this build does not know, so that an older command line can still show the response of a newer broker.
    Unknown(String),
}

impl JobState {
    /// The state's name in the API.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Pending => "pending",
            Self::Scheduled => "scheduled",
            Self::Leased => "leased",
            Self::Unreadable => "unreadable",
            Self::Acked => "acked",
            Self::Dead => "dead",
            Self::Canceled => "canceled",
            Self::Dropped => "dropped",
            Self::Settled => "settled",
            Self::Gone => "gone",
            Self::NotOwed => "not_owed",
            Self::Copied => "copied",
            Self::Unknown(name) => name,
        }
    }

    /// The state's name for people. Only [`JobView::name_of_state`](crate::JobView::name_of_state) can tell a retry from a delay.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Scheduled => "delayed",
            Self::Leased => "running",
            Self::Acked => "done",
            Self::Settled => "ended",
            Self::Pending
            | Self::Unreadable
            | Self::Dead
            | Self::Canceled
            | Self::Dropped
            | Self::Gone
            | Self::NotOwed
            | Self::Copied
            | Self::Unknown(_) => self.as_str(),
        }
    }
}

impl Default for JobState {
    fn default() -> Self {
        Self::Unknown(String::new())
    }
}

impl From<String> for JobState {
    fn from(name: String) -> Self {
        Self::iter().find(|state| state.as_str() == name).unwrap_or(Self::Unknown(name))
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl Serialize for JobState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use strum::IntoEnumIterator as _;

    use super::JobState;

    #[test]
    fn every_state_is_a_string_in_json() {
        assert_eq!(json!(JobState::NotOwed), "not_owed");
        for state in JobState::iter() {
            assert_eq!(from_value::<JobState>(json!(state)).expect("a string"), state);
        }
    }

    #[test]
    fn unknown_state_keeps_its_name() {
        let state: JobState = from_value(json!("parked")).expect("a string");

        assert_eq!(state, JobState::Unknown("parked".to_owned()));
        assert_eq!(json!(state), "parked");
        assert_eq!(state.to_string(), "parked");
    }
}
