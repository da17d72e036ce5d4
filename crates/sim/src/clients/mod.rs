//! Simulated clients: producers, consumers and an operator. They learn about the broker only from its responses, and record
//! their operations and observations in the history.

pub(crate) mod amqp;
pub(crate) mod consumer;
pub(crate) mod inspector;
pub(crate) mod jobs;
pub(crate) mod move_tasks;
pub(crate) mod operator;
pub(crate) mod parents;
pub(crate) mod producer;
pub(crate) mod results;
pub(crate) mod router;
pub(crate) mod saves;
pub(crate) mod schedules;
mod stored;
pub(crate) mod tenants;
pub(crate) mod value;

use mortarmq_node::{ErrorCode, Failure, Outcome};

/// Whether a fault or a concurrent delete can make any request fail in this way.
fn is_transient(failure: &Failure) -> bool {
    let codes = [
        ErrorCode::Backpressure,
        ErrorCode::StorageHighWatermark,
        ErrorCode::QuorumLost,
        ErrorCode::ReadOnlyDegraded,
        ErrorCode::InSyncReplicasNotEnough,
        ErrorCode::UpgradeRequired,
        ErrorCode::UnknownTopic,
        ErrorCode::UnknownGroup,
    ];

    // An expired sequence number has an unknown outcome too.
    (failure.outcome == Outcome::Unknown && failure.code != ErrorCode::SeqExpired) || codes.contains(&failure.code)
}
