//! Queries and operations of the admin API.

pub(crate) mod ages;
pub(crate) mod changes;
pub(crate) mod operations;
pub(crate) mod queries;
pub(crate) mod traces;
