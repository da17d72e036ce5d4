//! Measurements of a cluster under faults, each with its own command. `failover` measures how long publishes go unanswered after
//! the leader dies; `slow_follower` measures the cost of a slow disk on a follower that the quorum does not need to wait for.
//! `scale` measures what a second shard on three more nodes adds.

mod bench;
mod failover;
mod pairs;
mod scale;
mod slow_follower;
mod witness;

pub use failover::{Failovers, failovers};
pub use scale::{Scale, scale};
pub use slow_follower::{Extent, SlowFollower, slow_follower};
