//! A pipeline's cache of the shard of each topic and exchange that it has used.
//!
//! # Invariants
//! 1. An entry is neither changed nor dropped while a request that was sent by it may still take effect or be returned (P8).

use std::collections::BTreeMap;

use mortarmq_calls::entries_of;
use mortarmq_shard::PublishRun;
use mortarmq_shard::family::Key;
use mortarmq_types::ShardId;

/// The shard that serves requests for each key.
#[derive(Debug, Default)]
pub(super) struct ShardCache(BTreeMap<Key, ShardId>);

impl ShardCache {
    /// The shard of these keys, if all are cached with the same shard.
    pub(super) fn shard_of(&self, keys: &[Key]) -> Option<ShardId> {
        let shard = self.0.get(keys.first()?)?;
        keys[1..].iter().all(|key| self.0.get(key) == Some(shard)).then_some(*shard)
    }

    /// The number of routes at the start of a run that are known to share a shard, and at least 1.
    pub(super) fn common_prefix(&self, run: &PublishRun) -> u32 {
        let mut shards = run.routes().map(|route| self.shard_of(&entries_of(&route)));
        let first = shards.next().flatten();
        1 + shards.take_while(|shard| first.is_some() && *shard == first).count() as u32
    }

    /// Whether [`Self::insert`] would change or drop an entry.
    pub(super) fn would_replace(&self, keys: &[Key], shard: ShardId) -> bool {
        self.0.len() >= ENTRIES_MAX || keys.iter().any(|key| self.0.get(key).is_some_and(|known| *known != shard))
    }

    /// Records the shard of some keys. The `absent` keys get shard 0, which alone can report that they do not exist.
    pub(super) fn insert(&mut self, keys: Vec<Key>, shard: ShardId, absent: &[Key]) {
        if self.0.len() >= ENTRIES_MAX {
            self.0.clear();
        }

        for key in keys {
            let shard = if absent.contains(&key) { ShardId::ZERO } else { shard };
            self.0.insert(key, shard);
        }
    }

    /// Drops the entries of a shard whose stream has broken.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.0.retain(|_, known| *known != shard);
    }
}

/// The most entries, which bounds the memory of a client that keeps using new topics.
const ENTRIES_MAX: usize = 4096;
