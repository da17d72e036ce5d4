//! Goal: a cluster keeps every guarantee in situations that seeds rarely reach, and recovers from them in time. Method: scripts
//! set each one up, while all checks of the simulator run.

mod apply_version;
mod calls;
mod catch_up;
mod changes;
mod copies;
mod failover;
mod leases;
mod links;
mod moves;
mod moving_workloads;
mod placement;
mod quorum;
mod random;
mod readmit;
mod rebuild;
mod repair;
mod routes;
mod shards;
mod tasks;
mod transfer;
