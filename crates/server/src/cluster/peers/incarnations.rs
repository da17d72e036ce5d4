//! Each node's current incarnation, according to the log applied on this node. Earlier incarnations are fenced off.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mortarmq_node::Peer;
use mortarmq_types::NodeId;

/// The current incarnations, written by the shard loop and read by all links.
#[derive(Clone, Debug, Default)]
pub(crate) struct Incarnations(Arc<Mutex<BTreeMap<NodeId, u32>>>);

impl Incarnations {
    /// Replaces the incarnations with those of `members`.
    pub(crate) fn update(&self, members: &[Peer]) {
        let mut incarnations = self.lock();
        incarnations.clear();
        for Peer { node_id, data_incarnation } in members {
            let incarnation = incarnations.entry(*node_id).or_default();
            *incarnation = (*incarnation).max(*data_incarnation);
        }
    }

    /// A node's current incarnation; 0 while unknown.
    pub(crate) fn get(&self, node: NodeId) -> u32 {
        self.lock().get(&node).copied().unwrap_or_default()
    }

    /// Whether `incarnation` has been replaced. One newer than the known one is accepted, because this node is lagging.
    pub(crate) fn is_replaced(&self, node: NodeId, incarnation: u32) -> bool {
        self.get(node) > incarnation
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
