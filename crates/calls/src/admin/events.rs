//! The signals and the events of one job, which the leader reads from its ledger.

use std::fmt;

use mortarmq_admin_api::JobState;
use serde::{Deserialize, Serialize};

/// Some signals of a job.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct JobSignals {
    /// Oldest first.
    pub signals: Vec<StoredSignal>,
    /// Why the job takes no further signal, if so.
    pub closed: Option<SignalsClosed>,
}

/// The first signal of a name.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct StoredSignal {
    pub name: String,
    /// Its JSON text, in a read of its name.
    pub json: Option<String>,
    /// The size of that text.
    pub bytes: u64,
    /// When it was stored, by the leader's wall clock.
    pub at_ms: u64,
    /// The last step that has used it, unless a retry has discarded that.
    pub used_by: Option<String>,
}

/// Why a job takes no further signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum SignalsClosed {
    /// It will not run again, or its retention is over.
    Ended,
    /// It must first use one of those that it has.
    Full,
}

/// A page of a job's events.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct JobEvents {
    /// Oldest first.
    pub events: Vec<(EventId, JobEvent)>,
    /// Whether the job has ended, and no event follows these.
    pub has_ended: bool,
}

/// Names an event on every node, and across moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct EventId {
    /// How many of the job's events precede it.
    pub number: u64,
    /// Its wall time. The numbers shift if retention takes the oldest events, and repeat after a restore.
    pub at_ms: u64,
}

/// Something that a follower of a job sees. A step is `None` in a job without steps.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum JobEvent {
    Output {
        step: Option<String>,
        json: String,
    },
    /// The step's output so far is void.
    Reset {
        step: Option<String>,
    },
    /// Some of the step's output is missing.
    Truncated {
        step: Option<String>,
    },
    Progress {
        json: String,
    },
    State(JobState),
    /// A final state that no event follows.
    End(JobState),
}

impl EventId {
    /// Reads the text of an id.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (number, at_ms) = text.split_once('-')?;
        Some(Self { number: u64::from_str_radix(number, 16).ok()?, at_ms: u64::from_str_radix(at_ms, 16).ok()? })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:x}-{:x}", self.number, self.at_ms)
    }
}
