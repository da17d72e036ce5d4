//! Background tasks: commands that the leader proposes by itself, and each node's periodic work. `node/tasks.rs` runs them.

pub(crate) mod apply_version;
pub(crate) mod checkpoint;
pub(crate) mod comparisons;
pub(crate) mod defaults;
pub(crate) mod disk_space;
mod erasure;
pub(crate) mod eviction;
pub(crate) mod look_ahead;
pub(crate) mod retention;
pub(crate) mod wakes;

use mortarmq_types::{GroupId, TopicIncarnation};

use crate::base::Base;
use crate::tasks::apply_version::ApplyVersions;
use crate::tasks::checkpoint::Checkpoints;
use crate::tasks::comparisons::Comparisons;
use crate::tasks::eviction::Evictions;
use crate::tasks::look_ahead::LookAheads;
use crate::tasks::retention::RetentionScan;
use crate::tasks::wakes::Wakes;

/// The state of the background tasks.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    pub(crate) checkpoints: Checkpoints,
    pub(crate) comparisons: Comparisons,
    pub(crate) evictions: Evictions,
    pub(crate) look_aheads: LookAheads,
    pub(crate) retention: RetentionScan,
    pub(crate) wakes: Wakes,
    pub(crate) apply_versions: ApplyVersions,
}

impl Tasks {
    /// Has the leader check a topic that has changed.
    pub(crate) fn wake_topic(&mut self, base: &Base, id: TopicIncarnation) {
        self.comparisons.wake_topic(base, id);
        self.evictions.wake_topic(base, id);
        self.look_aheads.wake_topic(base, id);
    }

    /// Has the leader check a group that has changed.
    pub(crate) fn wake_group(&mut self, base: &Base, id: GroupId) {
        self.comparisons.wake_group(base, id);
        self.evictions.wake_group(base, id);
        self.look_aheads.wake_group(base, id);
    }
}
