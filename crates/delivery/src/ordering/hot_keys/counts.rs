//! The number of waiting entries of each key, from which follows how many exceed their key's share of `max_passed_over`.

use mortarmq_types::KeyHash;

use super::KEY_ENTRIES_MAX;
use crate::collections::chunked::ChunkedMap;

/// Counts of waiting entries. They do not depend on the share, so a change of settings needs no recount.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    by_key: ChunkedMap<KeyHash, u32>,
    /// The sum of `by_key`.
    keyed: u64,
    keyless: u64,
    /// For each index up to the largest share, the number of keys that have more entries than that. None is 0.
    keys_above: Vec<u32>,
}

impl KeyCounts {
    pub(crate) fn add(&mut self, key: KeyHash) {
        if !key.is_some() {
            self.keyless += 1;
            return;
        }

        let others = match self.by_key.get_mut(&key) {
            Some(count) => std::mem::replace(count, *count + 1),
            None => self.by_key.insert(key, 1).unwrap_or(0),
        };
        self.keyed += 1;

        match self.keys_above.get_mut(others as usize) {
            Some(keys) => *keys += 1,
            None if others <= KEY_ENTRIES_MAX => self.keys_above.push(1),
            None => {}
        }
    }

    pub(crate) fn remove(&mut self, key: KeyHash) {
        if !key.is_some() {
            self.keyless -= 1;
            return;
        }

        let count = self.by_key.get_mut(&key).expect("each waiting entry is counted");
        *count -= 1;
        let others = *count;
        if others == 0 {
            self.by_key.remove(&key);
        }
        self.keyed -= 1;

        if let Some(keys) = self.keys_above.get_mut(others as usize) {
            *keys -= 1;
            self.keys_above.pop_if(|keys| *keys == 0);
        }
    }

    pub(super) fn of(&self, key: KeyHash) -> u64 {
        if key.is_some() { self.by_key.get(&key).map_or(0, |count| u64::from(*count)) } else { self.keyless }
    }

    /// The number of keyed entries beyond the first `share` of their key.
    pub(super) fn beyond(&self, share: u32) -> u64 {
        if self.keys_above.len() <= share as usize {
            return 0;
        }
        self.keyed - u64::from(self.keys_above[..share as usize].iter().sum::<u32>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_beyond_each_share_are_counted() {
        let mut counts = KeyCounts::default();
        let keys = || {
            [(0, 50), (1, 1), (2, 20), (3, 2000)].into_iter().flat_map(|(key, count)| vec![KeyHash::new(key); count])
        };
        keys().for_each(|key| counts.add(key));
        assert_eq!([1, 16, KEY_ENTRIES_MAX].map(|share| counts.beyond(share)), [19 + 1999, 4 + 1984, 976]);

        keys().for_each(|key| counts.remove(key));
        assert_eq!(counts, KeyCounts::default());
    }
}
