//! `POST /v1/topics/{topic}/groups/{group}/seek`: moves a consumer group to another position.

use mortarmq_admin_api::{Committed, Repositioned, SeekRequest};
use mortarmq_calls::operations;
use mortarmq_shard::SeekTarget;
use mortarmq_types::{Partition, Position, Seq, WallTime};

use crate::body::JsonBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, committed, json};

/// Move a group
#[utoipa::path(post, path = "/v1/topics/{topic}/groups/{group}/seek", operation_id = "seek", tag = "groups",
    request_body = SeekRequest,
    responses((status = 200, description = "The numbers of messages replayed and dropped.", body = Committed<Repositioned>)),
)]
pub(crate) async fn answer(
    node: Context,
    Segments((topic, group)): Segments<(String, String)>,
    JsonBody(request): JsonBody<SeekRequest>,
) -> RouteResult {
    let (position, view) = seek(&node, &request, topic, group).await?;
    json(&committed(position, view))
}

async fn seek(
    node: &Context,
    request: &SeekRequest,
    topic: String,
    group: String,
) -> Result<(Position, Repositioned), Refusal> {
    let to = match (request.to.as_deref(), request.partition, request.sequence, request.time_ms) {
        (Some("earliest"), None, None, None) => SeekTarget::Earliest,
        (Some("latest"), None, None, None) => SeekTarget::Latest,
        (Some(word), None, None, None) => {
            return Err(Refusal::parameter(format!("to={word:?} is invalid: expected earliest or latest")));
        }
        (None, Some(_), Some(0), None) => {
            return Err(Refusal::parameter("sequence=0 is out of range: sequence numbers start at 1"));
        }
        (None, Some(partition), Some(sequence), None) => {
            SeekTarget::At(vec![(Partition::new(partition), Seq::new(sequence))])
        }
        (None, None, None, Some(time_ms)) => {
            return change(node, operations::SeekTime { topic, group, time: WallTime::new(time_ms) }).await;
        }
        _ => return Err(Refusal::parameter(ONE_PLACE)),
    };
    change(node, operations::Seek { topic, group, to }).await
}

const ONE_PLACE: &str =
    r#"expected one of {"to":"earliest"}, {"to":"latest"}, {"partition":0,"sequence":41} or {"time_ms":1700000000000}"#;
