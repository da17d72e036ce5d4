//! `GET /v1/topics/{topic}/groups/{group}/demand` and `/keys`: the load of one consumer group.

use mortarmq_admin_api::{DemandView, KeysView};
use mortarmq_calls::queries;
use mortarmq_types::{Partition, Seq};

use crate::intake::Context;
use crate::parameters::Segments;
use crate::response::{RouteResult, ask};

/// Read a group's demand
///
/// The demand is the number of handlers that could be busy now. Without a leader, the status is 503.
#[utoipa::path(get, path = "/v1/topics/{topic}/groups/{group}/demand", operation_id = "group_demand", tag = "groups",
    responses((status = 200, description = "The demand, also if the group does not exist yet.", body = DemandView)),
)]
pub(crate) async fn demand(node: Context, Segments((topic, group)): Segments<(String, String)>) -> RouteResult {
    let (mark, view) = ask(&node, queries::Demand { topic, group }).await?;
    mark.json(&view)
}

/// List a fair group's deepest keys
///
/// If the group is not fair, the status is 409.
#[utoipa::path(get, path = "/v1/topics/{topic}/groups/{group}/keys", operation_id = "group_keys", tag = "groups",
    responses((status = 200, description = "Up to 20 keys, deepest first.", body = KeysView)),
)]
pub(crate) async fn keys(node: Context, Segments((topic, group)): Segments<(String, String)>) -> RouteResult {
    let (mark, mut view) = ask(&node, queries::Keys { topic: topic.clone(), group }).await?;

    for row in view.keys.iter_mut().filter(|row| row.key.is_none()) {
        let (partition, from) = (Partition::new(row.partition), Seq::new(row.sequence));
        // A record that is trimmed or corrupt leaves its key unknown.
        let Ok((_, peeked)) = ask(&node, queries::Peek { topic: topic.clone(), partition, from, max: 1 }).await else {
            continue;
        };
        let message = peeked.messages.first().filter(|message| message.sequence == row.sequence);
        row.key = message.map(|message| String::from_utf8_lossy(&message.key).into_owned());
    }
    mark.json(&view)
}
