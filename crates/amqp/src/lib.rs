//! AMQP 0-9-1, the protocol of RabbitMQ, as a translation onto the queue service.

mod error;
pub mod frame;
pub mod message;

pub use error::Exception;
