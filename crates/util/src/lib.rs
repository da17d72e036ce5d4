//! Small helpers that several crates share: the seeded generator [`Rng`], the error printer [`error_chain`], and [`testing`].
//!
//! This crate is internal and has no dependencies.

mod error;
mod rng;
pub mod testing;

pub use error::error_chain;
pub use rng::Rng;
