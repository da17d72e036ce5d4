//! Integration tests of the FUSE file system, through a real mount.

mod faults;
mod operations;
mod power_loss;
mod support;
