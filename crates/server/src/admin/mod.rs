//! The admin listener and the health that it reports.

pub(crate) mod handle;
pub(crate) mod health;
pub(crate) mod hosts;
pub(crate) mod listener;
mod read_limit;
pub(crate) mod serve;
