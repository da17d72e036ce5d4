//! Tells apart the keys of unique messages that have one [`KeyHash`]. That hash is stored in every index, and is not cryptographic, so
//! whoever chooses a key could make it collide with another's, and drop that job. Such a message is stored as distinct instead.
//!
//! A key that a task derives is a SHA-256, which nobody can choose. A partition therefore keeps nothing until it gets another key.

use imbl::OrdMap;
use mortarmq_types::{KeyHash, Partition, Seq};
use siphasher::sip::SipHasher24;

use crate::queue::QUEUE_GROUP;
use crate::state::groups::Groups;
use crate::state::{PartitionState, Topic};

/// By its hash, the last unique message of each key with a digest of that key. Some of the messages are settled.
pub(crate) type KeyDigests = OrdMap<KeyHash, (Seq, u64)>;

impl PartitionState {
    /// The number of keys whose digests it keeps.
    #[must_use]
    pub fn key_digest_count(&self) -> usize {
        self.key_digests.as_ref().map_or(0, OrdMap::len)
    }
}

impl Topic {
    /// Notes the key of a partition's newest message, which is unique. Returns false if its hash may stand for another key.
    pub(crate) fn claim_key(&mut self, groups: &Groups, partition: Partition, hash: KeyHash, key: &[u8]) -> bool {
        let stored = &self.partitions[partition.index()];
        if stored.key_digests.is_none() && key.starts_with(DERIVED_PREFIX) && key.len() == DERIVED_BYTES {
            return true;
        }

        let group = self.groups.get(QUEUE_GROUP).map(|id| &groups[id].partitions[partition.index()]);
        let is_needed =
            |hash, last| group.map_or(last >= stored.kept.first_seq, |group| group.may_supersede_key(hash, last));

        // Hashes are spread evenly, so dropping the needless ones among its neighbors keeps their share below a half.
        let neighbors = stored.key_digests.iter().flat_map(|digests| digests.range(hash..).chain(digests)).take(SWEPT);
        let settled: Vec<_> =
            neighbors.filter(|(hash, (last, _))| !is_needed(**hash, *last)).map(|(hash, _)| *hash).collect();

        let stored = self.partition_mut(partition.index()).expect("it has just stored the message");
        let digests = stored.key_digests.get_or_insert_default();
        for hash in &settled {
            digests.remove(hash);
        }

        let digest = SipHasher24::new().hash(key);
        let is_own = digests.get(&hash).map_or(digests.len() < KEYS_MAX, |(_, known)| *known == digest);
        if is_own {
            digests.insert(hash, (stored.last_seq, digest));
        }
        is_own
    }
}

/// The keys of a partition take at most about 10 MiB, and count toward no limit.
pub(crate) const KEYS_MAX: usize = 1 << 18;
const SWEPT: usize = 3;
const DERIVED_PREFIX: &[u8] = b"sha256:";
const DERIVED_BYTES: usize = DERIVED_PREFIX.len() + 64;
