//! Integration tests of the Raft driver with one voter and with several.

mod cluster;
mod follower;
mod membership;
mod one_voter;
mod stale_rejection;
mod three_voters;
