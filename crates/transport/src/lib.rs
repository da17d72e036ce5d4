//! A TCP stream that is plain, TLS or MAC-protected, and the certificates and keys that TLS needs.
//!
//! This crate knows tokio sockets and nothing of the wire protocol, HTTP, brokers or clients. A [`Stream`] is driven like a
//! `tokio::net::TcpStream`: wait for readiness, then try. A plain stream passes each call straight to the socket. With TLS,
//! `session.rs` moves bytes between the socket and a `rustls::Connection`, with no task or lock of its own; `mac_stream.rs` does
//! the same for MAC-protected frames between nodes (`mac.rs`). An [`Acceptor`] creates server streams from a certificate and key,
//! a [`Connector`] client streams from trusted CAs ([`Roots`]), and [`Mutual`] mutual TLS streams between nodes.
//!
//! Start with `stream.rs`, then `session.rs`, which handles back-pressure and connection shutdown.

mod acceptor;
mod connector;
mod fault;
mod layer;
mod linger;
mod mac_stream;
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
pub use stream::Stream;
pub use validity::Validity;
