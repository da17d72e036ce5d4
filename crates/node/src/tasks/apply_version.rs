//! The rules of `apply` have a version, which is part of the state. A leader raises it once every member supports a later one, and a
//! node that does not support it stops: so builds can be mixed, and replicas never differ.
//!
//! A follower says what it supports only while that is more than is in force. Nodes of one build say nothing.
//!
//! # Invariants
//! 1. Nothing leaves a node, for a client or a disk, that rests on a state of a version which it does not support.
//!
//! # Source
//! P11; docs/decisions/022-apply-version.md.

use std::collections::BTreeMap;

use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_shard::{Command, Defaults, Shard};
use mortarmq_types::{MonotonicTime, NodeId};

use crate::api::config::{NodeConfig, Now, node_of};
use crate::node::Node;
use crate::recovery::NodeError;
use crate::tasks::Tasks;
use crate::write::open_batch::WaiterKind;

/// What a node knows of the versions that others support.
#[derive(Debug, Default)]
pub(crate) struct ApplyVersions {
    /// What each has said last, and when.
    heard: BTreeMap<NodeId, (u32, MonotonicTime)>,
    /// Before this, nothing is said or proposed again.
    not_before: MonotonicTime,
}

impl ApplyVersions {
    /// What a member supports, if it has said so lately: one that is silent may have been given its former build again.
    fn of(&self, now: Now, member: u64) -> Option<u32> {
        let (version, at) = self.heard.get(&node_of(member))?;
        (now.monotonic.since_ms(*at) <= BELIEVED_MS).then_some(*version)
    }
}

impl Tasks {
    /// Records the highest version that another node supports.
    pub(crate) fn hear_apply_version(&mut self, now: Now, from: u64, version: u32) {
        self.apply_versions.heard.insert(node_of(from), (version, now.monotonic));
    }
}

impl Node {
    /// A follower that supports more than is in force tells its leader.
    pub(super) fn tell_apply_version(&mut self, now: Now) {
        if let Some(leader) = self.replica.leader().filter(|_| !self.is_leader() && self.wants_later_version(now)) {
            self.tasks.apply_versions.not_before = now.monotonic.after_ms(AGAIN_MS);
            self.say(
                leader,
                Snapshot::default(),
                CatchUpBody::Supports { apply_version: self.config.apply_version_max },
            );
        }
    }

    /// Proposes the latest version that all members support, if it is not in force. One that learns counts too: it applies as voters do.
    pub(super) fn add_apply_version(&mut self, now: Now) {
        if !self.wants_later_version(now) {
            return;
        }
        let others = || self.replica.members().ids().filter(|member| *member != self.replica.id());
        let of_all = others().try_fold(self.config.apply_version_max, |least, member| {
            Some(least.min(self.tasks.apply_versions.of(now, member)?))
        });
        if let Some(version) = of_all.filter(|version| *version > in_force(&self.shard)) {
            self.tasks.apply_versions.not_before = now.monotonic.after_ms(AGAIN_MS);
            self.add_command(&Command::RaiseApplyVersion { version }, WaiterKind::Nobody);
        }
    }

    fn wants_later_version(&self, now: Now) -> bool {
        self.config.apply_version_max > in_force(&self.shard) && now.monotonic >= self.tasks.apply_versions.not_before
    }
}

/// Whether a node can go on from a state.
///
/// # Errors
/// [`NodeError::ApplyVersion`].
pub(crate) fn check_supported(config: &NodeConfig, shard: &Shard) -> Result<(), NodeError> {
    let (found, supported) = (in_force(shard), config.apply_version_max);
    if found > supported { Err(NodeError::ApplyVersion { found, supported }) } else { Ok(()) }
}

/// Stops a running node at a state that it cannot go on from (invariant 1), as at a command that it does not know.
pub(crate) fn assert_supported(config: &NodeConfig, shard: &Shard) {
    if let Err(error) = check_supported(config, shard) {
        panic!("P11: {error}");
    }
}

fn in_force(shard: &Shard) -> u32 {
    shard.state().defaults.as_ref().map_or(Defaults::BUILD.apply_version, |defaults| defaults.apply_version)
}

/// A word or a proposal may be lost: so often it is repeated.
const AGAIN_MS: u64 = 250;
/// How long a member's word holds.
const BELIEVED_MS: u64 = 4 * AGAIN_MS;
