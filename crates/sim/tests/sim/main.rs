//! Integration tests of the simulator: seeds, pinned digests, saved schedules and planted bugs.

#[cfg(feature = "mutants")]
mod mutants;
mod schedules;
// The build without planted bugs already runs these.
#[cfg(not(feature = "mutants"))]
mod seeds;
