//! Consumers: sessions, pulls, scheduling of leases, and sending leased messages.

pub(crate) mod deliveries;
pub(crate) mod pulls;
pub(crate) mod resume;
pub(crate) mod scheduler;
pub(crate) mod sends;
pub(crate) mod sessions;
