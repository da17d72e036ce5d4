//! What a connection's pipeline exchanges with the replicas and the host of its node.

use mortarmq_calls::{Delivery, Failure, MetadataView, Reply, StreamInput};
use mortarmq_shard::Notice;
use mortarmq_shard::family::Key;
use mortarmq_types::{ConnectionId, Position, ShardId};

use super::needs::Needs;
use super::output::{Output, StreamEnd};

/// An input for the node.
#[derive(Debug)]
pub enum FromConnection {
    /// An input of the connection's stream to one shard.
    Stream(ShardId, StreamInput),
    /// A question for the host. A connection has at most one open.
    Question(Question),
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
    Answer(Box<Result<Answer, Failure>>),
}

/// Something that a pipeline cannot learn from a single shard.
#[derive(Debug)]
pub enum Question {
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

/// The answer to a [`Question`].
#[derive(Debug)]
pub enum Answer {
    /// The shard, and the keys of the request that exist in none.
    Shard(ShardId, Vec<Key>),
    /// The topics.
    Metadata(MetadataView),
}

impl Output {
    /// Converts an output that is meant for a connection.
    ///
    /// # Errors
    /// Returns any other output.
    pub fn for_connection(self) -> Result<(ConnectionId, ToConnection), Box<Self>> {
        Ok(match self {
            Self::Replies { connection, replies } => (connection, ToConnection::Replies(replies)),
            Self::Deliveries { connection, subscription, ownership_epoch, messages } => {
                (connection, ToConnection::Deliveries { subscription, ownership_epoch, messages })
            }
            Self::Notice { connection, subscription, notice } => {
                (connection, ToConnection::Notice { subscription, notice })
            }
            Self::PullEnded { connection, subscription, position, result } => {
                (connection, ToConnection::PullEnded { subscription, position, result })
            }
            Self::StreamBroken { connection, end } => (connection, ToConnection::Broken(Box::new(end))),
            other => return Err(Box::new(other)),
        })
    }
}
