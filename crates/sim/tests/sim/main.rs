//! Integration tests of the simulator: seeds, pinned digests, saved schedules and planted bugs.

#[cfg(feature = "mutants")]
mod mutants;
mod regressions;
mod schedules;
mod seeds;
