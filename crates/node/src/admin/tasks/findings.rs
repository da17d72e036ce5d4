//! The findings about tasks. It adds their own kinds to those of any topic, and words the others in terms of jobs and workers.

use std::collections::BTreeSet;

use mortarmq_admin_api::{Finding, FindingKind, FindingsView, topic_argument};
use mortarmq_calls::{Stall, TaskFindings};
use mortarmq_shard::declaration::TASK_SCHEDULE;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{State, Topic};
use mortarmq_types::{MonotonicTime, Partition, Seq, TopicIncarnation};

use super::failures::REPEATED_ATTEMPTS;
use super::{Record, is_task, job_counts, queue_of};
use crate::admin::Admin;
use crate::admin::findings::{self, LASTING_S, count};
use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;

/// `leads_since` is when this node became the leader.
pub(crate) fn view(
    engine: &Engine,
    consumers: &Consumers,
    admin: &Admin,
    leads_since: MonotonicTime,
    visible: Option<&BTreeSet<TopicIncarnation>>,
) -> TaskFindings {
    let base = &engine.base;
    let state = base.state();
    let mut all = findings::about_topics(engine, consumers, admin, leads_since, visible);
    for finding in &mut all {
        reword(state, finding);
        if finding.is_task && finding.kind == FindingKind::OldLease {
            add_other_hung_jobs(base, admin, finding);
        }
    }

    let mut repeaters = Vec::new();
    for (&id, topic) in &state.topics {
        if !is_task(topic) || visible.is_some_and(|visible| !visible.contains(&id)) {
            continue;
        }
        if findings::knows_workers(base, leads_since) {
            all.extend(orphan_schedule(base, consumers, id, topic));
        }
        if let Some(record) = admin.tasks.records.get(&id) {
            all.extend(failing(base, record, id, topic));
            repeaters.extend(repeating_jobs(base, record, id, topic));
        }
    }

    let view = FindingsView::of(all);
    let stalls = view.findings.iter().filter_map(|finding| stall_of(state, finding)).chain(repeaters);
    TaskFindings { stalls: stalls.take(STALLS_MAX).collect(), view }
}

/// Marks a finding that is about the jobs of a task, and replaces the words that its users do not know.
fn reword(state: &State, finding: &mut Finding) {
    let Some((_, topic)) = finding.topic.as_ref().and_then(|name| state.topic_by_name(name)) else { return };
    if !is_task(topic) || finding.group.as_ref().is_some_and(|group| group != QUEUE_GROUP) {
        return;
    }

    finding.is_task = true;
    let task = topic_argument(&topic.name);
    match (finding.kind, &finding.job_id) {
        (FindingKind::NoConsumer, _) => {
            finding.detail = format!("it has {} and no worker", count(finding.messages, "pending job"));
            "start a worker that serves it; to see the live ones: mortarmq workers".clone_into(&mut finding.remedy);
        }
        (FindingKind::OldLease, Some(id)) => {
            finding.detail = format!("the job {id} has been running for over {} s", finding.age_s);
            finding.remedy = format!("cancel it, unless the job is this long: mortarmq jobs cancel --running {id}");
        }
        (FindingKind::DeadLetters, _) if topic.settings.dead_letter_exchange().is_none() => {
            finding.detail = format!("it has {}", count(finding.messages, "dead job"));
            finding.remedy = format!("fix their cause and retry them: mortarmq jobs list --state dead {task}");
        }
        (FindingKind::Paused, _) => finding.detail = format!("it is paused, with {}", count(finding.messages, "job")),
        _ => {}
    }
}

/// The finding names only the oldest lease, but a task knows when each of its jobs has started.
fn add_other_hung_jobs(base: &Base, admin: &Admin, finding: &mut Finding) {
    let Some((id, topic)) = finding.topic.as_ref().and_then(|name| base.state().topic_by_name(name)) else { return };
    let (Some(group), Some(record)) = (queue_of(base.state(), topic), admin.tasks.records.get(&id)) else { return };

    // A start is unknown only if it precedes this node's.
    let hanging_ms = admin.oldest_leases.hanging_ms(topic.groups[QUEUE_GROUP], base.clock.last_turn());
    let is_hung = |delivery| record.starts.of(delivery).is_none_or(|start| base.time().since_ms(start) >= hanging_ms);
    let leases = group.partitions.made().flat_map(|(_, partition)| partition.leases());
    finding.messages = leases.filter(|(_, lease)| is_hung(lease.delivery_id)).count().max(1) as u64;

    if finding.messages > 1 {
        finding.detail +=
            &format!(", and {} for over {} s", count(finding.messages - 1, "other job"), hanging_ms / 1000);
    }
}

fn failing(base: &Base, record: &Record, id: TopicIncarnation, topic: &Topic) -> Option<Finding> {
    let jobs = job_counts(base, id, topic);
    let age_s = record.failing_ms(base, jobs)? / 1000;
    let error = record.failures.commonest(base.state(), id);

    // A retry that is due is pending, as all of them soon are in a paused task.
    let (state, waiting) = if jobs.retrying > 0 { ("retrying", jobs.retrying) } else { ("pending", jobs.pending) };
    let detail = format!("many of its recent jobs fail: {waiting} {state}, {} dead", jobs.dead);
    let command = format!("mortarmq jobs list --state {state},dead {}", topic_argument(&topic.name));
    let remedy = format!("fix the error or roll back the deploy; to see the jobs: {command}");
    Some(Finding {
        topic: Some(topic.name.clone()),
        is_task: true,
        messages: jobs.retrying + jobs.dead,
        age_s,
        job_id: error.as_ref().and_then(|error| error.job_id.clone()),
        error: error.map(|error| error.text),
        ..Finding::new(FindingKind::FailingTask, detail, remedy)
    })
}

/// A declared schedule whose workers are all gone. The broker cannot tell whether they are stopped, or their code has lost the task.
fn orphan_schedule(base: &Base, consumers: &Consumers, id: TopicIncarnation, topic: &Topic) -> Option<Finding> {
    topic.declarations.schedule()?;
    let schedule = base.state().recurring.get(&topic.name, TASK_SCHEDULE)?;
    if schedule.is_paused || consumers.heartbeats()?.has_had_worker(id, base.clock.last_turn()) {
        return None;
    }

    let detail = format!("its schedule {TASK_SCHEDULE} adds jobs, but no worker runs the task");
    let command = format!("mortarmq schedules delete {} {TASK_SCHEDULE}", topic_argument(&topic.name));
    let remedy = format!("start a worker, or delete the schedule if the task has left the code: {command}");
    let finding = Finding::new(FindingKind::OrphanSchedule, detail, remedy);
    Some(Finding { topic: Some(topic.name.clone()), is_task: true, age_s: LASTING_S, ..finding })
}

/// The jobs that a finding keeps from ending. A dead job has ended, so its parent goes on.
fn stall_of(state: &State, finding: &Finding) -> Option<Stall> {
    let cause = match finding.kind {
        _ if !finding.is_task => return None,
        FindingKind::Blocked => "is in a task that is blocked",
        FindingKind::FailingTask => "is in a task that is failing",
        FindingKind::OldLease => "seems to hang",
        FindingKind::NoConsumer => "has no worker",
        FindingKind::Paused => "is in a task that is paused",
        FindingKind::MissingReplicas
        | FindingKind::Full
        | FindingKind::StuckParent
        | FindingKind::FailedMove
        | FindingKind::OrphanSchedule
        | FindingKind::DeadLetters
        | FindingKind::Unknown => return None,
    };

    let (id, topic) = state.topic_by_name(finding.topic.as_ref()?)?;
    let job = finding.partition.map(Partition::new).zip(finding.sequence.map(Seq::new));
    Some(Stall { topic: id, task: topic.name.clone(), job, cause: cause.to_owned() })
}

/// The jobs that keep failing. They raise no finding by themselves, but hold up their parents.
fn repeating_jobs(base: &Base, record: &Record, id: TopicIncarnation, topic: &Topic) -> Vec<Stall> {
    let stall = |(partition, seq)| {
        let attempts = base.state().job(id, QUEUE_GROUP, partition, seq, base.time()).ok()?.attempts;
        (attempts >= REPEATED_ATTEMPTS).then(|| Stall {
            topic: id,
            task: topic.name.clone(),
            job: Some((partition, seq)),
            cause: format!("keeps failing, with {attempts} attempts so far"),
        })
    };
    record.failures.repeaters().filter_map(stall).collect()
}

/// Keeps the query for their parents small.
const STALLS_MAX: usize = 512;
