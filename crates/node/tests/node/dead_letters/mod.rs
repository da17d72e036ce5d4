//! Tests of dead letters and redrives.

pub(crate) mod copies;
mod forwarding;
mod redrive;
mod redrive_runs;
