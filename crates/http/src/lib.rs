//! The HTTP API: the work queue and the admin routes (docs/reference/http-api.md).
//!
//! This crate only translates between HTTP and the queue service, which authorizes and routes every request. The `mortarmq` CLI
//! has no private routes, so curl can make the same requests. The driver supplies an [`Api`] and serves what [`router`] returns.
//!
//! Start with [`router`] (the route table, from which `openapi` builds its document) and `intake` (the checks before every route),
//! then `routes/` (one file per route). `refusal` maps errors to statuses, and `payload` writes stored bytes as JSON. `shortcut` takes
//! the busiest routes past the router.

mod api;
mod body;
mod coding;
mod cross_site;
mod duration;
mod intake;
mod openapi;
mod page;
mod parameters;
mod payload;
mod peer;
mod refusal;
mod response;
mod router;
mod routes;
mod shortcut;
mod unknown_input;
mod wait;

pub use api::{Api, Listener, Options, Process, Readiness};
pub use body::{drain_body, finish_response, read_body};
pub use cross_site::{CrossSiteGuard, is_from_page, is_prefetch};
pub use intake::login;
pub use peer::Peer;
pub use refusal::{error_json, refused, status};
pub use router::router;
pub use routes::queue::worker::identify_worker;
pub use shortcut::{ShortRoute, Shortcut};
