//! The list of ops and their dispatch. Each op is implemented in its own file.

pub mod ack;
pub mod connect;
pub mod control_ack;
pub mod credit;
pub mod declare;
pub mod error;
pub mod heartbeat;
pub mod message;
pub mod metadata;
pub mod nack;
pub mod notice;
pub mod ok;
pub mod ping;
pub mod publish;
pub mod publish_batch;
pub mod pull;
pub mod settle;
pub mod subscribe;
pub mod transaction;

pub use ack::{Ack, DeliveryRef};
pub use connect::{Connect, ConnectOk};
pub use control_ack::{ControlAck, ControlResult};
pub use credit::{Credit, CreditMode, CreditOk};
pub use declare::{Declare, DeclareOk};
pub use error::ErrorAnswer;
pub use heartbeat::{Heartbeat, HeartbeatState};
pub use message::Message;
pub use metadata::{Metadata, MetadataNode, MetadataOk, MetadataTopic, TopicState};
pub use nack::{Nack, NackReason};
pub use notice::{Notice, NoticeKind};
pub use ok::{OkAnswer, PositionOk};
pub use ping::{Identify, IdentifyOk, Ping, PingOk};
pub use publish::{Publish, PublishOk, PublishOptions};
pub use publish_batch::{PublishBatch, PublishBatchOk, PublishRecord, RecordOk};
pub use pull::{Pull, PullOk};
pub use settle::{ItemCode, Settle, SettleItem, SettleKind, SettleOk};
pub use subscribe::{StartPolicy, Subscribe, SubscribeOk};
pub use transaction::{Transaction, TransactionOk};

use crate::faults::DecodeError;
use crate::op::Op;

/// A frame sent by a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// CONNECT.
    Connect(Connect<'a>),
    /// PING.
    Ping(Ping),
    /// A PING that asks for the cluster's id.
    Identify(Identify),
    /// DECLARE.
    Declare(Declare<'a>),
    /// METADATA.
    Metadata(Metadata<'a>),
    /// PUB.
    Publish(Publish<'a>),
    /// PUB_BATCH.
    PublishBatch(PublishBatch<'a>),
    /// SUB.
    Subscribe(Subscribe<'a>),
    /// CREDIT.
    Credit(Credit),
    /// PULL.
    Pull(Pull<'a>),
    /// SETTLE.
    Settle(Settle<'a>),
    /// HEARTBEAT.
    Heartbeat(Heartbeat),
    /// ACK.
    Ack(Ack),
    /// NACK.
    Nack(Nack<'a>),
    /// TXN.
    Transaction(Transaction<'a>),
    /// CONTROL_ACK.
    ControlAck(ControlAck),
    /// An ERR from a client. The server ignores its payload and sends no response.
    ClientError,
}

impl<'a> Request<'a> {
    /// Decodes a frame received by a server.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] whose [`code`](DecodeError::code) is the response. Ops that only servers send map to
    /// `UNKNOWN_OP`.
    #[inline]
    pub fn decode(op: u8, payload: &'a [u8]) -> Result<Self, DecodeError> {
        let op = Op::from_number(op).ok_or(DecodeError::UnknownOp { number: op })?;
        Ok(match op {
            Op::Publish => Self::Publish(Publish::decode(payload)?),
            Op::Settle => Self::Settle(Settle::decode(payload)?),
            Op::PublishBatch => Self::PublishBatch(PublishBatch::decode(payload)?),
            Op::Ack => Self::Ack(Ack::decode(payload)?),
            Op::Nack => Self::Nack(Nack::decode(payload)?),
            Op::Credit => Self::Credit(Credit::decode(payload)?),
            Op::Pull => Self::Pull(Pull::decode(payload)?),
            Op::Heartbeat => Self::Heartbeat(Heartbeat::decode(payload)?),
            Op::Transaction => Self::Transaction(Transaction::decode(payload)?),
            Op::ControlAck => Self::ControlAck(ControlAck::decode(payload)?),
            Op::Ping if payload == Identify::PAYLOAD => Self::Identify(Identify),
            Op::Ping => Self::Ping(Ping),
            Op::Connect => Self::Connect(Connect::decode(payload)?),
            Op::Declare => Self::Declare(Declare::decode(payload)?),
            Op::Metadata => Self::Metadata(Metadata::decode(payload)?),
            Op::Subscribe => Self::Subscribe(Subscribe::decode(payload)?),
            Op::Err => Self::ClientError,
            Op::Ok | Op::Message | Op::Notice => {
                return Err(DecodeError::UnsupportedOp { op });
            }
        })
    }

    /// Returns the request's opcode.
    #[must_use]
    pub const fn op(&self) -> Op {
        match self {
            Self::Connect(_) => Op::Connect,
            Self::Ping(_) | Self::Identify(_) => Op::Ping,
            Self::Declare(_) => Op::Declare,
            Self::Metadata(_) => Op::Metadata,
            Self::Publish(_) => Op::Publish,
            Self::PublishBatch(_) => Op::PublishBatch,
            Self::Subscribe(_) => Op::Subscribe,
            Self::Credit(_) => Op::Credit,
            Self::Pull(_) => Op::Pull,
            Self::Settle(_) => Op::Settle,
            Self::Heartbeat(_) => Op::Heartbeat,
            Self::Ack(_) => Op::Ack,
            Self::Nack(_) => Op::Nack,
            Self::Transaction(_) => Op::Transaction,
            Self::ControlAck(_) => Op::ControlAck,
            Self::ClientError => Op::Err,
        }
    }
}

/// A frame sent by a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerFrame<'a> {
    /// OK. Decode the result with the type that matches the request, such as [`PublishOk`].
    Ok(OkAnswer<'a>),
    /// ERR.
    Error(ErrorAnswer<'a>),
    /// MSG.
    Message(Message<'a>),
    /// NOTICE.
    Notice(Notice),
}

impl<'a> ServerFrame<'a> {
    /// Decodes a frame received by a client.
    ///
    /// # Errors
    /// Returns a [`DecodeError`]. The client should close the connection, because it cannot tell what it missed.
    #[inline]
    pub fn decode(op: u8, payload: &'a [u8]) -> Result<Self, DecodeError> {
        match Op::from_number(op).ok_or(DecodeError::UnknownOp { number: op })? {
            Op::Message => Message::decode(payload).map(Self::Message),
            Op::Ok => OkAnswer::decode(payload).map(Self::Ok),
            Op::Err => ErrorAnswer::decode(payload).map(Self::Error),
            Op::Notice => Notice::decode(payload).map(Self::Notice),
            op => Err(DecodeError::UnsupportedOp { op }),
        }
    }
}
