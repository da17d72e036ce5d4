//! The jobs that a parent waits for, which the broker sees only as a delay.

use mortarmq_admin_api::{JobState, JobView};

use super::target::Target;
use crate::output::{note, one_line};

/// The unfinished jobs of a parent's current wait.
pub(super) struct Awaited {
    /// Never empty.
    unfinished: Vec<JobView>,
    total: usize,
}

impl Awaited {
    /// `None` unless the job waits for others.
    pub(super) fn fetch(target: &Target<'_>, job: &JobView) -> Option<Self> {
        if job.state != JobState::Delayed {
            return None;
        }

        let ids: Vec<String> = target.saved(job, "waiting_for")?;
        let unfinished = target.unfinished(&ids);
        (!unfinished.is_empty()).then_some(Self { unfinished, total: ids.len() })
    }

    /// Names the first few of them, each with its own reason to wait.
    pub(super) fn note(&self) {
        note(format_args!("  waiting for {} of {} jobs; it continues by itself", self.unfinished.len(), self.total));
        for job in self.unfinished.iter().take(NAMED_MAX) {
            let why = job.waiting.as_ref().filter(|_| job.running_ms.is_none());
            let why = why.map_or_else(String::new, |wait| format!(": {}", wait.detail));
            let id = job.id.as_deref().unwrap_or_default();
            note(one_line(&format!("    {id} of {} is {}{why}", job.topic, job.state)));
        }
    }
}

const NAMED_MAX: usize = 3;
