//! The messages between a connection's pipeline and the replicas and the host of its node.

use mortarmq_shard::Notice;
use mortarmq_shard::family::Key;
use mortarmq_types::{Position, ShardId};

use crate::{Delivery, Failure, MetadataView, Needs, Reply, StreamInput};

/// An input for the node.
#[derive(Debug)]
pub enum FromConnection {
    /// An input of the connection's stream to one shard.
    Stream(ShardId, StreamInput),
    /// A query for the host. A connection sends the next one only after the response.
    HostQuery(HostQuery),
}

/// An output of one of a connection's streams, or of the host.
#[derive(Debug)]
pub enum ToConnection {
    /// Responses, in request order.
    Replies(Vec<Reply>),
    /// Messages to send.
    Deliveries { subscription: u16, ownership_epoch: u64, messages: Vec<Delivery> },
    /// A change of a subscription's partitions.
    Notice { subscription: u16, notice: Notice },
    /// The response to a pull.
    PullEnded { subscription: u16, position: Position, result: Result<u16, Failure> },
    /// The stream to the leader has ended.
    Broken(Box<StreamEnd>),
    /// The host's response to the connection's open query.
    HostResponse(Box<Result<HostResponse, Failure>>),
}

/// How a stream ended.
#[derive(Clone, Debug, Default)]
pub struct StreamEnd {
    /// The number of the stream's requests that may have reached a leader. All later requests had no effect.
    pub admitted: u64,
    /// The error for the requests that reached no leader, if they have waited long enough for one.
    pub refusal: Option<Failure>,
    /// Whether this node has been without a leader for so long that consumers should resume elsewhere.
    pub is_isolated: bool,
    /// Whether the leader cut the stream at a request that needs another shard. The unanswered requests then had no effect.
    pub is_cut: bool,
}

/// A pipeline's query for something that no single shard knows.
#[derive(Debug)]
pub enum HostQuery {
    /// Finds the shard of a request. A topic that the request creates gets its placement row first.
    Locate {
        /// The topics and exchanges that the request names.
        needs: Needs,
        /// Whether a leader has cut a stream since the last query, so that the host should first wait for its mirrors to change.
        is_retry: bool,
        /// Whether the query locates a subscription to resume. An error would end the subscription, so the host waits as long as a move
        /// can take to abort.
        is_resume: bool,
    },
    /// Lists the topics with these names, or all topics if the list is empty.
    Metadata(Vec<String>),
}

/// The host's response to a [`HostQuery`].
#[derive(Debug)]
pub enum HostResponse {
    /// The location of a request.
    Shard {
        /// The shard that serves the request.
        shard: ShardId,
        /// The keys of the request that exist in no shard.
        absent: Vec<Key>,
    },
    /// The topics that [`HostQuery::Metadata`] named.
    Metadata(MetadataView),
}
