//! Dead letters: redrives, purges, move tasks and the forwarder.

mod capacity;
mod downstream;
pub(crate) mod forwarder;
mod hop;
mod missing;
pub(crate) mod move_tasks;
mod page;
pub(crate) mod redrives;
mod run;
pub(crate) mod staying;
