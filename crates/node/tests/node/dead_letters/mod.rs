//! Tests of dead letters and redrives.

mod copies;
mod forwarding;
mod redrive;
mod redrive_runs;
