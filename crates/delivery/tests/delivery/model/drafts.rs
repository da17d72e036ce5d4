//! Compares the state with a copy that is built from an earlier snapshot and the changes since, as in a move between shards.

use bytes::{Bytes, BytesMut};
use mortarmq_delivery::{GroupPartition, GroupPartitionSnapshot, Unchanged};

fn encoded(snapshot: &GroupPartitionSnapshot) -> Bytes {
    let mut bytes = BytesMut::new();
    snapshot.encode(&mut bytes);
    bytes.freeze()
}

/// The snapshots of the earlier steps of a history.
#[derive(Default)]
pub(super) struct Drafts(Vec<GroupPartitionSnapshot>);

impl Drafts {
    /// At every eighth step, starts from a snapshot that is 1 to 64 steps old.
    pub(super) fn check(&mut self, real: &GroupPartition) {
        let mut later = real.snapshot();
        let age = 1 << (real.position().get() % 7);
        let earlier = self.0.get(self.0.len().saturating_sub(age)).filter(|_| self.0.len() % 8 == 7);

        if let Some(earlier) = earlier.filter(|earlier| later.continues(earlier)) {
            let mut bytes = BytesMut::new();
            later.reduce(earlier, &mut bytes);
            later.encode(&mut bytes);

            let mut bytes = bytes.freeze();
            let unchanged = Unchanged::of(GroupPartition::decode(&mut encoded(earlier)).unwrap(), &mut bytes).unwrap();
            assert_eq!(GroupPartition::decode_around(&mut bytes, unchanged).as_ref(), Ok(real), "the restored state");
            assert!(bytes.is_empty());
        }
        self.0.push(real.snapshot());
    }
}
