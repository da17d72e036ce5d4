//! The nodes of the cluster and their addresses.
//!
//! Until the membership is first changed, these are the founders at their configured addresses. From then on the newest node
//! table applies, wherever it came from: the applied log, the file `nodes`, or another node. Tables are only ever passed on
//! once committed, so the one with the highest version is right.

use std::collections::BTreeMap;
use std::sync::Arc;

use mortarmq_node::{NodeAddresses, NodeTable};
use mortarmq_transport::Mutual;
use mortarmq_types::NodeId;
use tokio::sync::watch;

use super::outgoing::Dial;
use crate::config::PeerAddress;

/// The nodes as this process knows them; empty on a single node. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directory(watch::Sender<Listing>);

/// The contents of a [`Directory`].
#[derive(Debug, Default)]
pub(super) struct Listing {
    configured: Vec<(NodeId, NodeAddresses)>,
    tls: Option<Mutual>,
    /// Empty while unknown, and on a node that was added.
    founders: Vec<NodeId>,
    table: Arc<NodeTable>,
    /// Each current node, and the ways to reach it: at the table's address, then at the configured one.
    nodes: BTreeMap<NodeId, (NodeAddresses, Vec<Dial>)>,
    /// The way to each node that only the configuration lists.
    nonmembers: BTreeMap<NodeId, Dial>,
}

impl Listing {
    fn update(&mut self) {
        let listed = self.table.active().map(|(node, addresses)| (node, addresses.clone()));
        let is_founder = |node: &NodeId| self.founders.is_empty() || self.founders.contains(node);
        let founders = self.configured.iter().filter(|(node, _)| !self.table.is_in_use() && is_founder(node));
        let with_dials = |(node, addresses): (NodeId, NodeAddresses)| {
            let configured = self.configured.iter().filter(|(id, other)| *id == node && other.peer != addresses.peer);
            let texts = [&addresses.peer].into_iter().chain(configured.map(|(_, other)| &other.peer));
            let dials = texts.map(|text| self.dial(node, text)).collect();
            (node, (addresses, dials))
        };
        self.nodes = listed.chain(founders.cloned()).map(with_dials).collect();

        let nonmembers = self.configured.iter().filter(|(node, _)| !self.nodes.contains_key(node));
        self.nonmembers = nonmembers.map(|(node, addresses)| (*node, self.dial(*node, &addresses.peer))).collect();
    }

    /// Reuses the dial of an unchanged address, which remembers its last DNS result.
    fn dial(&self, node: NodeId, address: &str) -> Dial {
        let known = self.nodes.get(&node).and_then(|(_, dials)| dials.iter().find(|it| it.address.text() == address));
        let dial = known.cloned().unwrap_or_else(|| Dial::new(node, address, None));
        Dial { tls: self.tls.clone(), ..dial }
    }
}

impl Directory {
    /// Sets the `peers` of the configuration, and the certificates for dialing them.
    pub(crate) fn configure(&self, peers: &[PeerAddress], tls: Option<&Mutual>) {
        let entry = |PeerAddress { id, peer, client, http }| (NodeId::new(id), NodeAddresses { peer, client, http });
        self.0.send_modify(|listing| {
            (listing.configured, listing.tls) = (peers.iter().cloned().map(entry).collect(), tls.cloned());
            listing.update();
        });
    }

    /// Sets the founders from the data directory's identity.
    pub(crate) fn set_founders(&self, founders: &[NodeId]) {
        self.0.send_modify(|listing| {
            listing.founders = founders.to_vec();
            listing.update();
        });
    }

    /// Takes a table if it is newer than the current one.
    pub(crate) fn adopt(&self, table: Arc<NodeTable>) {
        self.0.send_if_modified(|listing| {
            let is_newer = table.version > listing.table.version;
            if is_newer {
                listing.table = table;
                listing.update();
            }
            is_newer
        });
    }

    /// The newest table.
    pub(crate) fn table(&self) -> Arc<NodeTable> {
        Arc::clone(&self.0.borrow().table)
    }

    /// Whether this incarnation of a node was removed from the cluster.
    pub(super) fn is_removed(&self, node: NodeId, incarnation: u32) -> bool {
        (1..=self.0.borrow().table.retired(node)).contains(&incarnation)
    }

    /// The current nodes, by ascending id.
    pub(crate) fn nodes(&self) -> Vec<(NodeId, NodeAddresses)> {
        self.0.borrow().nodes.iter().map(|(node, (addresses, _))| (*node, addresses.clone())).collect()
    }

    /// The ids of the current nodes other than `own`, ascending.
    pub(crate) fn others(&self, own: NodeId) -> Vec<NodeId> {
        self.0.borrow().nodes.keys().copied().filter(|node| *node != own).collect()
    }

    /// The current nodes, followed by those that only the configuration lists.
    pub(crate) fn addresses(&self) -> Vec<(NodeId, NodeAddresses)> {
        let mut all = self.nodes();
        let listing = self.0.borrow();
        all.extend(listing.configured.iter().filter(|(node, _)| !listing.nodes.contains_key(node)).cloned());
        all
    }

    /// The ways to reach a node, in the order to try them; none unless it is a current node.
    pub(super) fn dials(&self, node: NodeId) -> Vec<Dial> {
        self.0.borrow().nodes.get(&node).map(|(_, dials)| dials.clone()).unwrap_or_default()
    }

    /// As [`Self::dials`], but also for a node that only the configuration lists.
    pub(super) fn probe_dials(&self, node: NodeId) -> Vec<Dial> {
        let mut dials = self.dials(node);
        dials.extend(self.0.borrow().nonmembers.get(&node).cloned());
        dials
    }

    /// The ids in `peers`, ascending.
    pub(super) fn configured_ids(&self) -> Vec<NodeId> {
        let mut ids: Vec<NodeId> = self.0.borrow().configured.iter().map(|(node, _)| *node).collect();
        ids.sort_unstable();
        ids
    }

    /// Signals each later change.
    pub(super) fn changes(&self) -> watch::Receiver<Listing> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use mortarmq_shard::{NodeRow, NodeStatus};

    use super::*;

    fn table(version: u64, rows: &[(u16, NodeStatus, &str)]) -> Arc<NodeTable> {
        let row = |(id, status, peer): &(u16, NodeStatus, &str)| {
            let addresses = NodeAddresses { peer: (*peer).to_owned(), ..NodeAddresses::default() };
            (NodeId::new(*id), NodeRow::new(*status, 5, addresses))
        };
        Arc::new(NodeTable { version, rows: rows.iter().map(row).collect() })
    }

    #[test]
    fn the_newest_table_decides_and_configured_addresses_are_the_second_choice() {
        let (directory, [zero, one, two, three]) = (Directory::default(), [0, 1, 2, 3].map(NodeId::new));
        let peer = |id| PeerAddress { id, peer: format!("configured:{id}"), client: String::new(), http: None };
        let dials = |node| directory.dials(node).iter().map(|it| it.address.text().to_owned()).collect::<Vec<_>>();
        directory.configure(&[0, 1, 2].map(peer), None);
        directory.set_founders(&[zero, one]);
        assert_eq!((directory.others(zero), directory.addresses().len()), (vec![one], 3));

        let rows = [(1, NodeStatus::Removed, ""), (2, NodeStatus::Wanted, "moved:2"), (3, NodeStatus::Leaving, "c:3")];
        directory.adopt(table(9, &rows));
        directory.adopt(table(8, &[(1, NodeStatus::Wanted, "old:1")]));
        assert_eq!(directory.others(zero), [two, three]);
        assert_eq!((dials(one).len(), dials(two)), (0, vec!["moved:2".to_owned(), "configured:2".to_owned()]));
        assert_eq!(
            [(one, 5), (one, 6), (three, 5)].map(|(node, it)| directory.is_removed(node, it)),
            [true, false, false]
        );
    }
}
