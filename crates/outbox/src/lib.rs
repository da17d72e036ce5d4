//! Publishes the rows that applications insert into a PostgreSQL table, so that a message commits with its transaction.
//!
//! A [`Table`] names the table and gives its definition. A [`Database`] is parsed from a URL, and its module connects to it.
//! The [`Relay`] gives each topic in turn a `round`, which is one transaction, and `topic` keeps what the rounds have learned.
//! `statements` has their SQL, `row` and `body` encode the messages for a [`Broker`], and `backoff` spaces the retries.
//! [`status()`] summarizes the rows that wait.
//!
//! Start with `relay.rs`. All functions block.

mod backoff;
mod body;
mod broker;
mod database;
mod relay;
mod round;
mod row;
mod statements;
mod status;
mod table;
mod topic;

pub use body::Body;
pub use broker::{Broker, BrokerError};
pub use database::{Database, DatabaseError, Refusal, SetupError, UrlError};
pub use relay::{Relay, StartError};
pub use status::{Status, TopicStatus, status};
pub use table::{Table, TableError};
