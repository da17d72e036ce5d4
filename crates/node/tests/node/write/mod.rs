//! Tests of the write path.

mod idempotency;
mod linger;
mod overlap;
mod routes;
