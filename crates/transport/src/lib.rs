//! A TCP stream with or without TLS, the certificates and keys that TLS needs, and MAC-protected frames.
//!
//! This crate knows tokio sockets and nothing of the wire protocol, HTTP, brokers or clients. A [`Stream`] is driven like a
//! `tokio::net::TcpStream`: wait for readiness, then try. A plain stream passes each call straight to the socket. With TLS,
//! `session.rs` moves bytes between the socket and a `rustls::Connection`, with no task or lock of its own. [`mac`]
//! protects the frames between nodes. An [`Acceptor`] creates server streams from a certificate and key,
//! a [`Connector`] client streams from trusted CAs ([`Roots`]), and [`Mutual`] mutual TLS streams between nodes.
//!
//! Start with `stream.rs`, then `session.rs`, which handles back-pressure and connection shutdown.

mod acceptor;
mod connector;
mod fault;
mod linger;
mod mutual;
mod pem;
mod session;
mod stream;
mod validity;

pub mod mac;

pub use acceptor::Acceptor;
pub use connector::{Connector, Roots, is_host, provider};
pub use fault::{FileFault, TlsFault};
pub use linger::{linger, linger_for};
pub use mutual::{Mutual, MutualFiles};
pub use pem::read_private_key;
pub use stream::Stream;
pub use validity::Validity;
