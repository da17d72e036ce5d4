//! `GET /v1/topics/{topic}/trace?partition=&sequence=`: the history of one message (P7).

use mortarmq_admin_api::{Committed, JobState, TraceView};
use mortarmq_calls::queries;
use mortarmq_types::{Partition, Seq};

use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::response::{RouteResult, ask, committed};

/// Show a message's history
#[utoipa::path(get, path = "/v1/topics/{topic}/trace", operation_id = "trace", tag = "messages",
    params(
        ("partition" = u16, Query),
        ("sequence" = u64, Query),
    ),
    responses((status = 200, description = "Every delivery with its cause.", body = Committed<TraceView>)),
)]
pub(crate) async fn answer(node: Context, Segments(topic): Segments<String>, parameters: Parameters) -> RouteResult {
    let partition = parameters.required("partition", 0..=u64::from(u16::MAX))?;
    let sequence = parameters.required("sequence", 1..=u64::MAX)?;
    let question = queries::Trace {
        topic,
        partition: Partition::new(u16::try_from(partition).expect("the range fits in 16 bits")),
        seq: Seq::new(sequence),
    };
    let (mark, mut view) = ask(&node, question).await?;
    mark_canceled(&mut view);
    mark.json(&committed(mark.position, view))
}

/// The leader reports a canceled job as dropped. The cause of its last event tells the two apart.
fn mark_canceled(view: &mut TraceView) {
    for row in view.standing.iter_mut().filter(|row| row.standing == JobState::Dropped) {
        let end = view.events.iter().rfind(|event| event.path == row.path && event.stage == "dropped");
        if end.and_then(|end| end.cause.as_deref()) == Some("canceled") {
            row.standing = JobState::Canceled;
        }
    }
}
