//! The read-only part of RabbitMQ's management API, for tools such as KEDA and Flower (docs/reference/amqp.md).
//!
//! It translates the views of the queue service, which filters them by the caller's grants. A field for which the broker has no value
//! is left out. `routes` picks the objects, `queues`, `exchanges` and `nodes` describe them, and `list` sorts, filters and pages them.

mod error;
mod exchanges;
mod filter;
mod list;
mod nodes;
mod queues;
mod rates;
mod routes;

pub use nodes::Node;
pub use routes::router;
