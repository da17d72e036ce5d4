//! Real nodes for `demo`, `soak`, `bench`, the command-line tests and torture. This crate is internal.
//!
//! [`cluster`] runs nodes as child processes, and [`workload`] produces, consumes and verifies messages.

pub mod cluster;
pub mod workload;
