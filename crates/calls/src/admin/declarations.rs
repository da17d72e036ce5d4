//! The heartbeats and [declarations](mortarmq_shard::declaration) of task workers.

use std::sync::Arc;

use mortarmq_admin_api::{Notice, WorkerName};
use mortarmq_shard::command::Editor;
use mortarmq_shard::recurring::Definition;
use mortarmq_types::TopicIncarnation;
use serde::{Deserialize, Serialize};

use crate::Settings;

/// How often a worker sends a heartbeat.
pub const HEARTBEAT_INTERVAL_MS: u64 = 10_000;

/// A worker's heartbeat, with its tasks in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct WorkerHeartbeat {
    /// Identifies one run of the worker.
    pub worker: String,
    /// The name of its app; empty for none.
    pub app: String,
    /// The tasks that it serves.
    pub tasks: Vec<ServedTask>,
    /// The tasks of its code that it does not serve.
    pub other_tasks: Vec<TopicIncarnation>,
    /// Whether this is its last heartbeat.
    pub is_stopping: bool,
    /// The name under which it receives jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Box<WorkerName>>,
    /// The number of jobs that it can run at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// The [origin](mortarmq_shard::declaration::Declaration::origin) of its declarations.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub origin: String,
}

/// A task that a worker serves.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ServedTask {
    pub topic: TopicIncarnation,
    /// The [id](NewDeclaration::id) of its declaration.
    pub declaration: u64,
    /// Where its code is.
    pub source: String,
}

/// The topics that need a worker's attention.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct HeartbeatReply {
    /// Those of its tasks that it should declare again.
    pub outdated: Vec<TopicIncarnation>,
    /// The names of the tasks that have left the code of every live worker of its app.
    pub orphans: Vec<String>,
    /// A warning for each of its tasks that another app declares too.
    pub notices: Vec<Notice>,
}

/// A request to remove the dead declarations of a topic, and to store one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct DeclareTask {
    /// The topic's name.
    pub topic: String,
    /// The name of the worker's app; empty for none.
    pub app: String,
    /// The worker's declaration; `None` for an orphan.
    pub declaration: Option<NewDeclaration>,
    /// The schema version that has accepted the message of its schedule.
    pub schema_version: u32,
    pub rights: DeclarerRights,
    /// Whether the worker is starting, and so logs what an operator has changed.
    pub is_starting: bool,
    /// The highest priority that the topic must gain, if it has none yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_priority: Option<u8>,
}

/// A task, as a worker's code has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewDeclaration {
    /// Where its code is.
    pub source: String,
    pub settings: Settings,
    pub schedule: Option<Arc<Definition>>,
    /// Whether the worker handles its dead jobs.
    pub has_on_dead: bool,
    /// Its [terms](mortarmq_shard::declaration::Declaration::terms).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub terms: String,
}

/// What a worker's credential may do with a topic besides consuming it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct DeclarerRights {
    pub editor: Editor,
    /// Whether it has the grant `create` on the name.
    pub may_create: bool,
    /// Whether it has the grant `produce`, and wants schedules changed.
    pub may_schedule: bool,
}

/// The result of a [`DeclareTask`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Declared {
    /// Whether a command was needed.
    pub has_changed: bool,
    pub notices: Vec<Notice>,
}

impl NewDeclaration {
    /// The id under which it is stored. The rights count, because the leader leaves out the parts that they do not allow.
    #[must_use]
    pub fn id(&self, app: &str, rights: &DeclarerRights) -> u64 {
        let bytes = rmp_serde::to_vec(&(app, self, rights)).expect("strings, numbers and maps always serialize");
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }
}
