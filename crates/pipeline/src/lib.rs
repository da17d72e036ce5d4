//! One client's requests and subscriptions, which outlive the streams that carry them (docs/internals/pipelines.md).
//!
//! A `lane` follows the leader of one shard. In a cluster with several shards, `routing` sends each request down the right lane,
//! by the `shard_cache` that it has learned, and `reorder` puts their replies back in order.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod budget;
mod lane;
mod pipeline;
mod reorder;
mod routing;
mod shard_cache;

pub use budget::ResendBudget;
pub use lane::PipelineEvent;
pub use pipeline::Pipeline;
