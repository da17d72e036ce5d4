//! End-to-end tests of the `mortarmq` binary.

mod alerts;
mod client_examples;
mod cluster;
mod commands;
mod exchanges;
mod full_disk;
mod http;
mod identifiers;
mod kill_rounds;
mod mistakes;
mod pages;
mod poison;
mod recorded;
mod released;
mod resume;
mod retention;
mod schedules;
mod security;
mod sqs;
mod stop;
mod support;
mod waiting;
mod workers;
