//! Keeps requests from running under an apply version that lacks what they need.

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::failure;
use mortarmq_shard::{Command, Refusal};

use crate::base::Base;

impl Base {
    /// Whether this leader is ready, and is not about to raise an outdated apply version.
    pub(crate) fn serves_calls(&self) -> bool {
        let state = self.state();
        let is_about_to_rise = state.is_outdated() && state.defaults().apply_version < self.config.apply_version_max;
        self.is_ready() && !is_about_to_rise
    }

    /// Rejects a command whose apply version is not in force yet.
    pub(crate) fn check_apply_version(&self, command: &Command) -> Result<(), Failure> {
        self.check_version(command.apply_version())
    }

    /// Rejects a request that needs an apply version which is not in force yet.
    pub(crate) fn check_version(&self, needed: u32) -> Result<(), Failure> {
        let active = self.state().defaults().apply_version;
        if needed > active { Err(failure(&Refusal::ApplyVersion { needed, active })) } else { Ok(()) }
    }
}
