//! The `Transaction` command and its encoding: the fields of a `Settle`, then a complete `PublishBatch` command.

use super::batch::KIND_PUBLISH_BATCH;
use super::codec::{CommandError, Fields};
use super::publish::decode_publish_batch;
use super::settle::get_settle;
use super::{PublishBatch, Settle, SettleKind};

/// Acks deliveries of one group and stores messages in one topic, or does neither.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The deliveries. Every item is a [`SettleKind::Ack`].
    pub acks: Settle,
    /// The messages.
    pub batch: PublishBatch,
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
