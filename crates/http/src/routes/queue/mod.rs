//! The routes of the work queue: produce, route, consume, ack, work, start, transaction and writes.

pub(super) mod accepted;
pub(crate) mod ack;
mod ack_body;
pub(super) mod batch;
pub(crate) mod consume;
mod handle;
mod leased;
pub(super) mod options;
pub(crate) mod produce;
pub(crate) mod produce_batch;
pub(crate) mod route;
mod save_body;
pub(crate) mod start;
pub(crate) mod transaction;
pub(crate) mod work;
pub(crate) mod worker;
pub(crate) mod writes;

use axum::http::HeaderName;
use axum::response::Response;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::settings::{LEASE_MAX_MS, SettingError};
use mortarmq_types::{Partition, Position};

use crate::parameters::Parameters;
use crate::refusal::Refusal;

/// The `group` parameter.
fn group_of(parameters: &Parameters) -> Result<String, Refusal> {
    Ok(group_or_default(parameters.text("group")?.as_deref()).to_owned())
}

/// Without a group, a request uses the topic's queue.
fn group_or_default(group: Option<&str>) -> &str {
    group.filter(|group| !group.is_empty()).unwrap_or(QUEUE_GROUP)
}

/// The `partition` parameter. The node checks it against the topic.
fn partition_of(parameters: &Parameters) -> Result<Option<Partition>, Refusal> {
    let number = parameters.number_unless_empty("partition", 0..=u64::from(Partition::ANY.get() - 1))?;
    Ok(number.map(|number| Partition::new(u16::try_from(number).expect("the range fits in 16 bits"))))
}

/// The `lease_ms` parameter, under either of its names.
fn lease_of(parameters: &Parameters) -> Result<Option<u32>, Refusal> {
    let read = |name| parameters.number_unless_empty(name, 0..=LEASE_MAX_MS);
    let lease_ms = read("lease_ms")?;
    let alias = read("delivery_lease_ms")?;
    if lease_ms.or(alias) != alias.or(lease_ms) {
        return Err(Refusal::parameter(SettingError::Twice { key: "lease_ms" }.to_string()));
    }

    Ok(lease_ms.or(alias).map(|lease_ms| u32::try_from(lease_ms).expect("the range fits in 32 bits")))
}

/// Adds the log position that a response confirms.
pub(super) fn with_position(mut response: Response, position: Position) -> Response {
    response
        .headers_mut()
        .insert(const { HeaderName::from_static("mortar-commit-index") }, position.commit_index.get().into());
    response.headers_mut().insert(const { HeaderName::from_static("mortar-epoch") }, position.epoch.get().into());
    response
}
