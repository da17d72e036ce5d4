//! The bytes of passed messages that do not count toward a byte limit.
//!
//! An entry has room only for its message's whole size. Where a limit counts only values, the rest is kept here, from when the
//! position passes a message until it is settled. Any other message counts whole.

use mortarmq_types::Seq;

use super::sizes::{ready_bytes, slot, slot_bytes};
use crate::collections::chunked::ChunkedMap;

/// Uncounted bytes by sequence. It is `None` while empty, because few groups have any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uncounted(Option<Box<Slots>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Slots {
    by_seq: ChunkedMap<Seq, u32>,
    ready_bytes: u64,
}

impl Uncounted {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The sum over the ready messages.
    pub(crate) fn ready_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |slots| slots.ready_bytes)
    }

    /// Each message with its uncounted bytes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Seq, u32)> {
        self.0.iter().flat_map(|slots| slots.by_seq.iter()).map(|(seq, found)| (*seq, slot_bytes(*found)))
    }

    /// The slot of each message.
    pub(crate) fn table(&self) -> ChunkedMap<Seq, u32> {
        self.0.as_ref().map(|slots| slots.by_seq.clone()).unwrap_or_default()
    }

    pub(crate) fn insert(&mut self, seq: Seq, bytes: u32, is_ready: bool) {
        if bytes > 0 {
            let (slots, new) = (self.0.get_or_insert_default(), slot(bytes, is_ready));
            slots.ready_bytes += ready_bytes(new);
            slots.ready_bytes -= slots.by_seq.insert(seq, new).map_or(0, ready_bytes);
        }
    }

    #[inline]
    pub(crate) fn set_ready(&mut self, seq: Seq, is_ready: bool) {
        if let Some(found) = self.0.as_ref().and_then(|slots| slots.by_seq.get(&seq)) {
            self.insert(seq, slot_bytes(*found), is_ready);
        }
    }

    /// Returns whether the message had any.
    #[inline]
    pub(crate) fn remove(&mut self, seq: Seq) -> bool {
        let Some(slots) = &mut self.0 else { return false };
        let Some(slot) = slots.by_seq.remove(&seq) else { return false };

        slots.ready_bytes -= ready_bytes(slot);
        if slots.by_seq.is_empty() {
            self.0 = None;
        }
        true
    }
}
