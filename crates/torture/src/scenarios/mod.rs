//! All scenarios, with one file per fault class. Adding a scenario changes only that class's file.

mod amqp;
mod clock;
mod corruption;
mod disk;
mod fanout;
mod http;
mod kill;
mod link;
mod network;
mod pause;
mod power;
mod shards;
mod upgrade;

use crate::scenario::Scenario;

/// Every scenario, in the order in which they are run.
#[must_use]
pub fn all() -> Vec<Scenario> {
    [
        kill::ALL,
        pause::ALL,
        power::ALL,
        disk::ALL,
        network::ALL,
        link::ALL,
        corruption::ALL,
        clock::ALL,
        http::ALL,
        amqp::ALL,
        fanout::ALL,
        upgrade::ALL,
        shards::ALL,
    ]
    .concat()
}
