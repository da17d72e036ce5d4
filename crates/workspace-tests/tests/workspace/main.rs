//! Runs each source rule on this workspace, and on samples that must fail it.

mod apply_versions;
mod boundaries;
mod deployment;
mod docs;
mod layers;
mod limits;
mod skipped_tests;
