//! The state of a message in one consumer group or link, and the fields that encode it.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

/// The state of a message in one consumer group or link. Its text is the value of the field `state_name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, strum::AsRefStr, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum JobState {
    /// The job waits for a consumer, or for a link to copy it.
    #[default]
    Pending,
    /// The job is not due yet.
    Delayed,
    /// An attempt has failed, and the next is not due yet.
    Retrying,
    /// The job is delayed or retrying. Only a leader of 0.5.0 reports this, because its traces and peeks do not say which.
    Scheduled,
    /// A consumer holds the job.
    #[serde(alias = "leased")]
    Running,
    /// The job's record is corrupt.
    Unreadable,
    /// A consumer has finished the job.
    #[serde(alias = "acked")]
    Done,
    /// The job has become a dead letter.
    Dead,
    /// The job was canceled.
    Canceled,
    /// The job was removed without an ack or a dead letter.
    Dropped,
    /// The job has ended. Only its history shows how, and that was not read or has been removed.
    #[serde(alias = "settled")]
    Ended,
    /// The message is past retention, and the ledger no longer shows how it was settled.
    Gone,
    /// The group or link has no such job, as when it starts after the message.
    NotOwed,
    /// A link has copied the message to its child.
    Copied,
    /// A state of the next release, whose broker this command line must still work with.
    #[serde(untagged)]
    #[strum(transparent)]
    Unknown(String),
}

impl JobState {
    /// The value of the documented fields and columns `state` and `standing`, which use the terms of delivery.
    #[must_use]
    pub fn delivery_term(&self) -> &str {
        match self {
            Self::Delayed | Self::Retrying | Self::Scheduled => "scheduled",
            Self::Running => "leased",
            Self::Done => "acked",
            Self::Ended => "settled",
            Self::Pending
            | Self::Unreadable
            | Self::Dead
            | Self::Canceled
            | Self::Dropped
            | Self::Gone
            | Self::NotOwed
            | Self::Copied
            | Self::Unknown(_) => self.as_ref(),
        }
    }

    /// Whether the job waits for its due time.
    #[must_use]
    pub const fn is_scheduled(&self) -> bool {
        matches!(self, Self::Delayed | Self::Retrying | Self::Scheduled)
    }

    /// Serializes a flattened field as `state` and `state_name`.
    ///
    /// # Errors
    /// If the serializer fails.
    pub fn to_state_fields<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        StateFields { state: self.delivery_term().to_owned(), state_name: self.clone() }.serialize(serializer)
    }

    /// Serializes a flattened field as `standing` and `state_name`.
    pub(crate) fn to_standing_fields<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The documented values of `standing` count a cancel as a drop.
        let standing = if *self == Self::Canceled { &Self::Dropped } else { self };
        StandingFields { standing: standing.delivery_term().to_owned(), state_name: self.clone() }.serialize(serializer)
    }

    /// Deserializes a flattened field from either pair of fields.
    ///
    /// # Errors
    /// If they hold no state.
    pub fn from_fields<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ReceivedFields { state, state_name } = ReceivedFields::deserialize(deserializer)?;
        Ok(state_name.unwrap_or(state))
    }
}

/// The state of a job.
#[derive(Serialize, ToSchema)]
pub(crate) struct StateFields {
    /// As `state_name`, but `scheduled` for delayed and retrying, `leased` for running, `acked` for done and `settled` for ended.
    state: String,
    /// `pending`, `delayed`, `retrying`, `running`, `unreadable` (its record is corrupt), `done`, `dead`, `canceled` or `dropped`;
    /// `ended` if the history no longer shows which of the last four.
    #[schema(value_type = String)]
    state_name: JobState,
}

/// The state of a message in a group or link.
#[derive(Serialize, ToSchema)]
pub(crate) struct StandingFields {
    /// As a job's `state`, but `dropped` for canceled.
    standing: String,
    /// As that of a job, `not_owed` (before the start of the group or link), `gone` (past retention, and the ledger no longer
    /// shows how it ended) or, in a link, `copied`.
    #[schema(value_type = String)]
    state_name: JobState,
}

#[derive(Deserialize)]
struct ReceivedFields {
    #[serde(alias = "standing")]
    state: JobState,
    /// A leader of 0.5.0 sends this field only in the status of a job.
    state_name: Option<JobState>,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use crate::{JobState, TraceStanding};

    #[test]
    fn standing_has_both_names() {
        let cases = [
            (JobState::Retrying, "scheduled", "retrying"),
            (JobState::Running, "leased", "running"),
            (JobState::Canceled, "dropped", "canceled"),
            (JobState::NotOwed, "not_owed", "not_owed"),
            (JobState::Unknown("parked".to_owned()), "parked", "parked"),
        ];
        for (standing, term, name) in cases {
            assert_eq!(standing.to_string(), name);
            let row = TraceStanding { path: "a/b".to_owned(), standing, waiting: None, due_at_ms: None };

            assert_eq!(json!(row), json!({"path": "a/b", "standing": term, "state_name": name}));
            assert_eq!(from_value::<TraceStanding>(json!(row)).expect("its own form"), row);
        }
    }

    #[test]
    fn standing_of_previous_release_gains_its_name() {
        for (term, name) in [("leased", "running"), ("acked", "done"), ("settled", "ended"), ("scheduled", "scheduled")]
        {
            let row: TraceStanding = from_value(json!({"path": "a/b", "standing": term})).expect("a known form");

            assert_eq!(json!(row), json!({"path": "a/b", "standing": term, "state_name": name}));
        }
    }
}
