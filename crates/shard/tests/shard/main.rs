//! Integration tests of the state machine: the contract model, arbitrary commands, snapshots and memory.

mod any_command;
mod contract;
mod jobs;
mod memory;
mod passing;
mod placement;
mod random;
mod restore;
mod snapshot;
