//! Lint rules for the workspace's own sources, enforced by tests.
//!
//! This crate only reads files and knows nothing of the broker. Each rule is a module whose check functions take the
//! [`Workspace`] and return [`Finding`]s. The tests in `tests/workspace/` run each rule on this repository, where it must find
//! nothing, and on bad samples, where it must find a violation.
//!
//! - [`apply_versions`]: code names a rule instead of comparing the apply version with a number.
//! - [`boundaries`]: a crate depends only on crates below it, and the core on no library for I/O, time or randomness.
//! - [`layers`]: a module of `node` imports only the modules below it.
//! - [`limits`]: files stay within the length limit; `lib.rs` holds no logic.
//! - [`skipped_tests`]: no manifest turns off a test that its crate has.
//! - [`deployment`]: deployment files use existing settings and the current ports and versions.
//! - [`docs`]: links resolve, and no file mentions a path specific to the author's machine.
//!
//! A rule that must parse Rust belongs in a `clippy.toml`.

mod finding;
mod workspace;

pub mod apply_versions;
pub mod boundaries;
pub mod deployment;
pub mod docs;
pub mod layers;
pub mod limits;
pub mod skipped_tests;

pub use finding::{Finding, report};
pub use workspace::Workspace;
