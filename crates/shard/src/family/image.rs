//! The image of a paused family, and its arrival in the target.
//!
//! Encoding and decoding take time in proportion to the family. Both are pure functions whose results are cached, so a node runs
//! them on another thread ahead of the command that needs them. `apply` gives the same result without that, only later.

use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::ClusterTime;

use super::cache::Cache;
use super::{Arrived, Draft, Family, LastRows, Move, MoveError, ReceivedDraft, Tables};
use crate::command::{Chunk, Import, StatePiece};
use crate::rule::Rule;
use crate::snapshot::image;
use crate::state::State;

/// A family that is live in no shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// A state that holds nothing else.
    pub state: Arc<State>,
    /// The time of this shard at which it got the image; 0 before apply version 4.
    pub(crate) since: ClusterTime,
}

/// The state that a target has received, besides the files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncomingFamily {
    /// The parts of the encoded image.
    pub(crate) parts: Vec<Bytes>,
    /// Whether every part of the encoded image has arrived; never before apply version 4.
    pub(crate) has_image: bool,
    pub(crate) tables: Tables,
    pub(crate) draft: Box<ReceivedDraft>,
    decoded: Cache<Result<Arc<State>, MoveError>>,
    /// All background work that is to fill `decoded` holds a clone of this.
    claim: Cache<Arc<()>>,
}

/// Work for a thread other than the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackgroundWork {
    /// Decodes a draft or an image that has arrived. While the second field lives, no other decoding is handed out.
    Decode(IncomingFamily, Arc<()>),
    /// Frees the memory of a move's past phase.
    Free(Move),
}

impl Image {
    /// Its topics and exchanges.
    #[must_use]
    pub fn family(&self) -> Family {
        Family(self.state.entities().collect())
    }

    /// The bytes for a target that has no [`Draft`]. This is slow.
    pub(crate) fn encoded(&self) -> Bytes {
        Draft::default().encode_image(self)
    }

    /// An import of the whole image that skips all messages, for tests without files.
    #[doc(hidden)]
    #[must_use]
    pub fn without_messages(&self) -> Import {
        let mut import = Import { image: self.encoded(), ..Import::default() };
        if self.state.copies_tables() {
            let (rows, _) = Tables::of(&self.state, &self.family()).rows_after(&LastRows::default(), usize::MAX);
            import.state = Some(StatePiece { rows, ..StatePiece::default() });
        }

        for (&topic, found) in &self.state.topics {
            for (number, stored) in (0..).zip(&found.partitions) {
                let first_seq = stored.last_seq.next();
                import.chunks.push(Chunk { topic, partition: number.into(), first_seq, ..Chunk::default() });
            }
        }
        import
    }
}

impl IncomingFamily {
    /// The progress that the target shard reports to the source.
    #[must_use]
    pub fn report(&self) -> Arrived {
        Arrived {
            last_rows: self.tables.last_rows(),
            draft_id: self.draft.id,
            draft_bytes: self.draft.bytes(),
            is_decoding_draft: self.has_undecoded_draft(),
            has_image: self.has_image,
        }
    }

    /// Whether it has a whole draft that is yet to be decoded.
    #[must_use]
    pub fn has_undecoded_draft(&self) -> bool {
        self.draft.awaits_decoding()
    }

    /// Whether `Prepare` would decode more than this many bytes.
    #[must_use]
    pub fn has_undecoded(&self, bytes: u64) -> bool {
        let image_bytes: usize = self.parts.iter().map(Bytes::len).sum();
        self.decoded.0.get().is_none() && image_bytes as u64 + self.tables.bytes() + self.draft.bytes() > bytes
    }

    /// The work of decoding the family, unless it is handed out already. A replay drops such work without running it.
    #[must_use]
    pub fn take_background_work(&self) -> Option<BackgroundWork> {
        let claim = if self.parts.is_empty() { &self.draft.claim } else { &self.claim };
        let claim = claim.0.get_or_init(Arc::default);
        (Arc::strong_count(claim) == 1).then(|| BackgroundWork::Decode(self.clone(), Arc::clone(claim)))
    }

    /// Must be called after every change.
    pub(crate) fn forget_decoded(&mut self) {
        self.decoded = Cache::default();
        self.claim = Cache::default();
    }

    pub(crate) fn decoded(&self) -> Result<Arc<State>, MoveError> {
        self.decoded
            .0
            .get_or_init(|| image::decode(self.parts.concat().into(), self.tables.clone(), &self.draft))
            .clone()
    }
}

impl BackgroundWork {
    /// Does the work. The caller then drops it on the same thread.
    pub fn run(&self) {
        match self {
            Self::Decode(incoming, _) if incoming.parts.is_empty() => _ = incoming.draft.decode(),
            Self::Decode(incoming, _) => _ = incoming.decoded(),
            Self::Free(_) => {}
        }
    }
}

impl State {
    /// Whether a move copies the [`Tables`] of this state's families apart from their images.
    #[must_use]
    pub fn copies_tables(&self) -> bool {
        self.has(Rule::MovesCopyTables)
    }
}

#[cfg(test)]
mod tests {
    use super::IncomingFamily;

    #[test]
    fn dropped_work_is_handed_out_again() {
        let incoming = IncomingFamily::default();
        let work = incoming.take_background_work();
        assert!(work.is_some() && incoming.take_background_work().is_none());

        drop(work);
        assert!(incoming.take_background_work().is_some());
    }

    #[test]
    fn draft_has_one_decoding_while_rows_arrive() {
        let mut incoming = IncomingFamily::default();
        let _running = incoming.take_background_work().unwrap();
        incoming.forget_decoded();
        assert!(incoming.take_background_work().is_none());

        incoming.parts.push("image".into());
        assert!(incoming.take_background_work().is_some());
    }
}
