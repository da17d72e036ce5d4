//! The admin listener and the health that it reports.

pub(crate) mod handle;
pub(crate) mod health;
pub(crate) mod listener;
pub(crate) mod serve;
