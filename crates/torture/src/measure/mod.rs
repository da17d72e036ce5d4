//! What is measured of a cluster while something of it fails. Each is a command of the program: `failover` how long nobody is answered
//! when the leader dies, `slow_follower` what a slow disk costs that nobody has to wait for.

mod bench;
mod failover;
mod pairs;
mod slow_follower;
mod witness;

pub use failover::{Failovers, failovers};
pub use slow_follower::{Extent, SlowFollower, slow_follower};
