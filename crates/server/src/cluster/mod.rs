//! Links to the other nodes, proxying to the leader, and certificates.

pub(crate) mod certificates;
pub(crate) mod peers;
pub(crate) mod relay;
