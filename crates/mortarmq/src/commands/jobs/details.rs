//! The parts of `jobs status` beyond its first columns: a job's task, arguments, times and progress.

use std::io::Write as _;

use mortarmq_admin_api::{JobView, Message};
use serde_json::value::RawValue;

use super::target::Target;
use crate::commands::peek;
use crate::errors::Failure;
use crate::output::{Cell, span, utc};

/// What a status needs further requests for. A part is missing if the caller may not read it, or the broker no longer has it.
pub(super) struct Details {
    message: Option<Message>,
    progress: Option<Box<RawValue>>,
}

impl Details {
    pub(super) fn fetch(target: &Target<'_>, job: &JobView) -> Self {
        Self { message: target.message(job), progress: target.saved(job, "progress") }
    }

    /// The cells from `task` on.
    pub(super) fn cells(&self, job: &JobView) -> [Cell; 8] {
        let time = |ms: Option<u64>| Cell::text(ms.map(utc).as_deref());
        let arguments = self.message.as_ref().and_then(|message| peek::cells(message).ok());
        [
            Cell::Text(job.topic.clone()),
            Cell::Text(job.state.to_string()),
            arguments.map_or(Cell::Absent, |[_, value]| value),
            time(self.message.as_ref().and_then(|message| message.timestamp_ms)),
            time(job.started_at_ms),
            Cell::number(job.running_ms),
            time(job.ended_at_ms),
            Cell::text(self.progress.as_ref().map(|json| json.get())),
        ]
    }

    /// Prints one line for each part that the job has.
    pub(super) fn print(&self, job: &JobView) -> Result<(), Failure> {
        let [task, _, arguments, enqueued, started, _, ended, progress] = self.cells(job);
        let lines = [
            ("task", task),
            ("arguments", super::list::preview(arguments)),
            ("enqueued", enqueued),
            ("started", started),
            ("running for", Cell::text(job.running_ms.map(span).as_deref())),
            ("worker", Cell::text(job.worker.as_ref().map(|worker| worker.client.as_str()))),
            ("ended", ended),
            ("progress", progress),
        ];

        for (name, cell) in lines.iter().filter(|(_, cell)| *cell != Cell::Absent) {
            writeln!(std::io::stdout(), "  {name:<12} {}", cell.shown()).map_err(Failure::from_stdout)?;
        }
        Ok(())
    }
}
