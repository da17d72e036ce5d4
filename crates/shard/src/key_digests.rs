//! Tells apart the keys of unique messages that have one [`KeyHash`]. That hash is stored in every index, and is not cryptographic, so
//! whoever chooses a key could make it collide with another's, and drop that job. Such a message is stored as distinct instead.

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
        self.key_digests.len()
    }
}

impl Topic {
    /// Notes the key of a partition's newest message, which is unique. Returns false if its hash may stand for another key.
    pub(crate) fn claim_key(&mut self, groups: &Groups, partition: Partition, hash: KeyHash, key: &[u8]) -> bool {
        let stored = &self.partitions[partition.index()];
        let group = self.groups.get(QUEUE_GROUP).map(|id| &groups[id].partitions[partition.index()]);
        let is_needed =
            |hash, last| group.map_or(last >= stored.kept.first_seq, |group| group.may_supersede_key(hash, last));

        // Hashes are spread evenly, so dropping the needless ones among its neighbors keeps their share below a half.
        let neighbors = stored.key_digests.range(hash..).chain(&stored.key_digests).take(SWEPT);
        let needless: Vec<_> =
            neighbors.filter(|(hash, (last, _))| !is_needed(**hash, *last)).map(|(hash, _)| *hash).collect();

        let stored = self.partition_mut(partition.index()).expect("it has just stored the message");
        for hash in &needless {
            stored.key_digests.remove(hash);
        }
        claim(&mut stored.key_digests, hash, stored.last_seq, key)
    }
}

fn claim(digests: &mut KeyDigests, hash: KeyHash, seq: Seq, key: &[u8]) -> bool {
    let digest = SipHasher24::new().hash(key);
    match digests.get(&hash) {
        Some((_, known)) if *known != digest => return false,
        // Without room, the key is known by its hash alone. Otherwise a large backlog would end the uniqueness of all new keys.
        None if digests.len() == KEYS_MAX => {}
        _ => drop(digests.insert(hash, (seq, digest))),
    }
    true
}

/// The keys of a partition take at most about 10 MiB, and count toward no limit.
pub(crate) const KEYS_MAX: usize = 1 << 18;
const SWEPT: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_beyond_the_limit_stays_unique() {
        let mut digests: KeyDigests = (1..KEYS_MAX as u64).map(|hash| (KeyHash::new(hash), (Seq::FIRST, 0))).collect();
        let [last, beyond] = [u64::MAX - 1, u64::MAX].map(KeyHash::new);

        assert!(claim(&mut digests, last, Seq::FIRST, b"last"));
        assert!(claim(&mut digests, beyond, Seq::FIRST, b"beyond"));
        assert!(!claim(&mut digests, last, Seq::FIRST, b"colliding"));
        assert_eq!(digests.len(), KEYS_MAX);
    }
}
