//! Background tasks: commands that the leader proposes by itself, and each node's periodic work. `node/tasks.rs` runs them.

pub(crate) mod apply_version;
pub(crate) mod checkpoint;
pub(crate) mod defaults;
pub(crate) mod disk_space;
pub(crate) mod eviction;
pub(crate) mod retention;

use crate::tasks::apply_version::ApplyVersions;
use crate::tasks::checkpoint::Checkpoints;
use crate::tasks::eviction::Evictions;
use crate::tasks::retention::RetentionScan;

/// The state of the background tasks.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    pub(crate) checkpoints: Checkpoints,
    pub(crate) evictions: Evictions,
    pub(crate) retention: RetentionScan,
    pub(crate) apply_versions: ApplyVersions,
}
