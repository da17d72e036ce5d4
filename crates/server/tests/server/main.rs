//! Integration tests of the server over loopback sockets.

mod dead_letters;
mod limits;
mod loopback;
mod pulls;
mod refusals;
mod resume;
mod rules;
mod strangers;
mod support;
mod time_outs;
mod tls;
mod web_socket;
