//! Text at the edge of the program: files and values as people write them, and text that is safe to print.
//!
//! Every file that a user supplies goes through [`file`](mod@file), and every duration, size, address and path through [`units`],
//! [`address`] and [`path`], so that each is accepted in the same forms everywhere. [`one_line`] escapes untrusted text.

pub mod address;
mod escape;
pub mod file;
pub mod path;
pub mod units;

pub use escape::{is_unprintable, one_line};
