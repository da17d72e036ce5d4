//! Small helpers that several crates share: the seeded generator [`Rng`] and the error printer [`error_chain`].
//!
//! This crate is internal and has no dependencies.

mod error;
mod rng;

pub use error::error_chain;
pub use rng::Rng;
