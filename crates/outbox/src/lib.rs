//! Publishes the rows that applications insert into a PostgreSQL table, so that a message commits with its transaction.
//!
//! A [`Table`] names the table and gives its definition. A [`Database`] is parsed from a URL, and `connection` and `tls` connect
//! to it. The [`Relay`] works in rounds of one transaction each: `statements` has their SQL, `row` and `body` encode the messages, and
//! `batch` sends them to a [`Broker`] and finds those that it rejects. `backoff` spaces the retries. [`status()`] summarizes the rows that wait.
//!
//! Start with `relay.rs`. All functions block.

mod backoff;
mod batch;
mod body;
mod connection;
mod database;
mod relay;
mod row;
mod statements;
mod status;
mod table;
mod tls;

pub use batch::{Broker, BrokerError};
pub use body::Body;
pub use connection::{DatabaseError, SetupError};
pub use database::{Database, UrlError};
pub use relay::{Relay, StartError};
pub use status::{TopicStatus, status};
pub use table::{Table, TableError};
