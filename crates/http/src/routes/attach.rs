//! `POST /v1/topics/{topic}/children`: links a child to the topic.

use mortarmq_admin_api::{AttachRequest, Committed, TopicView};
use mortarmq_calls::ErrorCode;
use mortarmq_service::Parent;

use super::topic_fields::TopicFields;
use crate::body::RawBody;
use crate::intake::Context;
use crate::parameters::Segments;
use crate::refusal::Refusal;
use crate::response::{RouteResult, committed, json};

/// Attach a child
///
/// The child receives a copy of every message that the topic stores from now on.
#[utoipa::path(post, path = "/v1/topics/{topic}/children", operation_id = "attach_child", tag = "links",
    request_body = AttachRequest,
    responses((status = 200, description = "The parent, with the new child last.", body = Committed<TopicView>)),
)]
pub(crate) async fn answer(node: Context, Segments(name): Segments<String>, body: RawBody) -> RouteResult {
    let mut fields = TopicFields::of(&body)?;
    if fields.string("remote")?.is_some() {
        return Err(Refusal::new(ErrorCode::UnknownOp, "remotes are not available on this node"));
    }

    let child = fields.string("child")?.unwrap_or_default();
    let delay_ms = fields.number("delay_ms")?;
    if let Some(unknown) = fields.into_settings()?.keys().next() {
        return Err(Refusal::parameter(format!("unknown field `{unknown}`, expected `child` or `delay_ms`")));
    }
    if child.is_empty() {
        return Err(Refusal::parameter("child required"));
    }

    let parent = Parent { name, delay_ms: delay_ms.unwrap_or(0) };
    let (position, view) = node.queue().attach(&node.caller, &parent, &child).await?;
    json(&committed(position, view))
}
