//! Producers and consumers that put a broker under load and report what they observe.
//!
//! A [`Workload`] has one producer loop and one consumer loop. The caller supplies the messages, a handler for deliveries and
//! an [`Observer`], and runs the loops as [`Clients`]. Afterward, a [`Tally`] or a [`History`] shows whether the guarantees held.
//!
//! [`mix`] supplies random messages and misbehaving consumers, and [`http`] and [`amqp`] have the clients of those protocols.

mod clients;
mod consume;
mod error;
mod history;
mod message;
mod produce;
mod shared;
mod tally;

pub mod amqp;
pub mod http;
pub mod mix;

pub use clients::{Clients, Tasks};
pub use consume::{Received, Subscription, is_settled, pull_all};
pub use error::{Error, Result};
pub use history::{History, counters};
pub use message::{Draft, hash_of, id_of, value_of};
pub use produce::{Pace, Traffic};
pub use shared::{Observer, Phase, Workload};
pub use tally::{Counts, Tally};
