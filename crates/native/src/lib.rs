//! The broker's side of the wire protocol, over TCP and WebSocket. It only translates between frames and a
//! [`mortarmq_service::Pipeline`], which checks every request and follows the leader.
//!
//! Reading order: `connection/mod.rs` (one task per connection), `intake.rs` and `requests/` (frames to requests), then
//! `connection/deliveries.rs` and `responses.rs` (events to frames).

mod ack_latency;
mod api;
mod connection;
mod frame_stream;
mod handles;
mod intake;
mod outstanding;
mod requests;
mod responses;
mod session;
#[cfg(test)]
mod testing;
mod web_socket;

pub use api::{Api, Config, Process};
pub use connection::deadlines::Timeouts;
pub use connection::serve;
pub use frame_stream::FrameStream;
pub use responses::refusal_frame;
pub use web_socket::Origins;
