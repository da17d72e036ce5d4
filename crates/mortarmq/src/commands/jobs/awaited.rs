//! The jobs or the signal that a job waits for, which the broker shows only as a delay.

use std::collections::BTreeMap;

use mortarmq_admin_api::{JobState, JobView};
use serde::Deserialize;
use serde_json::Value;

use super::target::Target;
use crate::admin::{Method, Route};
use crate::output::{note, one_line};

/// A job's current wait.
pub(super) enum Awaited {
    Jobs {
        /// Never empty.
        unfinished: Vec<JobView>,
        total: usize,
    },
    Signal(String),
}

#[derive(Deserialize)]
struct Saved {
    values: BTreeMap<String, Value>,
}

impl Awaited {
    /// `None` unless the job waits for others, or for a signal.
    pub(super) fn fetch(target: &Target<'_>, job: &JobView) -> Option<Self> {
        if job.state != JobState::Delayed {
            return None;
        }

        let ids: Vec<String> = target.saved(job, "waiting_for").unwrap_or_default();
        let unfinished = target.unfinished(&ids);
        if !unfinished.is_empty() {
            return Some(Self::Jobs { unfinished, total: ids.len() });
        }

        // A wait saves its outcome in the same record, so one without any is still open.
        let newest: Saved =
            target.send(Route { path: &["saved"], query: &[("max_bytes", "65536")] }, Method::Get).ok()?;
        let is_open =
            |step: &&Value| step["$step"] == "signal" && step.get("value").or(step.get("timed_out")).is_none();
        Some(Self::Signal(newest.values.values().find(is_open)?["signal"].as_str()?.to_owned()))
    }

    /// Names the signal, or the first few jobs, each with its own reason to wait.
    pub(super) fn note(&self) {
        let (unfinished, total) = match self {
            Self::Jobs { unfinished, total } => (unfinished, total),
            Self::Signal(name) => {
                return note(one_line(&format!("  waiting for the signal {name}; send it with: mortarmq jobs signal")));
            }
        };

        note(format_args!("  waiting for {} of {total} jobs; it continues by itself", unfinished.len()));
        for job in unfinished.iter().take(NAMED_MAX) {
            let why = job.waiting.as_ref().filter(|_| job.running_ms.is_none());
            let why = why.map_or_else(String::new, |wait| format!(": {}", wait.detail));
            let id = job.id.as_deref().unwrap_or_default();
            note(one_line(&format!("    {id} of {} is {}{why}", job.topic, job.state)));
        }
    }
}

const NAMED_MAX: usize = 3;
