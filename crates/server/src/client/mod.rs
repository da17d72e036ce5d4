//! The client listener and its connections.

pub(crate) mod connection;
pub(crate) mod listener;
pub(crate) mod sockets;
pub(crate) mod web_socket;
