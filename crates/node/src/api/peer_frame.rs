//! Messages between nodes: log replication, catch-up and calls. The driver transports the bytes.

use bytes::{Bytes, BytesMut};
use mortarmq_replica::{CatchUpBody, CatchUpMessage, PeerBytesError, PeerMessage};
use mortarmq_types::ShardId;
use thiserror::Error;

use crate::api::announcement::Announcement;
use crate::api::call_frame::{CallFrame, CallFrameError};
use crate::api::config::is_host;

/// A message to or from another node.
#[derive(Clone, Debug)]
pub enum PeerFrame {
    /// Log replication and leader election.
    Log(PeerMessage),
    /// File transfer: a snapshot for a follower that cannot catch up from the log, or repair data.
    CatchUp(Box<CatchUpMessage>),
    /// Calls and streams.
    Calls(CallFrame),
    /// The leader of a shard.
    Leads(Announcement),
}

/// A peer frame could not be decoded. The caller must drop it; anything important is retransmitted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PeerFrameError {
    /// Not a valid log or catch-up message.
    #[error(transparent)]
    Log(#[from] PeerBytesError),
    /// Not a valid frame of calls.
    #[error(transparent)]
    Calls(#[from] CallFrameError),
}

impl PeerFrame {
    /// Whether the frame may be large or must stay in order. Votes and heartbeats never queue behind such frames.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        match self {
            Self::Log(message) => message.is_of_log(),
            Self::CatchUp(_) | Self::Calls(_) => true,
            Self::Leads(_) => false,
        }
    }

    /// Whether the frame goes to the node's [`Host`](crate::Host) instead of a replica.
    #[must_use]
    pub const fn is_for_host(&self) -> bool {
        match self {
            Self::Calls(frame) => is_host(frame.to),
            Self::Leads(_) => true,
            Self::Log(_) | Self::CatchUp(_) => false,
        }
    }

    /// Approximate memory held by the frame.
    ///
    /// # Units
    /// Bytes.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        match self {
            Self::Log(message) => message.held_bytes(),
            Self::CatchUp(message) => {
                size_of::<CatchUpMessage>()
                    + match &message.word {
                        CatchUpBody::Piece { file, data, .. } | CatchUpBody::Intact { file, data, .. } => {
                            file.len() + data.len()
                        }
                        CatchUpBody::Fetch { file, .. }
                        | CatchUpBody::Ask { file, .. }
                        | CatchUpBody::None { file, .. } => file.len(),
                        CatchUpBody::Offer
                        | CatchUpBody::Gone
                        | CatchUpBody::Lost
                        | CatchUpBody::Drain
                        | CatchUpBody::Drained
                        | CatchUpBody::Reaches { .. }
                        | CatchUpBody::Stuck { .. }
                        | CatchUpBody::Supports { .. } => 0,
                    }
            }
            Self::Calls(frame) => frame.held_bytes(),
            Self::Leads(_) => size_of::<Announcement>(),
        }
    }

    /// Appends the encoded frame to `out`.
    pub fn encode(&self, shard: ShardId, out: &mut BytesMut) {
        match self {
            Self::Log(message) => message.encode(shard, out),
            Self::CatchUp(message) => message.encode(shard, out),
            Self::Calls(frame) => frame.encode(shard, out),
            Self::Leads(announcement) => announcement.encode(shard, out),
        }
    }

    /// Decodes a frame that spans exactly `bytes`. Each kind starts with its own magic number.
    ///
    /// # Errors
    /// [`PeerFrameError`] for any input that [`PeerFrame::encode`] does not produce.
    /// # Source
    /// P11.
    pub fn decode(bytes: Bytes) -> Result<(ShardId, Self), PeerFrameError> {
        if let Some((shard, announcement)) = Announcement::decode(&bytes) {
            return Ok((shard, Self::Leads(announcement)));
        }
        if CallFrame::has_magic(&bytes) {
            let (shard, frame) = CallFrame::decode(bytes)?;
            return Ok((shard, Self::Calls(frame)));
        }
        if CatchUpMessage::is_one(&bytes) {
            let (shard, message) = CatchUpMessage::decode(bytes)?;
            return Ok((shard, Self::CatchUp(Box::new(message))));
        }
        let (shard, message) = PeerMessage::decode(bytes)?;
        Ok((shard, Self::Log(message)))
    }
}
