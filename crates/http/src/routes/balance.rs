//! `GET /v1/balance[?topic=]`: the balance counters of every consumer group. They add up in every response (P9).

use axum::Extension;
use axum::extract::State;
use mortarmq_node::{Query, QueryResponse};

use crate::access::Rights;
use crate::handle::NodeHandle;
use crate::parameters::Parameters;
use crate::refusal::Refusal;
use crate::response::{RouteResult, ask};

pub(crate) async fn answer<H: NodeHandle>(
    State(node): State<H>,
    Extension(rights): Extension<Rights>,
    parameters: Parameters,
) -> RouteResult {
    let topic = parameters.text("topic")?;
    let (mark, QueryResponse::Balance(mut view)) = ask(&node, Query::Balance { topic }).await? else {
        return Err(Refusal::other_answer());
    };
    view.paths.retain(|path| rights.may_see(&path.topic));
    view.without_group.retain(|topic| rights.may_see(&topic.topic));
    mark.json(&view)
}
