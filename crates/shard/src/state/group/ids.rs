//! The ids of groups and links. The top 16 bits are the shard that created one, so it can keep its id in any other shard.

use mortarmq_types::{GroupId, ShardId};

use crate::state::State;

impl State {
    /// The shard's id.
    #[must_use]
    pub const fn shard_id(&self) -> ShardId {
        creator(self.last_group_id)
    }

    /// The ids of all groups and links.
    pub fn group_ids(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().chain(self.links.live.keys()).copied()
    }

    /// Whether an id is from the past of this shard, or from another shard.
    pub(crate) fn may_have_assigned(&self, id: GroupId) -> bool {
        !is_future(id, self.last_group_id)
    }
}

/// Whether the shard whose last id is `last` has yet to assign this one.
pub(crate) fn is_future(id: GroupId, last: GroupId) -> bool {
    id > last && creator(id) == creator(last)
}

/// The id that precedes the first one of a shard.
pub(crate) const fn before_first(shard: ShardId) -> GroupId {
    GroupId::new((shard.get() as u64) << COUNTER_BITS)
}

const fn creator(id: GroupId) -> ShardId {
    ShardId::new((id.get() >> COUNTER_BITS) as u32)
}

/// The highest shard id. Snapshots reject any counter from 2^62 on.
pub(crate) const SHARD_ID_MAX: u16 = (1 << 14) - 2;

const COUNTER_BITS: u32 = 48;
