//! `GET /v1/topics/{topic}[?partition=]`: one topic with its settings and partitions.

use mortarmq_admin_api::TopicView;
use mortarmq_calls::{ErrorCode, queries};

use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

/// Describe a topic
#[utoipa::path(get, path = "/v1/topics/{topic}", operation_id = "describe_topic", tag = "topics",
    params(
        ("partition" = Option<u16>, Query, description = "Shows only this partition."),
    ),
    responses((status = 200, description = "The topic with its settings, schema and partitions.", body = TopicView)),
)]
pub(crate) async fn answer(node: Context, Segments(name): Segments<String>, parameters: Parameters) -> RouteResult {
    let partition = parameters.number("partition", 0..=u64::from(u16::MAX))?;
    let (mark, mut view) = ask(&node, queries::Topic { name }).await?;
    if let Some(wanted) = partition {
        view.partition_stats.retain(|found| u64::from(found.index) == wanted);
        if view.partition_stats.is_empty() {
            let last = view.summary.partitions.saturating_sub(1);
            let message = format!("invalid partition {wanted}: {} has partitions 0 to {last}", view.summary.name);
            return Err(mark.refuse(Refusal::new(ErrorCode::UnknownPartition, message)));
        }
    } else if view.summary.shard.is_some() {
        (_, view.family) = ask(&node, queries::Family { topic: view.summary.name.clone() }).await?;
    }
    mark.json(&view)
}
