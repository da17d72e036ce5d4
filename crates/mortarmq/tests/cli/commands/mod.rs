//! Tests of individual commands: output, errors and exit codes.

mod banner;
mod changes;
mod check;
mod contexts;
mod dead_letters;
mod doctor;
mod history;
mod links;
mod refusals;
mod schemas;
mod shows;
mod sim;
mod soak;
mod users;
mod verify;
mod with_broker;
mod without_broker;
