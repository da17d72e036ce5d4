//! Tests of individual commands: output, errors and exit codes.

mod addresses;
mod banner;
mod changes;
mod check;
mod contexts;
mod dead_letters;
mod doctor;
mod files;
mod groups;
mod history;
mod links;
mod publish;
mod refusals;
mod schemas;
mod serve;
mod shows;
mod sim;
mod soak;
mod subscribe;
mod terminal;
mod topology;
mod users;
mod verify;
mod warnings;
mod with_broker;
mod without_broker;
