//! Dead letters: building and reading their records, and redrives.

mod capacity;
pub(crate) mod moves;
pub(crate) mod redrives;
mod run;
