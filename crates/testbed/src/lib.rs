//! Real nodes for `demo`, `soak`, `bench`, the command-line tests and torture. This crate is internal.
//!
//! [`cluster`] runs nodes as child processes.

pub mod cluster;
