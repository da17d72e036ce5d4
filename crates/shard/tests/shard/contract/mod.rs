//! Model-based tests of the state machine. [`model`] implements the contract with maps and lists, [`compare`] checks the shard
//! against it after every batch, and [`op`] defines the operations. [`histories`] runs random histories; [`small_scope`] runs
//! every history of a small configuration. [`eviction`] has its own model and histories.
//! [`families`] moves the topics of a history between two shards.

mod compare;
mod eviction;
mod families;
mod histories;
mod model;
mod op;
mod small_scope;
