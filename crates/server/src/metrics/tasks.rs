//! The series of tasks. Their counters start with the node, because they are not replicated.

use mortarmq_admin_api::TopicStats;

use super::series::Series;

pub(super) fn series(topics: &[TopicStats]) -> [Series; 6] {
    let mut failing = Series::gauge("mortarmq_task_failing", "1 if most of the task's recent jobs fail; otherwise 0");
    let mut workers = Series::gauge("mortarmq_task_workers", "Live task workers that serve the task");
    let mut retrying =
        Series::gauge("mortarmq_task_retrying", "Jobs that have failed, and wait for their next attempt");
    let mut failed = Series::counter("mortarmq_task_failed_attempts", "Failed attempts since this node started");
    let mut runs = Series::histogram("mortarmq_task_run_seconds", "Duration of the attempts that succeeded or failed");
    let mut waits = Series::histogram("mortarmq_task_wait_seconds", "Time from when a job was due to its first start");

    for topic in topics {
        let Some(task) = &topic.task else { continue };
        let labels = [("topic", topic.topic.as_str())];
        failing.add(&labels, task.is_failing.into());
        workers.add(&labels, task.workers);
        retrying.add(&labels, task.retrying);
        failed.add(&labels, task.failed);
        runs.add_durations(&labels, task.runs);
        waits.add_durations(&labels, task.waits);
    }
    [failing, workers, retrying, failed, runs, waits]
}
