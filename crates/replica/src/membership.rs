//! Membership of a shard's Raft group: voters, learners and configuration changes.
//!
//! A Raft id combines a node id (upper 32 bits) with the incarnation of that node's data (lower 32 bits); incarnations only
//! increase. Membership is a function of the log: the initial members plus the changes, in order. A node whose earlier
//! incarnation was an initial member starts with itself as a learner, so the change that admits it finds it already present.
//! A node that was added later cannot know the initial members, and starts from a snapshot ([`Membership::unknown`]).
//!
//! # Invariants
//! 1. No id is both a voter and a learner.
//! 2. A change adds or removes at most one voter, so majorities of consecutive configurations overlap.
//!
//! Encoding, in journal headers and checkpoints: voter ids, big-endian and ascending; then, if there are learners, a zero
//! (never a valid id) and the learner ids. A build without learner support sees this as data of other nodes and rejects it.

use bytes::{Buf, BufMut, Bytes};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfState};

/// The voters and learners of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// In ascending order.
    voters: Vec<u64>,
    /// In ascending order.
    learners: Vec<u64>,
}

/// A membership change, as stored in a log entry.
///
/// It is encoded as the library's `ConfChangeV2`, because the library inspects proposals. Each single-id change is: tag 0x12,
/// length, 0x08 and the type (1 remove, 2 add learner; both bytes omitted for add voter), 0x10 and the id as a varint.
/// Decoding re-encodes the result and compares the bytes; the library's own parser never sees the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Removes one incarnation of a node and adds a later one as a learner.
    Replace {
        /// The Raft id of the incarnation to remove.
        old: u64,
        /// The Raft id of the incarnation to add.
        new: u64,
    },
    /// A learner becomes a voter.
    Promote { id: u64 },
    /// Adds a node that is not a member, as a learner.
    AddLearner { id: u64 },
    /// Removes a voter or a learner.
    Remove { id: u64 },
}

/// A node's role in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// Votes and counts toward the write quorum.
    Voter,
    /// Is catching up; neither votes nor counts toward the write quorum.
    Learner,
}

impl Membership {
    /// Creates a membership from voters and learners, given in any order.
    #[must_use]
    pub fn new(mut voters: Vec<u64>, mut learners: Vec<u64>) -> Self {
        voters.sort_unstable();
        learners.sort_unstable();
        Self { voters, learners }
    }

    /// The membership of a node that has yet to learn it from a snapshot. The Raft library needs a voter, so there is one with
    /// incarnation 0, which no node has.
    #[must_use]
    pub fn unknown(own: u64) -> Self {
        Self::new(vec![u64::from(u16::MAX) << 32], vec![own])
    }

    /// Whether there is only one member.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.ids().count() == 1
    }

    /// The voters' ids, ascending.
    #[must_use]
    pub fn voters(&self) -> &[u64] {
        &self.voters
    }

    /// The learners' ids, ascending.
    #[must_use]
    pub fn learners(&self) -> &[u64] {
        &self.learners
    }

    /// All ids, voters first.
    pub fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// The role of an id; `None` if it is not in the membership.
    #[must_use]
    pub fn role(&self, id: u64) -> Option<NodeRole> {
        if self.voters.contains(&id) {
            return Some(NodeRole::Voter);
        }
        self.learners.contains(&id).then_some(NodeRole::Learner)
    }

    /// The Raft id of the node's latest incarnation in the membership.
    #[must_use]
    pub fn life_of(&self, node: u32) -> Option<u64> {
        self.ids().filter(|id| node_part(*id) == node).max()
    }

    /// Whether to accept messages from an id. Only an incarnation that was replaced is rejected: a node that this log does not
    /// have yet may already be the leader.
    #[must_use]
    pub fn may_speak(&self, id: u64) -> bool {
        self.role(id).is_some() || (node_part(id) <= u32::from(u16::MAX) && self.is_new(id))
    }

    /// Whether an id is later than every member with its node id.
    fn is_new(&self, id: u64) -> bool {
        self.life_of(node_part(id)).is_none_or(|known| known < id)
    }

    /// Applies a change on the node `own`. Removing or promoting an unknown id, or adding a known one, has no effect, because
    /// the log may be replayed from its start to a node that began as a learner.
    ///
    /// A node that applies its own removal keeps itself as a learner. It then never campaigns, and its data stays its own.
    pub fn apply(&mut self, change: Change, own: u64) {
        match change {
            Change::Replace { old, new } => {
                self.remove(old);
                self.add_learner(new);
            }
            Change::Promote { id } => {
                if self.role(id) == Some(NodeRole::Learner) {
                    self.remove(id);
                    self.voters.push(id);
                    self.voters.sort_unstable();
                }
            }
            Change::AddLearner { id } => self.add_learner(id),
            Change::Remove { id } => {
                self.remove(id);
                if id == own {
                    self.add_learner(id);
                }
            }
        }
    }

    fn remove(&mut self, id: u64) {
        self.voters.retain(|voter| *voter != id);
        self.learners.retain(|learner| *learner != id);
    }

    fn add_learner(&mut self, id: u64) {
        if self.is_new(id) {
            self.learners.push(id);
            self.learners.sort_unstable();
        }
    }

    /// The single-id changes that take the raft library from this membership to `to`.
    pub(crate) fn steps_to(&self, to: &Self) -> Vec<ConfChangeSingle> {
        let gone = self.ids().filter(|id| to.role(*id).is_none()).map(|id| (ConfChangeType::RemoveNode, id));
        let come = to.ids().filter(|id| to.role(*id) != self.role(*id)).map(|id| match to.role(id) {
            Some(NodeRole::Voter) => (ConfChangeType::AddNode, id),
            Some(NodeRole::Learner) | None => (ConfChangeType::AddLearnerNode, id),
        });
        let single = |(kind, node_id)| {
            let mut single = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
            single.set_change_type(kind);
            single
        };
        gone.chain(come).map(single).collect()
    }

    pub(crate) fn conf_state(&self) -> ConfState {
        ConfState { voters: self.voters.clone(), learners: self.learners.clone(), ..ConfState::default() }
    }

    /// Encodes the membership.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let learners = (!self.learners.is_empty()).then_some(0).into_iter().chain(self.learners.iter().copied());
        self.voters.iter().copied().chain(learners).flat_map(u64::to_be_bytes).collect()
    }

    /// Decodes the output of [`Membership::encode`]; `None` for any other input.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let whole = bytes;
        let mut ids = Vec::with_capacity(bytes.len() / size_of::<u64>());
        while bytes.len() >= size_of::<u64>() {
            ids.push(bytes.get_u64());
        }
        let at = ids.iter().position(|id| *id == 0).unwrap_or(ids.len());
        let learners = ids.get(at + 1..).unwrap_or_default().to_vec();
        let found = Self::new(ids[..at].to_vec(), learners);
        let is_sound = !found.voters.is_empty() && found.find_fault().is_none();
        (is_sound && found.encode() == whole).then_some(found)
    }

    /// Finds an invalid id: a duplicate, or 0.
    pub(crate) fn find_fault(&self) -> Option<u64> {
        let mut ids: Vec<u64> = self.ids().collect();
        ids.sort_unstable();
        let twice = ids.array_windows().find(|[this, next]| this == next).map(|[twice, _]| *twice);
        twice.or(ids.first().copied().filter(|id| *id == 0))
    }
}

impl Change {
    /// Encodes the change.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let mut out = Vec::with_capacity(2 * SINGLE_BYTES_MAX);
        match self {
            Self::Replace { old, new } => {
                put_single(&mut out, REMOVED, old);
                put_single(&mut out, LEARNS, new);
            }
            Self::Promote { id } => put_single(&mut out, VOTES, id),
            Self::AddLearner { id } => put_single(&mut out, LEARNS, id),
            Self::Remove { id } => put_single(&mut out, REMOVED, id),
        }
        out.into()
    }

    /// Decodes the output of [`Change::encode`]; `None` for any other input.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut left = bytes;
        let (kind, id) = take_single(&mut left)?;
        let found = match kind {
            VOTES => Self::Promote { id },
            LEARNS => Self::AddLearner { id },
            REMOVED if left.is_empty() => Self::Remove { id },
            REMOVED => match take_single(&mut left)? {
                (LEARNS, new) => Self::Replace { old: id, new },
                _ => return None,
            },
            _ => return None,
        };
        (found.is_sound() && found.encode() == bytes).then_some(found)
    }

    /// The id that this change promotes to voter, if any.
    pub(crate) const fn promotes(self) -> Option<u64> {
        match self {
            Self::Replace { .. } | Self::AddLearner { .. } | Self::Remove { .. } => None,
            Self::Promote { id } => Some(id),
        }
    }

    /// Whether the ids are nonzero and, for a replacement, are an earlier and a later incarnation of one node.
    fn is_sound(self) -> bool {
        match self {
            Self::Replace { old, new } => old != 0 && old < new && node_part(old) == node_part(new),
            Self::Promote { id } | Self::AddLearner { id } | Self::Remove { id } => id != 0,
        }
    }
}

/// The node id within a Raft id.
pub(crate) fn node_part(id: u64) -> u32 {
    (id >> 32) as u32
}

fn put_single(out: &mut Vec<u8>, kind: u8, mut id: u64) {
    let mut single = Vec::with_capacity(SINGLE_BYTES_MAX);
    if kind != VOTES {
        single.put_slice(&[0x08, kind]);
    }
    single.put_u8(0x10);
    while id >= 0x80 {
        single.put_u8((id as u8) | 0x80);
        id >>= 7;
    }
    single.put_u8(id as u8);
    out.put_u8(SINGLE_TAG);
    out.put_u8(single.len() as u8);
    out.put_slice(&single);
}

fn take_single(left: &mut &[u8]) -> Option<(u8, u64)> {
    let (tag, length) = (take_byte(left)?, usize::from(take_byte(left)?));
    if tag != SINGLE_TAG {
        return None;
    }
    let (mut single, behind) = left.split_at_checked(length)?;
    *left = behind;
    let mut field = take_byte(&mut single)?;
    let mut kind = VOTES;
    if field == 0x08 {
        kind = take_byte(&mut single)?;
        field = take_byte(&mut single)?;
    }
    if field != 0x10 || single.is_empty() || single.len() > VARINT_BYTES_MAX {
        return None;
    }
    let mut id = 0_u64;
    for (at, byte) in single.iter().enumerate() {
        id |= u64::from(byte & 0x7F) << (7 * at);
    }
    Some((kind, id))
}

fn take_byte(left: &mut &[u8]) -> Option<u8> {
    let (first, behind) = left.split_first()?;
    *left = behind;
    Some(*first)
}

const SINGLE_TAG: u8 = 0x12;
const VOTES: u8 = 0;
const REMOVED: u8 = 1;
const LEARNS: u8 = 2;
/// The maximum length of a `u64` varint, at seven bits per byte.
const VARINT_BYTES_MAX: usize = 10;
const SINGLE_BYTES_MAX: usize = 5 + VARINT_BYTES_MAX;

#[cfg(test)]
mod tests;
