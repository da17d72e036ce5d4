//! The web console (docs/operating/console.md).
//!
//! The console is the static files in `web/`: ES modules that the browser loads as they are written, and that call only the public
//! HTTP API. Start with `web/main.js`. This crate embeds them (`files`) and the runbooks (`runbooks`), and serves both (`router`).

mod files;
mod router;
mod runbooks;

pub use router::router;
