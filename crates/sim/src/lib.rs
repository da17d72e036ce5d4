//! Deterministic simulation testing: the real node code runs on simulated disks, clocks and connections, with misbehaving clients
//! and injected faults. One seed determines the whole run, so every failure is reproducible.
//!
//! Like the server, this is a driver of `mortarmq-node` and implements no rule of the contract. `mortarmq-check` checks the
//! history of client operations; the node's own invariants check its state.
//!
//! - [`plan`]: the input of a run; [`draw`] generates one from a seed, `schedule.rs` is its text form, `shrink.rs` minimises it;
//! - `world/`: the machines and the event loop; `run.rs` is the run's lifecycle, `turn.rs` the shard loop, `disk_work.rs` the I/O
//!   threads, `link.rs` the client connections, `calls/` the calls, `net.rs` the peer links, `faults.rs` and `faults/` the fault
//!   injection;
//! - `clients/`: producers, consumers, an operator and a client of move tasks;
//! - [`play`]: runs a plan and returns its verdict; [`Tally`]: coverage counters;
//! - [`script`]: lets a test drive the same world step by step; [`fleet`]: joins the scripts of several shards.
//!
//! Reading order: `plan.rs`, `world/mod.rs`, `world/run.rs`, `world/turn.rs`, `clients/producer.rs`.

mod clients;
mod history;
pub mod plan;
pub mod schedule;
mod shrink;
mod swarm;
mod tally;
mod topics;
mod trace;
mod verdict;
mod world;

pub use plan::Plan;
pub use shrink::{Shrunk, shrink};
pub use swarm::draw;
pub use tally::{RARE_STATES, RARE_STATES_OF_ONE, RARE_STATES_OF_SEVERAL, Tally};
pub use verdict::{Keep, Outcome, play};
pub use world::{fleet, script};
