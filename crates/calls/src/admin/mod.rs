//! The [`queries`] and [`operations`] of administrators. Each is one row of a table, and the other modules hold their arguments.

pub(crate) mod backups;
pub(crate) mod catalog;
pub(crate) mod declarations;
pub(crate) mod events;
pub(crate) mod jobs;
pub(crate) mod moves;
pub(crate) mod nodes;
pub mod operations;
pub(crate) mod plans;
pub mod queries;
pub(crate) mod schedules;
pub(crate) mod search;
pub(crate) mod table;
pub(crate) mod tasks;
pub(crate) mod views;
