//! Describes a job from the state: why it waits, what to do about it, and where else its message can run.

use mortarmq_admin_api::{JobState, JobView, TraceStanding, WaitView, WorkerName};
use mortarmq_calls::JobResponse;
use mortarmq_delivery::{DropReason, FairRules, JobState as DeliveryState, JobStatus, MessageIndex as _, Order};
use mortarmq_shard::State;
use mortarmq_types::{KeyHash, Seq, TopicIncarnation};

use crate::api::views::trace;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::waiting::{Diagnosis, WaitReason};
use crate::write::waiter::Job;

/// Everything about a job that needs no disk read. Its topic or group may have been deleted since `status` was taken.
pub(super) fn describe(engine: &Engine, consumers: &Consumers, job: &Job, status: JobStatus) -> JobResponse {
    let state = engine.base.state();
    let now = engine.base.time();
    let clock = state.clock_of(job.topic);
    let due = clock.timer(status.due);

    let mut view = JobView {
        id: trace::message_id(state, job.topic, job.partition, job.seq),
        topic: job.topic_name.clone(),
        group: job.group.clone(),
        partition: job.partition.get(),
        offset: job.offset(),
        sequence: job.seq.get(),
        state: api_state(status.state),
        due_at_ms: due_at_ms(state, job.topic, status),
        due_in_ms: due.map(|due| due.since_ms(now)),
        attempts: status.attempts,
        worker: worker(state, consumers, job).filter(|_| is_held(status)),
        cause: (status.state == DeliveryState::Canceled).then(|| DropReason::Canceled.word().to_owned()),
        others: others(engine, job),
        ..JobView::default()
    };
    if let Ok(current) = job.status(state, now) {
        explain(engine, consumers, job, current, cached_key(state, job).unwrap_or(KeyHash::NONE), &mut view);
    }

    let mut warnings = Vec::new();
    let is_waiting = status.state != DeliveryState::Leased && !status.state.has_ended();
    if is_waiting && clock.timer(status.expires_at).is_some_and(|end| end <= due.unwrap_or(now)) {
        warnings.push("the job's TTL ends before it can run, so it will be dropped".to_owned());
    }

    let own = job.group(state).map(|id| &state.groups[&id].partitions[job.partition.index()]);
    let redriven_from = own.and_then(|own| own.source_of(job.seq));
    JobResponse {
        view,
        is_conflict: false,
        warnings,
        result: None,
        redriven_from,
        has_open_cancel: false,
        has_never_run: false,
    }
}

/// Whether a consumer holds a job's lease.
pub(super) const fn is_held(status: JobStatus) -> bool {
    matches!(status.state, DeliveryState::Leased | DeliveryState::Canceled)
}

/// Sets the reason why a job waits, unless its `current` state is no longer that of the view.
pub(super) fn explain(
    engine: &Engine,
    consumers: &Consumers,
    job: &Job,
    current: JobStatus,
    key: KeyHash,
    view: &mut JobView,
) {
    if current.state.has_ended() || api_state(current.state) != view.state {
        return;
    }

    let state = engine.base.state();
    view.waiting = match job.group(state) {
        Some(id) => {
            let diagnosis = Diagnosis::for_topic(engine, consumers, &state.topics[&job.topic]);
            diagnosis.message_view(id, job.partition, job.seq, key)
        }
        None => Some(wait_without_group(view)),
    };

    // The status follows the clock, but the reason follows the last command, which may precede the due time.
    let timed = [WaitReason::Delayed, WaitReason::Backoff].map(<&str>::from);
    view.waiting.take_if(|wait| current.state == DeliveryState::Ready && timed.contains(&wait.reason.as_str()));
    view.reason = view.waiting.as_ref().map(|wait| wait.reason.clone());

    let Some(wait) = &mut view.waiting else { return };
    if current.due.is_some() {
        wait.remedy = Some(format!("wait, or run it now: {}", command("run", state, job, job.seq)));
    } else if [WaitReason::KeyOrder, WaitReason::UniqueJob].map(<&str>::from).contains(&wait.reason.as_str())
        && let Some(blocker) = wait.sequence
    {
        let command = command("status", state, job, Seq::new(blocker));
        wait.remedy = Some(format!("let that job finish, or run or cancel it: {command}"));
    }
}

fn worker(state: &State, consumers: &Consumers, job: &Job) -> Option<WorkerName> {
    let id = job.group(state)?;
    let partition = &state.groups[&id].partitions[job.partition.index()];
    consumers.worker_of(id, job.partition, partition.granted(&partition.lease_of(job.seq)?.lease()?).member)
}

fn wait_without_group(view: &JobView) -> WaitView {
    let (reason, detail) = match view.due_at_ms {
        Some(_) => (WaitReason::Delayed, "a delay is not over yet, and the topic has no consumer group"),
        None => (WaitReason::NoConsumer, "the topic has no consumer group"),
    };

    WaitView {
        reason: <&str>::from(reason).to_owned(),
        blocking: false,
        partitions: 1,
        partition: view.partition,
        sequence: None,
        limit: None,
        member: None,
        due_in_ms: view.due_in_ms,
        due_at_ms: view.due_at_ms,
        detail: detail.to_owned(),
        remedy: Some("start a consumer".to_owned()),
    }
}

/// A `mortarmq jobs` command for a message in the job's group and partition.
fn command(verb: &str, state: &State, job: &Job, seq: Seq) -> String {
    if let Some(id) = trace::message_id(state, job.topic, job.partition, seq) {
        return format!("mortarmq jobs {verb} {id} --group={}", job.group);
    }

    let topic = job.topic_name.replace('$', "\\$");
    let end_of_flags = if topic.starts_with('-') { "-- " } else { "" };

    format!("mortarmq jobs {verb} --group={} {end_of_flags}{topic} {} {seq}", job.group, job.partition)
}

/// Whether the job's record must be read to find out if it waits for its key.
pub(super) fn needs_key(state: &State, job: &Job, status: JobStatus) -> bool {
    let rules = job.group(state).map(|id| state.groups[&id].settings.rules());
    let can_wait =
        rules.is_some_and(|rules| rules.order == Order::Key || rules.fair.is_some_and(FairRules::is_limited));
    status.state == DeliveryState::Ready && can_wait && cached_key(state, job).is_none()
}

fn cached_key(state: &State, job: &Job) -> Option<KeyHash> {
    let stored = &state.topics.get(&job.topic)?.partitions[job.partition.index()];
    Some(stored.facts().fact(job.seq)?.key_hash)
}

/// The other groups in which the job's message is unsettled, and the links that copy it.
fn others(engine: &Engine, job: &Job) -> Vec<TraceStanding> {
    let own = format!("{}/{}", job.topic_name, job.group);

    let mut rows = trace::statuses(engine.base.state(), (job.topic, job.partition, job.seq), engine.base.time());
    rows.retain(|row| row.path != own && !matches!(row.standing, JobState::Ended | JobState::NotOwed));
    rows.truncate(LISTED_MAX);
    rows
}

/// Warns that a status is that of only one of several groups, which the caller did not choose.
pub(super) fn group_warning(state: &State, job: &Job) -> Option<String> {
    let groups = &state.topics[&job.topic].groups;
    if job.is_group_named || groups.len() < 2 {
        return None;
    }

    Some(format!("this is the job's state in group {:?}; the topic has the groups {}", job.group, list(groups.keys())))
}

/// Warns that a change does not reach every consumer of the message.
pub(super) fn scope_warning(state: &State, job: &Job, view: &JobView) -> Option<String> {
    let scope = if !view.others.is_empty() {
        format!("not to {}", list(view.others.iter().map(|other| &other.path)))
    } else if !job.is_group_named && state.groups[&job.group(state)?].is_unread {
        "which has had no consumer yet, and not to a group that is created later".to_owned()
    } else {
        return None;
    };

    Some(format!("the change applies only to group {:?}, {scope}", job.group))
}

/// The wall time at which a scheduled job is due.
pub(crate) fn due_at_ms(state: &State, topic: TopicIncarnation, status: JobStatus) -> Option<u64> {
    let due = state.clock_of(topic).cluster_time(status.due?);
    Some(state.wall.after_ms(due.since_ms(state.time)).get())
}

/// The state that the API reports for a job before its history is read.
pub(super) const fn api_state(state: DeliveryState) -> JobState {
    match state {
        DeliveryState::Ready => JobState::Pending,
        DeliveryState::Delayed => JobState::Delayed,
        DeliveryState::Retrying => JobState::Retrying,
        DeliveryState::Leased => JobState::Running,
        DeliveryState::Canceled => JobState::Canceled,
        DeliveryState::Unreadable => JobState::Unreadable,
        DeliveryState::Settled => JobState::Ended,
    }
}

/// Joins the first few names.
pub(super) fn list<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let mut shown: Vec<&str> = names.take(LISTED_MAX).map(String::as_str).collect();
    if let Some(last) = shown.get_mut(LISTED_MAX - 1) {
        *last = "...";
    }
    shown.join(", ")
}

/// A topic can have thousands of groups. A trace lists them all.
const LISTED_MAX: usize = 10;
