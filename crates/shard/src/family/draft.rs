//! The delivery state of a moving family, as it was shortly before its pause. The image then has only its changes.
//!
//! Only the source's leader has the draft. Another leader begins a new one, or sends the image without any unless it has
//! arrived whole. Each piece therefore names its draft, and a target that has another drops that, along with the parts of the image.
//!
//! # Encoding
//! A count (8), and then for each partition of a group that has waiting rows, ascending: the group's id (8), the partition (2), and
//! its snapshot. An image has a list of the same form, with what [reducing](GroupPartitionSnapshot::reduce) each partition has written.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_delivery::{GroupPartition, GroupPartitionSnapshot, Unchanged};
use mortarmq_types::{GroupId, Partition};
use xxhash_rust::xxh3::xxh3_64;

use super::cache::Cache;
use super::{Family, Image};
use crate::command::DraftPiece;
use crate::snapshot::image;
use crate::state::State;
use crate::state::timers::GroupPartitionId;

/// The source's side of a draft. The default is no draft. It belongs to one move, because it also caches the encoding of the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Draft {
    /// Each with the number of its [waiting rows](GroupPartition::waiting_rows).
    partitions: Arc<BTreeMap<GroupPartitionId, (GroupPartitionSnapshot, u64)>>,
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
    decoded: Cache<Mutex<Option<Partitions>>>,
    /// All background work that is to fill `decoded` holds a clone of this.
    pub(super) claim: Cache<Arc<()>>,
}

/// The rows of a draft that its image omits.
pub(crate) type UnchangedRows = BTreeMap<GroupPartitionId, Unchanged>;
type Partitions = BTreeMap<GroupPartitionId, GroupPartition>;
impl Draft {
    /// The draft of a family that a state holds. It shares its rows with the state.
    #[must_use]
    pub fn of(state: &State, family: &Family) -> Self {
        let mut partitions = BTreeMap::new();
        for id in family.topics().flat_map(|id| state.topics[&id].groups.values()) {
            for (number, partition) in state.groups[id].partitions.made().filter(|(_, it)| it.waiting_rows() > 0) {
                partitions
                    .insert((*id, Partition::from_index(number)), (partition.snapshot(), partition.waiting_rows()));
            }
        }
        Self { partitions: Arc::new(partitions), ..Self::default() }
    }

    /// The number of its rows on which a later draft could build. A change of order or fairness makes a partition useless.
    #[must_use]
    pub fn rows_for(&self, later: &Self) -> u64 {
        let is_usable = |place, earlier| later.partitions.get(place).is_some_and(|(it, _)| it.continues(earlier));
        self.partitions
            .iter()
            .filter(|(place, (earlier, _))| is_usable(*place, earlier))
            .map(|(_, (_, rows))| rows)
            .sum()
    }

    /// The number of its rows.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.partitions.values().map(|(_, rows)| rows).sum()
    }

    /// Its id, which is 0 if it is empty, and its bytes. The first call is slow.
    #[must_use]
    pub fn encoded(&self) -> (u64, Bytes) {
        let encode = || {
            let mut out = BytesMut::new();
            let list = self.partitions.iter().map(|(place, (snapshot, _))| (*place, snapshot));
            put_list(&mut out, list.collect(), GroupPartitionSnapshot::encode);
            (id_of(&out), out.freeze())
        };
        if self.partitions.is_empty() { (0, Bytes::new()) } else { self.encoded.0.get_or_init(encode).clone() }
    }

    /// The bytes of the move's image, for a target that has this draft. From apply version 4 on, they lack the
    /// [`Tables`](super::Tables). The first call is slow.
    #[must_use]
    pub fn encode_image(&self, image: &Image) -> Bytes {
        self.image.0.get_or_init(|| image::encode(&image.state, self)).clone()
    }

    /// Reduces the later snapshots of its partitions to their changes, and appends the lists of what has gone.
    pub(crate) fn reduce<'a>(
        &self,
        snapshots: impl Iterator<Item = (GroupPartitionId, &'a mut GroupPartitionSnapshot)>,
        out: &mut BytesMut,
    ) {
        let pairs = snapshots.filter_map(|(place, later)| {
            let (earlier, _) = self.partitions.get(&place).filter(|(earlier, _)| later.continues(earlier))?;
            Some((place, (later, earlier)))
        });
        put_list(out, pairs.collect(), |(later, earlier), out| later.reduce(earlier, out));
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
        self.claim = Cache::default();
    }

    pub(crate) fn awaits_decoding(&self) -> bool {
        self.is_whole && self.decoded.0.get().is_none()
    }

    /// Decodes it ahead of its use; the first call is slow. The result is empty if it is corrupt, or was taken since.
    pub(super) fn decode(&self) -> &Mutex<Option<Partitions>> {
        self.decoded.0.get_or_init(|| Mutex::new(self.partitions()))
    }

    /// What remains of it after the lists that [`Draft::reduce`] has written; `None` if those do not follow from it. A copy of the
    /// indexes would lengthen the pause, so this takes the decoded ones, and another call decodes them again.
    pub(crate) fn unchanged(&self, lists: &mut Bytes) -> Option<UnchangedRows> {
        let decoded = self.decode().lock().ok()?.take();
        let mut partitions = decoded.or_else(|| self.partitions())?;
        take_list(lists, |place, lists| Unchanged::of(partitions.remove(&place)?, lists).ok())
    }

    /// `None` if it is incomplete or corrupt.
    fn partitions(&self) -> Option<Partitions> {
        let mut bytes = Bytes::from(self.parts.concat());
        match self.id {
            0 => Some(Partitions::new()),
            id if id == id_of(&bytes) => take_list(&mut bytes, |_, fields| GroupPartition::decode(fields).ok()),
            _ => None,
        }
    }
}

/// Reads a list of partitions. `take` reads what follows the group's id and the partition's number.
fn take_list<T>(
    fields: &mut Bytes,
    mut take: impl FnMut(GroupPartitionId, &mut Bytes) -> Option<T>,
) -> Option<BTreeMap<GroupPartitionId, T>> {
    let count = fields.try_get_u64().ok()?;
    let take_one = |_| {
        let place = (GroupId::new(fields.try_get_u64().ok()?), Partition::new(fields.try_get_u16().ok()?));
        Some((place, take(place, fields)?))
    };
    (0..count).map(take_one).collect()
}

fn put_list<T>(out: &mut BytesMut, list: Vec<(GroupPartitionId, T)>, put: impl Fn(T, &mut BytesMut)) {
    out.put_u64(list.len() as u64);
    for ((group, partition), item) in list {
        out.put_u64(group.get());
        out.put_u16(partition.get());
        put(item, out);
    }
}

fn id_of(encoded: &[u8]) -> u64 {
    xxh3_64(encoded).max(1)
}
