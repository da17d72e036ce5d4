//! Reports the progress of a long redrive or purge on stderr.

use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use mortarmq_admin_api::{DeadLetterProgress, DeadLetterRun};

use crate::admin::{Admin, Route};
use crate::output::{Progress, grouped, note, one_line};

/// Runs `work`, and meanwhile shows the topic's operation: as a bar on a terminal, or else as a line whenever it changes.
pub(super) fn report_during<T>(admin: Admin, topic: String, work: impl FnOnce() -> T) -> T {
    let (_working, ended) = mpsc::channel::<()>();
    let progress = Progress::of("dead letters", None);
    let bar = progress.bar();
    // The thread is not joined, so a slow response cannot delay the result.
    std::thread::spawn(move || {
        let mut last = None;
        while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // Errors are ignored, because the operation reports its own failure.
            let progress = admin.get(Route { path: &["v1", "topics", &topic, "dlq", "progress"], query: &[] });
            let Ok(DeadLetterProgress { running: Some(run) }) = progress else { continue };
            if last.as_ref() != Some(&run) && ended.try_recv() == Err(TryRecvError::Empty) {
                let done = run.counts.done + run.counts.refused.values().sum::<u64>();
                bar.set_length(done + run.remaining);
                bar.set_position(done);
                if bar.is_hidden() || run.waiting_for.is_some() {
                    bar.suspend(|| note(describe(&run)));
                }
                last = Some(run);
            }
        }
    });
    work()
}

fn describe(run: &DeadLetterRun) -> String {
    let [done, refused, remaining] = [run.counts.done, run.counts.refused.values().sum(), run.remaining].map(grouped);
    let counts = format!("{done} done, {refused} refused, at most {remaining} to go");
    match &run.waiting_for {
        Some(group) => {
            format!("{counts}; group {} is full: waiting for its consumers to settle messages", one_line(group))
        }
        None => counts,
    }
}

const INTERVAL: Duration = Duration::from_secs(1);
