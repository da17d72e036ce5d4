//! The listeners that speak HTTP (admin, HTTP API and SQS), and the health that they report.

pub(crate) mod handle;
pub(crate) mod health;
pub(crate) mod hosts;
pub(crate) mod listener;
mod read_limit;
pub(crate) mod serve;
pub(crate) mod sqs;
