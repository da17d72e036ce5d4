//! Integration tests of the simulator: seeds, pinned digests and saved schedules.

mod schedules;
// The planted bug is chosen for the whole process, so no other test may run beside `schedules` in such a build.
#[cfg(not(feature = "mutants"))]
mod seeds;
