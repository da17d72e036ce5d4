//! The peer frame with which a leader tells all nodes where its shard is served.
//!
//! It is the magic `MMQA`, the shard (4 bytes), the leader's Raft id (8) and its epoch (8). Integers are big-endian.

use bytes::{Buf, BufMut, BytesMut};
use mortarmq_types::{Epoch, ShardId};

/// A ready leader's statement that it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub(crate) raft_id: u64,
    pub(crate) epoch: Epoch,
}

impl Announcement {
    pub(crate) fn encode(self, shard: ShardId, out: &mut BytesMut) {
        out.put_slice(MAGIC);
        out.put_u32(shard.get());
        out.put_u64(self.raft_id);
        out.put_u64(self.epoch.get());
    }

    /// Decodes the output of [`Self::encode`]; `None` for any other frame.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(ShardId, Self)> {
        let mut fields = bytes.strip_prefix(MAGIC).filter(|fields| fields.len() == FIELDS_BYTES)?;
        let shard = ShardId::new(fields.get_u32());
        let announcement = Self { raft_id: fields.get_u64(), epoch: Epoch::new(fields.get_u64()) };

        u16::try_from(announcement.raft_id >> 32).is_ok().then_some((shard, announcement))
    }
}

const MAGIC: &[u8] = b"MMQA";
const FIELDS_BYTES: usize = 4 + 8 + 8;
