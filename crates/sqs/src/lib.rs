//! The Amazon SQS API, over its JSON and Query protocols.
//!
//! This crate only translates between SQS and the queue service. A queue is the topic of its name together with the consumer
//! group `default`. The driver supplies an [`Api`] and passes each request to [`respond`].
//!
//! Start with `intake` (the steps of every request), then `actions/` (one file per action or family). `input` and `output` hide
//! the difference between the two protocols, `signature` verifies SigV4, `message/` maps messages to records, and `queue/` maps
//! queue attributes to settings.

mod actions;
mod api;
pub mod config;
mod error;
mod input;
mod intake;
mod key;
mod message;
mod names;
mod output;
mod queue;
mod request;
mod signature;
mod text;

pub use api::{Api, Options, Process};
pub use intake::{respond, unavailable};
pub use key::{KeySecret, is_key_id};
