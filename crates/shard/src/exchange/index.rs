//! The index from routing keys to the targets of one exchange's bindings.
//!
//! Topic patterns form a trie of words. A direct key is a child of the root, and fanout bindings end at the root. The trie is
//! flat: a node's id is the 128-bit hash of its path. A change therefore copies only a few nodes of a persistent map, a lookup
//! takes constant time, and equal bindings give equal indexes whatever their history.

use std::hash::{BuildHasherDefault, Hasher};

use imbl::shared_ptr::DefaultSharedPtr;
use imbl::{GenericHashMap, OrdMap};
use mortarmq_types::TopicIncarnation;
use xxhash_rust::xxh3::xxh3_128;

use super::cost::{Cost, Shape};
use super::{Binding, ExchangeError, ExchangeType, MATCH_STEPS_MAX};
use crate::family::Entity;

/// Everything in it is counted, and is removed with the last binding that needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// It is never iterated, so its order cannot affect `apply`. A sorted map would slow down with the number of bindings.
    nodes: GenericHashMap<NodeId, Node, BuildHasherDefault<IdHasher>, DefaultSharedPtr>,
    /// The number of bindings that end at a node and lead to a target.
    ends: OrdMap<(NodeId, Entity), i32>,
    /// The number of patterns in which a literal word, given by its hash, follows a node. Only nodes from a `#` on are listed.
    floating: OrdMap<(NodeId, u128), i32>,
    pub(super) cost: Cost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct NodeId(u128);

/// An id is already a hash.
#[derive(Default)]
struct IdHasher(u64);

/// The number of patterns that reach a node, by what follows in them. A match skips the lookups that would find nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) literal: i32,
    pub(super) one_word: i32,
    pub(super) any_words: i32,
    pub(super) end: i32,
    /// The target of all bindings that end here, if that is one topic. This common case needs no search in `ends`.
    only_topic: Option<TopicIncarnation>,
}

impl Index {
    /// Adds a binding if `change` is 1, or removes one if it is -1.
    pub(super) fn count(&mut self, kind: ExchangeType, binding: &Binding, target: &Entity, change: i32) {
        let (end, shape) = match kind {
            ExchangeType::Direct => (NodeId::ROOT.child(binding.key.as_bytes()), Shape::default()),
            ExchangeType::Fanout => (NodeId::ROOT, Shape::default()),
            ExchangeType::Topic => self.count_pattern(binding.key.as_bytes(), change),
            ExchangeType::Headers => return self.cost.change_match(binding.header_match.headers.len(), change),
        };

        let width = self.nodes.get(&end).map_or(0, |node| node.end);
        self.cost.change_key(shape, width as u64, (width + change) as u64);

        count_in(&mut self.ends, (end, target.clone()), change);

        let only_topic = match self.targets(end).take(2).collect::<Vec<_>>()[..] {
            [Entity::Topic(topic)] => Some(*topic),
            _ => None,
        };
        self.update(end, |node| *node = Node { end: node.end + change, only_topic, ..*node });
    }

    /// Changes a node, which exists only while a binding needs it.
    fn update(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) {
        let mut node = self.nodes.get(&id).copied().unwrap_or_default();
        change(&mut node);

        if node == Node::default() {
            self.nodes.remove(&id);
        } else {
            self.nodes.insert(id, node);
        }
    }

    fn count_pattern(&mut self, pattern: &[u8], change: i32) -> (NodeId, Shape) {
        let mut words: Vec<_> = words(pattern).collect();
        words.dedup_by(|word, previous| *word == ANY_WORDS && *previous == ANY_WORDS);

        let mut id = NodeId::ROOT;
        let mut is_floating = false;
        for &word in &words {
            is_floating |= word == ANY_WORDS;
            if is_floating && !matches!(word, ONE_WORD | ANY_WORDS) {
                count_in(&mut self.floating, (id, xxh3_128(word)), change);
            }
            self.update(id, |node| match word {
                ONE_WORD => node.one_word += change,
                ANY_WORDS => node.any_words += change,
                _ => node.literal += change,
            });
            id = id.child(word);
        }
        (id, Shape::of(&words))
    }

    /// The only item of [`Self::targets`], if that is one topic.
    pub(super) fn only_topic(&self, id: NodeId) -> Option<TopicIncarnation> {
        self.nodes.get(&id)?.only_topic
    }

    /// The targets of the bindings that end at a node.
    pub(super) fn targets(&self, id: NodeId) -> impl Iterator<Item = &Entity> {
        let ends = self.ends.range((id, Entity::Topic(TopicIncarnation::ZERO))..);
        ends.map_while(move |((end, target), _)| (*end == id).then_some(target))
    }

    /// The hashes of the literal words that follow a node from a `#` on.
    pub(super) fn words_after(&self, id: NodeId) -> impl Iterator<Item = u128> {
        self.floating.range((id, 0)..=(id, u128::MAX)).map(|((_, hash), _)| *hash)
    }

    pub(super) fn node(&self, id: NodeId) -> Option<Node> {
        self.nodes.get(&id).copied()
    }
}

impl NodeId {
    pub(super) const ROOT: Self = Self(0);

    pub(super) fn child(self, word: &[u8]) -> Self {
        self.child_by_hash(xxh3_128(word))
    }

    pub(super) fn child_by_hash(self, word_hash: u128) -> Self {
        Self(xxh3_128([self.0.to_le_bytes(), word_hash.to_le_bytes()].as_flattened()))
    }
}

impl Hasher for IdHasher {
    fn write(&mut self, id: &[u8]) {
        self.0 = u64::from_le_bytes(*id.first_chunk().expect("an id has 16 bytes"));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

fn count_in<K: Ord + Clone>(counts: &mut OrdMap<K, i32>, key: K, change: i32) {
    match counts.get(&key).copied().unwrap_or(0) + change {
        0 => counts.remove(&key),
        count => counts.insert(key, count),
    };
}

/// Takes steps from a command's budget.
pub(super) fn spend(steps: &mut u32, count: usize) -> Result<(), ExchangeError> {
    let left = u32::try_from(count).ok().and_then(|count| steps.checked_sub(count));
    *steps = left.ok_or(ExchangeError::TooLarge { what: "matching steps", limit: MATCH_STEPS_MAX.into() })?;
    Ok(())
}

/// An empty key has no words, but a longer one can have empty words.
pub(super) fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split(|byte| *byte == b'.').skip(usize::from(key.is_empty()))
}

pub(super) const ONE_WORD: &[u8] = b"*";
pub(super) const ANY_WORDS: &[u8] = b"#";
