//! Links to the other nodes, and certificates.

pub(crate) mod certificates;
pub(crate) mod peers;
