//! The task workers that have sent a heartbeat recently, for operators.
//!
//! # Invariants
//! 1. At most [`WORKERS_MAX`] workers are kept, with at most [`TASKS_MAX`] tasks together. Further ones are left out.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mortarmq_admin_api::WorkerName;
use mortarmq_calls::WorkerHeartbeat;
use mortarmq_shard::State;
use mortarmq_types::{MonotonicTime, TopicIncarnation};

use super::heartbeats::LIFETIME_MS;

/// The live task workers that have a task in this shard.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// By credential and id, so that nobody can replace the worker of another.
    workers: BTreeMap<(String, String), LiveWorker>,
    task_count: usize,
}

/// The last heartbeat of a worker.
#[derive(Debug)]
pub(crate) struct LiveWorker {
    pub(crate) name: WorkerName,
    /// The name of its app; empty for none.
    pub(crate) app: String,
    pub(crate) slots: Option<u32>,
    /// The tasks that it serves, ordered by name.
    pub(crate) tasks: Vec<TopicIncarnation>,
    pub(crate) seen_at: MonotonicTime,
}

impl Roster {
    pub(super) fn record(&mut self, state: &State, heartbeat: &WorkerHeartbeat, now: MonotonicTime) {
        let name = heartbeat.name.as_deref().cloned().unwrap_or_default();
        let key = (name.user.clone(), heartbeat.worker.clone());
        if let Some(before) = self.workers.remove(&key) {
            self.task_count -= before.tasks.len();
        }

        let named = heartbeat.tasks.iter().filter_map(|task| Some((&state.topics.get(&task.topic)?.name, task.topic)));
        let mut named: Vec<_> = named.collect();
        let has_room = self.workers.len() < WORKERS_MAX && self.task_count + named.len() <= TASKS_MAX;
        if heartbeat.is_stopping || named.is_empty() || !has_room {
            return;
        }

        named.sort_unstable();
        self.task_count += named.len();
        let worker = LiveWorker {
            name,
            app: heartbeat.app.clone(),
            slots: heartbeat.slots,
            tasks: named.into_iter().map(|(_, topic)| topic).collect(),
            seen_at: now,
        };
        self.workers.insert(key, worker);
    }

    pub(super) fn prune(&mut self, now: MonotonicTime) {
        self.workers.retain(|_, worker| worker.is_alive(now));
        self.task_count = self.workers.values().map(|worker| worker.tasks.len()).sum();
    }

    /// The live workers with their ids, by their last heartbeat.
    pub(crate) fn newest_first(&self, now: MonotonicTime) -> Vec<(&String, &LiveWorker)> {
        let mut live: Vec<_> = self.workers.iter().map(|((_, id), worker)| (id, worker)).collect();
        live.retain(|(_, worker)| worker.is_alive(now));
        live.sort_by_key(|(_, worker)| Reverse(worker.seen_at));
        live
    }
}

impl LiveWorker {
    fn is_alive(&self, now: MonotonicTime) -> bool {
        now.since_ms(self.seen_at) < LIFETIME_MS
    }
}

/// Keeps the response of a shard within a few MiB.
const WORKERS_MAX: usize = 4096;
/// Enough for 1,000 workers with 2,000 tasks each, in 16 MiB.
const TASKS_MAX: usize = 2_097_152;
