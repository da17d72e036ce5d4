//! Feature gating for rolling upgrades. The state stores the version of the `apply` rules. The leader raises it once every
//! node supports a later one, and a node that does not support it stops, so replicas on mixed builds never diverge.
//!
//! A follower reports its highest version only while that exceeds the one in effect, so there is no traffic in the steady state.
//! Every peer supports `APPLY_VERSION_MIN`, so a silent node cannot hold a shard below that.
//!
//! # Invariants
//! 1. A node emits nothing, to a client or to disk, that is based on a state whose version it does not support.
//!
//! # Source
//! P11; docs/internals/replication.md.

use mortarmq_shard::command::FamilyCommand;
use std::collections::BTreeMap;

use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_shard::{APPLY_VERSION_MIN, Command, Defaults, NodeStatus, Shard};
use mortarmq_types::{MonotonicTime, NodeId};

use crate::api::config::{NodeConfig, Now, node_of};
use crate::api::error::NodeError;
use crate::base::Base;
use crate::engine::Engine;
use crate::tasks::defaults::pin_initial_defaults;
use crate::write::waiter::WaiterKind;

/// The apply versions that other nodes have reported.
#[derive(Debug, Default)]
pub(crate) struct ApplyVersions {
    /// Each node's last reported version, and when it arrived.
    reported: BTreeMap<NodeId, (u32, MonotonicTime)>,
    /// The earliest time for the next report or proposal.
    not_before: MonotonicTime,
}

impl ApplyVersions {
    /// The version that a node supports, if it reported one recently. A silent node may have been downgraded.
    fn supported_by(&self, now: Now, member: u64) -> Option<u32> {
        let (version, at) = self.reported.get(&node_of(member))?;
        (now.monotonic.since_ms(*at) <= REPORT_TTL_MS).then_some(*version)
    }

    /// Records the highest version that another node supports.
    pub(crate) fn record(&mut self, now: Now, from: u64, version: u32) {
        self.reported.insert(node_of(from), (version, now.monotonic));
    }

    /// On a follower, reports the highest supported version to the leader if it exceeds the one in effect.
    pub(crate) fn report(&mut self, base: &mut Base, now: Now) {
        if let Some(leader) = base.replica.leader().filter(|_| !base.is_leader() && self.wants_later_version(base, now))
        {
            self.not_before = now.monotonic.after_ms(RETRY_MS);
            let body = CatchUpBody::Supports { apply_version: base.config.apply_version_max };
            base.send_catch_up(leader, Snapshot::default(), body);
        }
    }

    /// Proposes the highest version that all nodes support, if it is newer. Learners count too, because they apply the log.
    /// `ready_since` is when this leader became ready.
    pub(crate) fn propose(&mut self, engine: &mut Engine, now: Now, ready_since: MonotonicTime) {
        if !self.wants_later_version(&engine.base, now) {
            return;
        }

        // The leader first waits for the reports, so that a new cluster starts at the highest version.
        let has_waited = engine.base.is_ready() && now.monotonic.since_ms(ready_since) >= REPORT_TTL_MS;
        let of_silent = has_waited.then_some(APPLY_VERSION_MIN);
        let others = || engine.base.replica.members().ids().filter(|member| *member != engine.base.replica.id());
        let of_all = others().try_fold(highest_of_hosts(&engine.base), |least, member| {
            Some(least.min(self.supported_by(now, member).or(of_silent)?))
        });
        if let Some(version) = of_all.filter(|version| *version > active_version(&engine.base.shard)) {
            self.not_before = now.monotonic.after_ms(RETRY_MS);
            engine.writes.add_command(&Command::RaiseApplyVersion { version }, WaiterKind::Nobody);
            // In the same batch, so that every receipt of this version is salted, and every job id is sealed.
            let NodeConfig { cluster_id, new_id_key, .. } = engine.base.config;
            let commands = cluster_id.map(|id| [Command::SetClusterId(id), Command::SetIdKey(new_id_key)]);
            for command in commands.iter().flatten().filter(|command| command.apply_version() <= version) {
                engine.writes.add_command(command, WaiterKind::Nobody);
            }
            if engine.base.config.shard != engine.base.state().shard_id() {
                let command = Command::Family(Box::new(FamilyCommand::SetShardId(engine.base.config.shard)));
                engine.writes.add_command(&command, WaiterKind::Nobody);
            }
            pin_initial_defaults(engine, version);
        }
    }

    fn wants_later_version(&self, base: &Base, now: Now) -> bool {
        base.config.apply_version_max > active_version(&base.shard) && now.monotonic >= self.not_before
    }
}

/// The highest version that this node supports, and those that serve clients without a replica and so send no reports.
fn highest_of_hosts(base: &Base) -> u32 {
    let mut hosts = base.state().nodes.with_status(NodeStatus::NoReplica);
    let own = base.config.apply_version_max;
    if hosts.any(|node| base.findings.behind.contains(&node)) { own.min(APPLY_VERSION_MIN) } else { own }
}

/// Checks that this build supports the state's apply version.
///
/// # Errors
/// [`NodeError::ApplyVersion`].
pub(crate) fn check_supported(config: &NodeConfig, shard: &Shard) -> Result<(), NodeError> {
    let (found, supported) = (active_version(shard), config.apply_version_max);
    if found > supported { Err(NodeError::ApplyVersion { found, supported }) } else { Ok(()) }
}

/// Panics if a running node reaches an unsupported apply version (invariant 1), as it does on an unknown command.
pub(crate) fn assert_supported(config: &NodeConfig, shard: &Shard) {
    if let Err(error) = check_supported(config, shard) {
        panic!("P11: {error}");
    }
}

fn active_version(shard: &Shard) -> u32 {
    shard.state().defaults.as_ref().map_or(Defaults::BUILD.apply_version, |defaults| defaults.apply_version)
}

/// The retry interval for reports and proposals, either of which can be lost.
const RETRY_MS: u64 = 250;
/// How long a node's report stays valid.
const REPORT_TTL_MS: u64 = 4 * RETRY_MS;
