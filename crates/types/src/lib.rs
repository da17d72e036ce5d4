//! Newtypes for MortarMQ's positions, identifiers and quantities, and their text forms.
//!
//! This is the lowest crate: it depends on no other. A plain `u64` could be a sequence, a delivery id or a
//! time; these types let the compiler catch a mix-up. Read [`position`] first (ordering), then [`identity`] (ids), [`time`] and
//! [`cause`] (why a message is delivered). `mutants` lists the bugs for mutation testing.
//!
//! This crate is internal, and may change in any release. Programs use `mortarmq-client`, which re-exports what they need.

#![warn(missing_docs)]

mod numbers;

pub mod cause;
pub mod identity;
pub mod mutants;
pub mod position;
pub mod priority;
pub mod time;

pub use cause::Cause;
pub use identity::{
    ConnectionId, GroupId, KeyHash, MemberId, MoveId, NodeId, Partition, ProducerId, ShardId, TopicIncarnation,
};
pub use mutants::Mutant;
pub use position::{Attempt, CommitIndex, DeliveryId, Epoch, Position, ProducerSeq, Seq};
pub use time::{ClusterTime, LeaseTime, MonotonicTime, TopicTime, WallTime};
