//! Integration tests of the server over loopback sockets.

mod dead_letters;
mod limits;
mod loopback;
mod misbehaving;
mod pulls;
mod refusals;
mod resume;
mod rules;
mod support;
mod timeouts;
mod tls;
mod web_socket;
