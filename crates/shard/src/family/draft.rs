//! The retries and packed messages of a moving family, as they were shortly before its pause. The image then has only their changes.
//!
//! Only the source's leader has the draft. Another leader begins a new one, or sends the image without any unless it has
//! arrived whole. Each piece therefore names its draft, and a target that has another drops that, along with the parts of the image.
//!
//! # Encoding
//! A count (8), and then for each partition of a group that has such messages, ascending: the group's id (8), the partition (2), and
//! [its changes](Parked::put_changes). A draft has the changes from nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_delivery::Parked;
use mortarmq_types::{Partition, PathId};
use xxhash_rust::xxh3::xxh3_64;

use super::cache::Cache;
use super::{Family, Image};
use crate::command::DraftPiece;
use crate::snapshot::image;
use crate::state::State;

/// The source's side of a draft. The default is no draft. It belongs to one move, because it also caches the encoding of the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Draft {
    rows: Arc<ParkedRows>,
    /// Its id and its bytes.
    encoded: Cache<(u64, Bytes)>,
    image: Cache<Bytes>,
}

/// The target's side of a draft.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReceivedDraft {
    /// A hash of all its bytes; 0 for no draft.
    pub(crate) id: u64,
    pub(crate) parts: Vec<Bytes>,
    pub(crate) is_whole: bool,
    decoded: Cache<Option<ParkedRows>>,
}

/// Parked messages by group and partition. No value is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ParkedRows(pub(crate) BTreeMap<(PathId, Partition), Parked>);

impl Draft {
    /// The draft of a family that a state holds. It shares its rows with the state.
    #[must_use]
    pub fn of(state: &State, family: &Family) -> Self {
        let groups = family.topics().flat_map(|id| state.topics[&id].paths.values());
        let rows = groups.flat_map(|id| {
            let partitions = state.paths[id].partitions.made();
            partitions.map(|(number, partition)| ((*id, Partition::from_index(number)), partition.parked()))
        });
        Self { rows: Arc::new(rows.collect()), ..Self::default() }
    }

    /// The number of its messages.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.rows.0.values().map(Parked::count).sum()
    }

    /// Its id, which is 0 if it is empty, and its bytes. The first call is slow.
    #[must_use]
    pub fn encoded(&self) -> (u64, Bytes) {
        let encode = || {
            let mut out = BytesMut::new();
            self.rows.put_changes(&ParkedRows::default(), &mut out);
            (id_of(&out), out.freeze())
        };
        if self.rows.0.is_empty() { (0, Bytes::new()) } else { self.encoded.0.get_or_init(encode).clone() }
    }

    /// The bytes of the move's image, for a target that has this draft. From apply version 4 on, they lack the
    /// [`Tables`](super::Tables). The first call is slow.
    #[must_use]
    pub fn encode_image(&self, image: &Image) -> Bytes {
        self.image.0.get_or_init(|| image::encode(&image.state, self.encoded().0, &self.rows)).clone()
    }
}

impl ReceivedDraft {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.len() as u64).sum()
    }

    /// Adds the next bytes of this draft.
    pub(crate) fn add(&mut self, piece: DraftPiece) {
        self.parts.push(piece.bytes);
        self.is_whole = piece.is_last;
        self.decoded = Cache::default();
    }

    pub(crate) fn awaits_decoding(&self) -> bool {
        self.is_whole && self.decoded.0.get().is_none()
    }

    /// Its rows; `None` if it is incomplete or corrupt. The first call is slow.
    pub(crate) fn rows(&self) -> Option<ParkedRows> {
        let decode = || {
            let mut bytes = Bytes::from(self.parts.concat());
            (id_of(&bytes) == self.id).then(|| ParkedRows::default().changed(&mut bytes))?
        };
        if self.id == 0 { Some(ParkedRows::default()) } else { self.decoded.0.get_or_init(decode).clone() }
    }
}

impl ParkedRows {
    pub(crate) fn put_changes(&self, since: &Self, out: &mut BytesMut) {
        let nothing = Parked::default();
        out.put_u64(self.0.len() as u64);

        for (place @ (group, partition), parked) in &self.0 {
            out.put_u64(group.get());
            out.put_u16(partition.get());
            parked.put_changes(since.0.get(place).unwrap_or(&nothing), out);
        }
    }

    /// The rows after the changes at the front of `fields`; `None` if those do not follow from these.
    pub(crate) fn changed(mut self, fields: &mut Bytes) -> Option<Self> {
        let count = fields.try_get_u64().ok()?;
        let take = |_| {
            let place = (PathId::new(fields.try_get_u64().ok()?), Partition::new(fields.try_get_u16().ok()?));
            let mut parked = self.0.remove(&place).unwrap_or_default();
            parked.take_changes(fields).ok().map(|()| (place, parked))
        };
        (0..count).map(take).collect()
    }
}

impl FromIterator<((PathId, Partition), Parked)> for ParkedRows {
    fn from_iter<T: IntoIterator<Item = ((PathId, Partition), Parked)>>(rows: T) -> Self {
        Self(rows.into_iter().filter(|(_, parked)| parked.count() > 0).collect())
    }
}

fn id_of(encoded: &[u8]) -> u64 {
    xxh3_64(encoded).max(1)
}
