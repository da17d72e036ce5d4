//! The calls with which a host moves a family from one shard to another.

use bytes::Bytes;
use mortarmq_shard::family::{Entity, Family, Key, Progress};
use serde::{Deserialize, Serialize};

/// A step of a move. Each can be repeated or delayed without harm. `LINK_CONFLICT` means that the move cannot succeed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum MoveCall {
    /// For the target: how far has the copy come?
    Status,
    /// For the source: reads the next piece.
    Read {
        /// What the target has.
        progress: Progress,
        /// If set, the family takes only this many bytes of publishes for each piece, so that the copy catches up.
        allowance_bytes: Option<u64>,
    },
    /// For the target: stores an encoded piece.
    Import(Bytes),
    /// For the source: pauses the family and takes its image, unless it has changed.
    Export(Family),
    /// For the target: verifies the copy.
    Prepare,
}

/// The response to a [`MoveCall`], or to a query about families.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum MoveResponse {
    /// The target takes further pieces.
    Receiving(Progress),
    /// The target can adopt this family.
    Prepared(Family),
    /// The source has read a piece.
    Piece {
        /// The encoded piece.
        import: Bytes,
        /// The approximate size of what follows it; 0 only if nothing does.
        remaining_bytes: u64,
        /// The family, unless it is exported.
        live: Option<Family>,
    },
    /// The bytes that a move of a family would copy; `None` if it is moving or not in this shard.
    Size(Option<u64>),
    /// The settings that name something which the shard lacks, each with its topic or exchange.
    LooseTies(Vec<(Entity, Key)>),
}
