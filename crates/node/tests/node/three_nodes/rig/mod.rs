//! The simulated cluster that these tests run on: machines, network, clients, and a record of what the clients saw.

pub(crate) mod clients;
pub(crate) mod consumer;
pub(crate) mod machine;
pub(crate) mod net;
pub(crate) mod producer;
pub(crate) mod record;
pub(crate) mod setup;
pub(crate) mod world;
