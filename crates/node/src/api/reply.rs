//! A node's responses: one [`Reply`] per request, in request order, and one [`QueryReply`] per query.

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::failure;
pub use mortarmq_calls::{CreditGranted, QueryReply, Reply, Response};
use mortarmq_shard::{Outcome, State};

/// The result of an applied command, as far as all protocols agree on it.
pub(crate) fn common_response(outcome: Outcome, state: &State) -> Result<Response, Failure> {
    match outcome {
        Outcome::Published(published) => Ok(Response::Published(published)),
        Outcome::PublishedBatch(published) => Ok(Response::PublishedBatch(published)),
        Outcome::Routed(routed) => Ok(Response::Routed(routed)),
        Outcome::Committed(results) => Ok(Response::Committed(results)),
        Outcome::TopicDeclared { topic, partitions, existed } => {
            // The name is empty if the same batch also deleted the topic.
            let name = state.topics.get(&topic).map_or_else(String::new, |topic| topic.name.clone());
            Ok(Response::Declared { topic, name, partitions, existed })
        }
        Outcome::TopicDeleted { topic } => Ok(Response::Deleted { existed: topic.is_some() }),
        Outcome::Settled(codes) => Ok(Response::Settled(codes)),
        Outcome::Refused(refusal) => Err(failure(&refusal)),
        // Apart from the commands above, a connection only waits for the end of its own member or of a revocation.
        Outcome::Done
        | Outcome::GroupDeclared { .. }
        | Outcome::Exchange { .. }
        | Outcome::RecurringSet { .. }
        | Outcome::Joined { .. }
        | Outcome::Delivered { .. }
        | Outcome::Fed { .. }
        | Outcome::Repositioned { .. }
        | Outcome::Letters(_)
        | Outcome::Job { .. }
        | Outcome::MoveBegun(_)
        | Outcome::Changed => Ok(Response::Heartbeat),
    }
}
