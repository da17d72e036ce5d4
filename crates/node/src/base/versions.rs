//! Refuses commands that an older node of the cluster could not decode.

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::upgrade_required;
use mortarmq_shard::Command;

use crate::base::Base;

impl Base {
    /// Whether the apply version is too old to serve calls, and is about to be raised.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        let state = self.state();
        state.is_outdated() && state.defaults().apply_version < self.config.apply_version_max
    }

    /// Rejects a command whose apply version is not in force yet.
    pub(crate) fn check_apply_version(&self, command: &Command) -> Result<(), Failure> {
        let needed = command.apply_version();
        let active = self.state().defaults().apply_version;
        if needed > active { Err(upgrade_required(needed, active)) } else { Ok(()) }
    }
}
