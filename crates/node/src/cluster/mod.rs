//! Replication: leadership, peers, forwarding, catch-up, repair and readmission.

pub(crate) mod catch_up;
pub(crate) mod forward;
pub(crate) mod leadership;
pub(crate) mod peer_frame;
pub(crate) mod peers;
pub(crate) mod readmission;
pub(crate) mod rejoin;
pub(crate) mod repair;
pub(crate) mod transfer;
