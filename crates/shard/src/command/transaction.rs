//! The two kinds of transaction, and their encoding.
//!
//! A `Transaction` has the fields of a `Settle`, then a complete `PublishBatch` command. A `Commit` has a count (u16) and the fields of
//! that many `Settle`s, then a count (u16) and that many complete `Route` commands.

use bytes::{BufMut, BytesMut};

use super::batch::KIND_PUBLISH_BATCH;
use super::codec::{CommandError, Fields};
use super::publish::decode_publish_batch;
use super::settle::{get_settle, put_settle};
use super::{ITEMS_MAX, PublishBatch, Route, Settle, SettleKind};

/// Acks deliveries of one group and stores messages in one topic, or does neither.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The deliveries. Every item is a [`SettleKind::Ack`].
    pub acks: Settle,
    /// The messages.
    pub batch: PublishBatch,
}

/// Settles deliveries of any groups and routes messages, or does neither. Either part may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The settles, of any kind. Those of a deleted group are skipped.
    pub settles: Vec<Settle>,
    /// The routes: anonymous, or with consecutive sequence numbers of one producer stream.
    pub routes: Vec<Route>,
}

impl Commit {
    /// The number of its routes and deliveries, which must not exceed [`ITEMS_MAX`]. An empty settle or item counts as one.
    #[must_use]
    pub fn item_count(&self) -> usize {
        let deliveries =
            |settle: &Settle| settle.items.iter().map(|item| item.count.max(1) as usize).sum::<usize>().max(1);
        self.routes.len() + self.settles.iter().map(deliveries).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u16(u16::try_from(self.settles.len()).expect("at most ITEMS_MAX"));
        for settle in &self.settles {
            put_settle(out, settle);
        }

        out.put_u16(u16::try_from(self.routes.len()).expect("at most ITEMS_MAX"));
        for route in &self.routes {
            route.encode(out);
        }
    }

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, CommandError> {
        let settles = (0..fields.count("settles", ITEMS_MAX)?).map(|_| get_settle(fields)).collect::<Result<_, _>>()?;
        let routes =
            (0..fields.count("routes", ITEMS_MAX)?).map(|_| Route::decode_framed(fields)).collect::<Result<_, _>>()?;

        let commit = Self { settles, routes };
        match commit.item_count() {
            0..=ITEMS_MAX => Ok(commit),
            found => Err(CommandError::Field { field: "items", found: found as u64 }),
        }
    }
}

pub(super) fn get_transaction(fields: &mut Fields) -> Result<Transaction, CommandError> {
    let acks = get_settle(fields)?;
    if let Some(place) = acks.items.iter().position(|item| item.kind != SettleKind::Ack) {
        return Err(CommandError::Field { field: "ack", found: place as u64 });
    }
    let mut publish = Fields::new(fields.long_bytes()?);
    let batch = match publish.u8()? {
        KIND_PUBLISH_BATCH => decode_publish_batch(&mut publish)?,
        found => return Err(CommandError::UnknownKind { found }),
    };
    if publish.is_empty() { Ok(Transaction { acks, batch }) } else { Err(CommandError::TrailingBytes) }
}
