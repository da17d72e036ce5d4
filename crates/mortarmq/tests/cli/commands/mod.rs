//! Tests of individual commands: output, errors and exit codes.

mod changes;
mod check;
mod contexts;
mod dead_letters;
mod doctor;
mod history;
mod refusals;
mod shows;
mod sim;
mod soak;
mod verify;
mod with_broker;
mod without_broker;
