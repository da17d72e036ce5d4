//! One client's requests and subscriptions, which outlive the streams that carry them (docs/internals/pipelines.md).
//!
//! A `lane` follows the leader of one shard. In a cluster with several shards, `routing` finds the lane of each request with the help
//! of a `shard_cache`, and `reorder` puts the replies back in request order.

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
