//! Dead letters: redrives, purges and move tasks.

mod capacity;
pub(crate) mod moves;
pub(crate) mod redrives;
mod run;
