//! A node's responses: one [`Reply`] per request, in request order, and one [`QueryReply`] per query.

pub use mortarmq_calls::{CreditGranted, Reply, Response};
use mortarmq_calls::{Failure, QueryResponse};
use mortarmq_types::Position;

/// The reply to one query.
#[derive(Clone, Debug)]
pub struct QueryReply {
    /// The log position that the reply reflects.
    pub position: Position,
    /// Whether the reply may be stale because no quorum was reachable. A stale reply has no ordering guarantee.
    pub is_stale: bool,
    /// The result of the query.
    pub result: Result<QueryResponse, Failure>,
}
