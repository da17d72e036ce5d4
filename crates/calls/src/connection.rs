//! What a connection's pipeline exchanges with the replicas and the host of its node.

use mortarmq_shard::Notice;
use mortarmq_shard::family::Key;
use mortarmq_types::{Position, ShardId};

use crate::{Delivery, Failure, MetadataView, Needs, Reply, StreamInput};

/// An input for the node.
#[derive(Debug)]
pub enum FromConnection {
    /// An input of the connection's stream to one shard.
    Stream(ShardId, StreamInput),
    /// A question for the host. A connection has at most one open.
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
    /// The answer to the open question.
    HostResponse(Box<Result<HostResponse, Failure>>),
}

/// How a stream ended.
#[derive(Clone, Debug, Default)]
pub struct StreamEnd {
    /// The number of its requests that may have reached a leader. All later ones had no effect.
    pub admitted: u64,
    /// The error for those later ones, if they have waited long enough for a leader.
    pub refusal: Option<Failure>,
    /// Whether this node has been without a leader for so long that consumers should resume elsewhere.
    pub is_isolated: bool,
    /// Whether the leader has cut it, because it needs another shard. Its unanswered requests then had no effect.
    pub is_cut: bool,
}

/// Something that a pipeline cannot learn from a single shard.
#[derive(Debug)]
pub enum HostQuery {
    /// Where does a request belong? A new topic is given a place first.
    Locate {
        /// What the request names.
        needs: Needs,
        /// Whether the last answer was wrong, so that the host should wait for news.
        is_retry: bool,
        /// Whether it is for a subscription, which would end with an error, and so waits as long as a move can take to abort.
        is_resume: bool,
    },
    /// What are the topics with these names, or all topics if there are none?
    Metadata(Vec<String>),
}

/// The answer to a [`HostQuery`].
#[derive(Debug)]
pub enum HostResponse {
    /// The location of a request.
    Shard {
        /// The shard that serves the request.
        shard: ShardId,
        /// The keys of the request that exist in no shard.
        absent: Vec<Key>,
    },
    /// The topics.
    Metadata(MetadataView),
}
