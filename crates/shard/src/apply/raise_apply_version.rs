//! `RaiseApplyVersion`: applies the commands after this one under a newer version of the rules. The version never decreases.

use crate::outcome::Outcome;
use crate::state::State;

pub(super) fn apply(state: &mut State, version: u32) -> Outcome {
    // Before the cluster has its initial values there is nothing to raise: its leader asks again.
    if let Some(defaults) = &mut state.defaults {
        defaults.apply_version = defaults.apply_version.max(version);
    }
    Outcome::Done
}
