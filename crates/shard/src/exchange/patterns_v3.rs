//! Matches a routing key word by word, as apply version 3 does. Its steps decide which old log entries were refused.

use std::collections::BTreeSet;

use super::ExchangeError;
use super::index::{ANY_WORDS, Index, Node, NodeId, ONE_WORD, spend, words};

/// A node whose path matches the words so far.
#[derive(Clone, Copy)]
struct Live {
    id: NodeId,
    node: Node,
    /// Whether the path ends in `#`, so that it also matches after the next word.
    repeats: bool,
}

/// The nodes that match the words so far.
#[derive(Default)]
struct Found {
    live: Vec<Live>,
    /// Those for a last `#`, which match whatever follows.
    ends: BTreeSet<NodeId>,
}

impl Index {
    /// The ends of the patterns that match a routing key. Each word takes one step for each node that has matched so far.
    pub(super) fn matching_patterns_v3(&self, key: &[u8], steps: &mut u32) -> Result<Vec<NodeId>, ExchangeError> {
        let mut found = Found::default();
        let mut live = Vec::new();
        self.enter(NodeId::ROOT, &mut found);

        for word in words(key) {
            spend(steps, found.live.len() + found.ends.len())?;

            std::mem::swap(&mut live, &mut found.live);
            for state in live.drain(..) {
                if state.repeats {
                    found.live.push(state);
                }
                if state.node.one_word > 0 {
                    self.enter(state.id.child(ONE_WORD), &mut found);
                }
                if state.node.literal > 0 && !matches!(word, ONE_WORD | ANY_WORDS) {
                    self.enter(state.id.child(word), &mut found);
                }
            }

            found.live.sort_unstable_by_key(|state| state.id);
            found.live.dedup_by_key(|state| state.id);
        }

        let exact = found.live.iter().filter(|state| state.node.end > 0).map(|state| state.id);
        Ok(exact.chain(found.ends).collect())
    }

    /// Adds a node if it exists, and also the `#` after it, which needs no word. The trie never has two of those in a row.
    fn enter(&self, id: NodeId, found: &mut Found) {
        let Some(node) = self.node(id) else { return };
        found.live.push(Live { id, node, repeats: false });

        if node.any_words > 0 {
            let id = id.child(ANY_WORDS);
            let node = self.node(id).expect("its parent counts it");
            if node.literal == 0 && node.one_word == 0 {
                found.ends.insert(id);
            } else {
                found.live.push(Live { id, node, repeats: true });
            }
        }
    }
}
