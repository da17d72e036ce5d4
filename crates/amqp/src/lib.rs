//! AMQP 0-9-1, the protocol of RabbitMQ, as a translation onto the queue service.

pub mod channel;
mod error;
pub mod frame;
pub mod message;
mod names;
pub mod topology;

pub use error::Exception;
pub use names::Vhost;
