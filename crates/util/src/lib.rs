//! Small helpers that several crates share: the seeded generator [`Rng`], the error printer [`error_chain`],
//! [`grouped`] and [`median`] for reports, and [`testing`].
//!
//! This crate is internal and has no dependencies.

mod error;
mod numbers;
mod rng;
pub mod testing;

pub use error::error_chain;
pub use numbers::{grouped, median};
pub use rng::Rng;
