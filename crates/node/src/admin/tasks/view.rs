//! Builds `GET /v1/tasks`, and the metrics of a task. One pass counts the jobs of all selected tasks, and only the listed ones get the rest.

use mortarmq_admin_api::{TaskMetrics, TaskSchedule, TaskView, TasksView};
use mortarmq_calls::{TaskSelection, TaskWalk};
use mortarmq_shard::declaration::TASK_SCHEDULE;
use mortarmq_shard::{State, Topic};
use mortarmq_types::TopicIncarnation;

use super::{TaskRecords, history, is_task, job_counts, queue_of, unfinished_jobs};
use crate::admin::Admin;
use crate::api::views::stats::group_stats;
use crate::base::Base;
use crate::consume::Consumers;

pub(crate) fn list(base: &Base, consumers: &Consumers, admin: &Admin, selection: &TaskSelection) -> TasksView {
    if let Some(walk) = &selection.walk {
        return TasksView { tasks: walked(base, selection, walk), ..TasksView::default() };
    }

    let state = base.state();
    let search = selection.search.to_lowercase();
    let only = selection.name.as_ref().and_then(|name| state.topic_by_name(name));
    let among = only.map_or(TopicIncarnation::ZERO..=TopicIncarnation::MAX, |(id, _)| id..=id);

    let mut view = TasksView::default();
    let mut rows = Vec::new();
    for (&id, topic) in state.topics.range(among) {
        if is_visible(selection, id) && is_task(topic) && is_found(topic, &search) {
            let task = counted(base, consumers, &admin.tasks, id, topic);
            view.total += 1;
            view.jobs += task.jobs;
            view.failing += u64::from(task.failing);
            rows.push((id, task));
        }
    }

    if selection.includes_history {
        let histories = rows.iter().filter_map(|(id, _)| Some(&admin.tasks.records.get(id)?.history));
        view.history = Some(history::combine(histories, admin.tasks.known_since.unwrap_or(base.wall), base.wall));
    }

    rows.sort_by_cached_key(|(_, task)| selection.order.key(task));
    view.tasks = rows.into_iter().take(selection.limit).map(|(id, task)| completed(base, admin, id, task)).collect();
    view
}

/// Stops at the walk's limit, so that a page of jobs does not pay for all tasks.
fn walked(base: &Base, selection: &TaskSelection, walk: &TaskWalk) -> Vec<TaskView> {
    let state = base.state();
    let topics = state.names.range(walk.from.clone()..).map(|(_, id)| (*id, &state.topics[id]));
    let included = topics.filter(|&(id, topic)| {
        is_visible(selection, id) && is_task(topic) && walk.includes(&topic.name, || job_counts(base, id, topic))
    });

    let view = |(id, topic): (_, &Topic)| TaskView {
        jobs: job_counts(base, id, topic),
        name: topic.name.clone(),
        ..TaskView::default()
    };
    included.take(walk.limit).map(|(id, topic)| view((id, &**topic))).collect()
}

fn is_visible(selection: &TaskSelection, id: TopicIncarnation) -> bool {
    selection.visible.as_ref().is_none_or(|visible| visible.contains(&id))
}

/// The metrics of a topic, if it is a task.
pub(crate) fn metrics(
    base: &Base,
    consumers: &Consumers,
    tasks: &TaskRecords,
    id: TopicIncarnation,
) -> Option<Box<TaskMetrics>> {
    let topic = &base.state().topics[&id];
    if !is_task(topic) {
        return None;
    }

    let jobs = unfinished_jobs(base, topic);
    let mut metrics =
        TaskMetrics { workers: worker_count(base, consumers, id), retrying: jobs.retrying, ..TaskMetrics::default() };
    if let Some(record) = tasks.records.get(&id) {
        metrics.is_failing = record.failing_ms(base, jobs).is_some();
        metrics.failed = record.failed;
        metrics.runs = record.runs;
        metrics.waits = record.waits;
    }
    Some(Box::new(metrics))
}

/// The fields of a task that the totals and the order need.
fn counted(base: &Base, consumers: &Consumers, tasks: &TaskRecords, id: TopicIncarnation, topic: &Topic) -> TaskView {
    let state = base.state();
    let jobs = job_counts(base, id, topic);
    let record = tasks.records.get(&id);

    TaskView {
        name: topic.name.clone(),
        app: app_of(topic).map(str::to_owned),
        workers: worker_count(base, consumers, id),
        paused: queue_of(state, topic).is_some_and(|group| group.is_paused_at(state.now_at(topic, base.time()))),
        failing: record.is_some_and(|record| record.failing_ms(base, jobs).is_some()),
        jobs,
        last_hour: record.map(|record| record.history.sum(base.wall, HOUR_MS).activity()).unwrap_or_default(),
        ..TaskView::default()
    }
}

fn completed(base: &Base, admin: &Admin, id: TopicIncarnation, task: TaskView) -> TaskView {
    let state = base.state();
    TaskView {
        oldest_pending_ms: if task.jobs.pending == 0 { 0 } else { oldest_pending_s(base, admin, id) * 1000 },
        error: admin.tasks.records.get(&id).and_then(|record| record.failures.commonest(state, id)),
        schedule: schedule_of(state, &task.name),
        ..task
    }
}

fn oldest_pending_s(base: &Base, admin: &Admin, id: TopicIncarnation) -> u64 {
    let state = base.state();
    let Some(group) = queue_of(state, &state.topics[&id]) else { return admin.ages.oldest_unread_s(state, id) };

    let mut stats = group_stats(state, group, base.time());
    admin.ages.fill_ages(state, group, 0, &mut stats);
    stats.oldest_ready_s
}

fn schedule_of(state: &State, topic: &str) -> Option<TaskSchedule> {
    let stored = state.recurring.get(topic, TASK_SCHEDULE)?;
    let timing = stored.definition.timing.clone();

    Some(TaskSchedule {
        cron: timing.cron,
        time_zone: timing.time_zone,
        interval_ms: timing.interval_ms,
        next_at_ms: stored.turn.at.get(),
        paused: stored.is_paused,
    })
}

fn worker_count(base: &Base, consumers: &Consumers, id: TopicIncarnation) -> u64 {
    consumers.heartbeats().map_or(0, |heartbeats| heartbeats.worker_count(id, base.clock.last_turn()))
}

fn app_of(topic: &Topic) -> Option<&str> {
    topic.declarations.0.last().map(|declaration| declaration.app.as_str()).filter(|app| !app.is_empty())
}

/// Whether the name of a task or of its app contains a text in lower case.
fn is_found(topic: &Topic, search: &str) -> bool {
    let mut names = std::iter::once(topic.name.as_str()).chain(app_of(topic));
    search.is_empty() || names.any(|name| name.to_ascii_lowercase().contains(search))
}

const HOUR_MS: u64 = 3_600_000;
