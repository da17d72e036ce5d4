//! Integration tests of the simulator: seeds, pinned digests, saved schedules, scripts and planted bugs.

mod amqp;
mod cluster;
mod locks;
#[cfg(feature = "mutants")]
mod mutants;
mod pipelines;
mod planted;
mod regressions;
mod schedules;
mod seeds;
mod streams;
mod support;
