//! AMQP 0-9-1, the protocol of RabbitMQ, as a translation onto the queue service (docs/internals/amqp.md).
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`frame`] | reads and writes frames |
//! | [`connection`] | the handshake, heartbeats, and the assembly of messages |
//! | [`channel`] | publishes, consumers and transactions, on one pipeline |
//! | [`message`] | converts between messages and records |
//! | [`topology`] | declares, binds, purges and deletes, as calls to the service |
//! | `driver` | the task that joins a connection to its socket and the service |
//!
//! The first four perform no I/O, so the simulator runs them too.

pub mod channel;
pub mod connection;
mod driver;
mod error;
pub mod frame;
pub mod message;
mod names;
pub mod topology;

pub use driver::{Api, Options};
pub use error::Exception;
pub use names::{DELAY_HEADER, Vhost, as_written};
