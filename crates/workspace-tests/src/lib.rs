//! Lint rules for the workspace's own sources, enforced by tests.
//!
//! This crate only reads files and knows nothing of the broker. Each rule is a module whose check functions take the
//! [`Workspace`] and return [`Finding`]s. The tests in `tests/workspace/` run each rule on this repository, where it must find
//! nothing, and on bad samples, where it must find a violation.
//!
//! - [`boundaries`]: a crate depends only on crates below it.
//! - [`purity`]: the core uses no clock, randomness, thread, socket, file or unordered map.
//! - [`limits`]: files and functions stay within length limits; `lib.rs` holds no logic.
//! - [`deployment`]: deployment files use existing settings and the current ports and versions.
//! - [`docs`]: links resolve, and no file mentions a path specific to the author's machine.
//!
//! Start with [`source`]: it blanks comments, strings and test code, so that the rules see only code.

mod finding;
mod workspace;

pub mod boundaries;
pub mod deployment;
pub mod docs;
pub mod limits;
pub mod purity;
pub mod source;

pub use finding::{Finding, report};
pub use workspace::{RustFile, Workspace};
