//! The queries about tasks and their workers.

use std::collections::BTreeSet;

use mortarmq_admin_api::{FindingsView, TaskOrder, TaskWorker};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// The tasks that a query covers, and those that it lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TaskSelection {
    /// The name of the only task to cover.
    pub name: Option<String>,
    /// The topics that the caller may see; `None` for all.
    pub visible: Option<BTreeSet<TopicIncarnation>>,
    /// Text that the name of a task or of its app must contain, in any case.
    pub search: String,
    pub order: TaskOrder,
    /// The most tasks that each shard lists.
    pub limit: usize,
    pub includes_history: bool,
}

/// What one shard knows of a worker.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct WorkerPart {
    pub worker: TaskWorker,
    /// Whether the worker serves the task that the query names.
    pub serves_task: bool,
}

/// The findings of all kinds that one shard can tell by itself.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct TaskFindings {
    pub view: FindingsView,
    /// The jobs for which a parent would wait in vain. It can be in another shard.
    pub stalls: Vec<Stall>,
}

/// A job, or all jobs of a task, that will not end without an operator.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stall {
    pub topic: TopicIncarnation,
    /// The name of the topic.
    pub task: String,
    /// The job; `None` for all.
    pub job: Option<(Partition, Seq)>,
    /// The end of a sentence about such a job, such as "has no worker".
    pub cause: String,
}

/// A job that waits for children of a [`Stall`]. They may have ended, because only their own shard knows.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct WaitingParent {
    /// The name of its topic.
    pub task: String,
    /// Its job id.
    pub id: Option<String>,
    pub waited_s: u64,
    /// The index of the stall in the query.
    pub stall: usize,
    /// The ids of some of those children.
    pub children: Vec<String>,
    /// The number of jobs of its task that wait for children of this stall.
    pub parents: u64,
}
