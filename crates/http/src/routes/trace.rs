//! `GET /v1/topics/{topic}/trace?partition=&sequence=`: the history of one message (P7).

use mortarmq_admin_api::{Committed, TraceView};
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
    let (mark, view) = ask(&node, question).await?;
    mark.json(&committed(mark.position, view))
}
