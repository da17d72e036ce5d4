//! Builds one shard's part of `GET /v1/workers`. Heartbeats show the workers, and their receives show which of them holds a job.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::{RunningJob, TaskWorker, WorkerName};
use mortarmq_calls::WorkerPart;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_types::{ClusterTime, Partition, Seq, TopicIncarnation};

use super::TaskRecords;
use crate::api::views::trace::message_id;
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::roster::LiveWorker;

/// A job that some worker holds. The order is by start, and an unknown start comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HeldJob {
    started: Option<ClusterTime>,
    topic: TopicIncarnation,
    partition: Partition,
    seq: Seq,
    attempt: u32,
}

impl TaskRecords {
    /// Lists the workers of the `visible` topics, with only those of their tasks and jobs.
    pub(crate) fn workers(
        &self,
        base: &Base,
        consumers: &Consumers,
        visible: Option<&BTreeSet<TopicIncarnation>>,
        task: Option<&str>,
    ) -> Vec<WorkerPart> {
        let state = base.state();
        let Some(heartbeats) = consumers.heartbeats() else { return Vec::new() };
        let is_visible = |topic: &TopicIncarnation| visible.is_none_or(|visible| visible.contains(topic));
        let task = task.and_then(|name| state.topic_by_name(name)).map(|(id, _)| id).filter(is_visible);
        let mut held = held_jobs(base, consumers, self);

        let mut parts = Vec::new();
        for (id, live) in heartbeats.roster().newest_first(base.clock.last_turn()) {
            let served = || live.tasks.iter().filter(|topic| is_visible(topic));
            let task_count = served().count() as u64;
            if task_count == 0 {
                continue;
            }

            // Workers in one process share their name, and so does one that has restarted with the same process id.
            let of_name = held.entry(name_key(&live.name)).or_default();
            let is_own = |job: &mut HeldJob| live.tasks.contains(&job.topic);
            let mut jobs: Vec<_> = of_name.extract_if(.., is_own).filter(|job| is_visible(&job.topic)).collect();
            jobs.sort_unstable();

            let names = served().filter_map(|topic| Some(state.topics.get(topic)?.name.clone()));
            let worker = TaskWorker {
                free_slots: live.slots.map(|slots| u64::from(slots).saturating_sub(jobs.len() as u64)),
                task_count,
                tasks: names.take(TaskWorker::LISTED_MAX).collect(),
                running: jobs.len() as u64,
                jobs: jobs.iter().take(TaskWorker::LISTED_MAX).map(|job| job.describe(base)).collect(),
                ..identify(base, id, live)
            };
            parts.push(WorkerPart { worker, serves_task: task.is_some_and(|task| live.tasks.contains(&task)) });
        }
        parts
    }
}

/// The running jobs of all tasks, by the name of their worker.
fn held_jobs<'a>(
    base: &'a Base,
    consumers: &'a Consumers,
    tasks: &TaskRecords,
) -> BTreeMap<[&'a str; 3], Vec<HeldJob>> {
    let mut held = BTreeMap::<_, Vec<_>>::new();
    for (name, id, partition, holder) in consumers.lease_holders() {
        let Some(group) = base.state().groups.get(&id).filter(|group| group.name == QUEUE_GROUP) else { continue };
        let record = tasks.records.get(&group.topic).filter(|record| record.group == Some(id));

        for (seq, entry) in group.partitions[partition.index()].held_by(holder) {
            let started = record.zip(entry.lease()).and_then(|(record, lease)| record.starts.of(lease.delivery_id));
            let job = HeldJob { started, topic: group.topic, partition, seq, attempt: entry.attempt.get() };
            held.entry(name_key(name)).or_default().push(job);
        }
    }
    held
}

impl HeldJob {
    fn describe(&self, base: &Base) -> RunningJob {
        RunningJob {
            id: message_id(base.state(), self.topic, self.partition, self.seq),
            task: base.state().topics[&self.topic].name.clone(),
            attempt: self.attempt,
            running_ms: self.started.map(|started| base.time().since_ms(started)),
        }
    }
}

/// The fields of a worker that its heartbeat gives. The clients name themselves `PRODUCT HOST:PID`.
fn identify(base: &Base, id: &str, live: &LiveWorker) -> TaskWorker {
    let WorkerName { address, user, client, .. } = &live.name;
    let instance = client.split_once(' ').map_or(address.as_str(), |(_, instance)| instance);
    let process = client.contains(' ').then(|| instance.rsplit_once(':')).flatten();
    let process = process.and_then(|(host, pid)| Some((host, pid.parse().ok()?)));

    TaskWorker {
        id: id.to_owned(),
        host: process.map_or(instance, |(host, _)| host).to_owned(),
        pid: process.map(|(_, pid)| pid),
        address: address.clone(),
        user: user.clone(),
        client: client.clone(),
        app: (!live.app.is_empty()).then(|| live.app.clone()),
        last_seen_ms: base.clock.last_turn().since_ms(live.seen_at),
        slots: live.slots.map(u64::from),
        ..TaskWorker::default()
    }
}

fn name_key(name: &WorkerName) -> [&str; 3] {
    [&name.client, &name.address, &name.user]
}
