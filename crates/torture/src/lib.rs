//! Fault injection against a real three-node cluster: named scenarios, run under one workload and validated by the checker.
//!
//! The simulator runs the broker's code on simulated disks and clocks; this crate runs the real binary. Processes are killed and
//! paused, disks lose power, fail and fill up, networks drop packets, data is corrupted and clocks jump. The tests are black-box:
//! they use only what clients and operators see: the wire protocol, the HTTP API, AMQP, the log and the data directory.
//!
//! Start in [`scenarios`], e.g. `scenarios/kill.rs`: faults and assertions, written with the operations in `run`. `conclude` has
//! the checks common to all runs, `copies` those of child topics, and `load` the workload. Faults act on `cluster`
//! (nodes, disks) and `network`; [`sandbox`] keeps them from outliving the program.
//!
//! `scenario` and `ground` define a scenario and its environment, `runner` runs it, and `table`
//! prints the results. `measure` has the failover, slow-follower and scaling measurements; `failure`, `tools` and `wait` are helpers.

mod cluster;
mod conclude;
mod copies;
mod failure;
mod ground;
mod load;
mod network;
mod run;
mod runner;
mod scenario;
mod tools;
mod wait;

pub mod measure;
pub mod sandbox;
pub mod scenarios;
pub mod table;

pub use failure::Failure;
pub use ground::{Disks, Ground, Links, Protocol, Settings};
pub use mortarmq_testbed::workload::Counts;
pub use run::{Cast, Ending, Run};
pub use runner::{Options, run};
pub use scenario::{Class, Scenario};
pub use wait::listen_for_stop;
