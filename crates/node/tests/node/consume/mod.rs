//! Tests of consumers and delivery.

mod choice;
mod cost;
mod delay;
mod eviction;
mod hot_keys;
mod isolation;
mod reasons;
mod resume;
mod roles;
mod sessions;
mod waiting;
