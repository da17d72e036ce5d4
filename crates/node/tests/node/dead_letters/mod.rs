//! Tests of dead letters and redrives.

mod copies;
mod redrive;
mod redrive_runs;
