//! The messages of the forwarding protocol.

use mortarmq_types::Epoch;

use crate::api::reply::Reply;
use crate::api::request::Request;

/// A message about forwarded requests.
#[derive(Clone, Debug)]
pub struct ForwardMessage {
    /// The sender's Raft id, which differs between incarnations of a node's data.
    pub from: u64,
    /// The recipient's Raft id.
    pub to: u64,
    /// The stream that the message belongs to.
    pub stream: StreamId,
    /// The payload.
    pub body: ForwardBody,
}

/// Identifies the requests that one process of a node forwards in one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamId {
    /// The incarnation of the forwarder's process.
    pub incarnation: u64,
    /// The epoch of the stream. Only its leader responds, and the stream ends with it.
    pub epoch: Epoch,
}

/// The payload of a forwarding message.
#[derive(Clone, Debug)]
pub enum ForwardBody {
    /// Requests, numbered from `first`. An empty list asks for the missing responses to be resent.
    Ask {
        /// The number of the first request.
        first: u64,
        /// Cumulative ack: the forwarder has every response up to this number.
        answered: u64,
        /// The requests.
        requests: Vec<Request>,
    },
    /// Responses to some of the requests.
    Answers {
        /// Cumulative ack: the leader has accepted every request up to this number.
        taken: u64,
        /// Request numbers, each with the replies for all of its slots.
        answers: Vec<(u64, Vec<Reply>)>,
    },
}

/// Returns `None` if the request is never forwarded, and otherwise whether it is safe to retry when its outcome is unknown.
pub(crate) fn forwardable(request: &Request) -> Option<bool> {
    match request {
        // This node encoded the commands itself. Any that fail to decode count as not idempotent.
        Request::Publish(run) => Some(run.check().unwrap_or(false)),
        Request::Metadata { .. } => Some(true),
        Request::Declare { .. }
        | Request::Delete { .. }
        | Request::DeclareOwned { .. }
        | Request::DeleteOwned { .. } => Some(false),
        Request::Ping
        | Request::Refused(_)
        | Request::Subscribe(_)
        | Request::Credit { .. }
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::SettleGroup { .. }
        | Request::Transaction { .. }
        | Request::Resume(_)
        | Request::ConfirmNotice { .. }
        | Request::Heartbeat { .. } => None,
    }
}
