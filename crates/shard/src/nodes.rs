//! The node table: the nodes that the operator wants in the cluster, and their addresses.
//!
//! The table is the goal, and Raft's membership is the current state; the leader moves one toward the other. A cluster whose
//! membership was never changed has an empty table of version 0.
//!
//! The log, snapshots, peer links and the file `nodes` all hold this encoding. Numbers are big-endian:
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | version | 8 | the commit index of the last change |
//! | count | 4 | the number of rows, which follow by ascending id |
//! | id, status, incarnation | 2, 1, 4 | status 0 is wanted, 1 leaving, 2 removed, 3 invited, 4 without a replica, 5 leaving after 4 |
//! | peer, client, http | 3 × (1 + n) | `HOST:PORT` in UTF-8; empty for none |

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use mortarmq_types::NodeId;
use serde::{Deserialize, Serialize};

/// The longest address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 255;

const LEAVING_WITHOUT_REPLICA: u8 = 5;

/// Every node that the cluster has, is to get, or had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeTable {
    /// The commit index of the last change; 0 before the first.
    pub version: u64,
    /// The nodes.
    pub rows: BTreeMap<NodeId, NodeRow>,
}

/// One node of the table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeRow {
    /// What the operator wants of it.
    pub status: NodeStatus,
    /// The incarnation of a node that is leaving or has no replica. Otherwise the highest that has left, or 0 for none. An id can
    /// return, but only with a later one.
    pub incarnation: u32,
    /// Its addresses, which are empty once it is removed.
    pub addresses: NodeAddresses,
    /// Whether it is leaving, and had no replica of shard 0 before. Needs apply version 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_no_replica: bool,
}

impl NodeRow {
    /// The row of a node, unless it is leaving without a replica.
    #[must_use]
    pub const fn new(status: NodeStatus, incarnation: u32, addresses: NodeAddresses) -> Self {
        Self { status, incarnation, addresses, had_no_replica: false }
    }
}

/// What the operator wants of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum NodeStatus {
    /// It is, or is to become, a voter.
    Wanted,
    /// It is to be removed.
    Leaving,
    /// A majority knows that it is no longer a member, so it may be shut down.
    Removed,
    /// It is to join without a replica of shard 0, and has not asked to be admitted yet. Needs apply version 3.
    Invited,
    /// It has joined without a replica of shard 0. Needs apply version 3.
    NoReplica,
}

/// The addresses of a node, each as `HOST:PORT` of at most [`ADDRESS_BYTES_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct NodeAddresses {
    /// For other nodes.
    pub peer: String,
    /// For wire protocol clients.
    pub client: String,
    /// For HTTP clients, if known.
    pub http: Option<String>,
}

impl NodeStatus {
    /// Whether the node is in the cluster or is to join it, and is not to leave.
    #[must_use]
    pub const fn stays(self) -> bool {
        matches!(self, Self::Wanted | Self::Invited | Self::NoReplica)
    }
}

impl NodeTable {
    /// Whether the membership was ever changed.
    #[must_use]
    pub const fn is_in_use(&self) -> bool {
        self.version > 0
    }

    /// A node's status; `None` if the table does not list it.
    #[must_use]
    pub fn status(&self, node: NodeId) -> Option<NodeStatus> {
        self.rows.get(&node).map(|row| row.status)
    }

    /// The nodes with a status, by ascending id.
    pub fn with_status(&self, status: NodeStatus) -> impl Iterator<Item = NodeId> + '_ {
        self.rows.iter().filter(move |(_, row)| row.status == status).map(|(node, _)| *node)
    }

    /// The nodes that are not removed, by ascending id.
    pub fn active(&self) -> impl Iterator<Item = (NodeId, &NodeAddresses)> {
        let rows = self.rows.iter().filter(|(_, row)| row.status != NodeStatus::Removed);
        rows.map(|(node, row)| (*node, &row.addresses))
    }

    /// The number of nodes that have a replica of shard 0, or are to get one.
    #[must_use]
    pub fn replica_count(&self) -> usize {
        self.rows.values().filter(|row| matches!(row.status, NodeStatus::Wanted | NodeStatus::Leaving)).count()
    }

    /// The highest incarnation of a node that must not take part any more; 0 for none.
    #[must_use]
    pub fn retired(&self, node: NodeId) -> u32 {
        self.rows.get(&node).map_or(0, |row| match row.status {
            NodeStatus::Leaving | NodeStatus::NoReplica => row.incarnation.saturating_sub(1),
            NodeStatus::Wanted | NodeStatus::Removed | NodeStatus::Invited => row.incarnation,
        })
    }

    /// The highest incarnation of a node that the table knows; 0 for none.
    #[must_use]
    pub fn latest(&self, node: NodeId) -> u32 {
        self.without_replica(node).unwrap_or_else(|| self.retired(node))
    }

    /// The incarnation with which a node has joined without a replica, if it has.
    #[must_use]
    pub fn without_replica(&self, node: NodeId) -> Option<u32> {
        self.rows.get(&node).filter(|row| row.status == NodeStatus::NoReplica).map(|row| row.incarnation)
    }

    /// Whether any node has joined without a replica, or is about to.
    #[must_use]
    pub fn has_nodes_without_replica(&self) -> bool {
        self.rows.values().any(|row| matches!(row.status, NodeStatus::Invited | NodeStatus::NoReplica))
    }

    /// Appends the encoded table to `out`.
    ///
    /// # Panics
    /// If an address is longer than [`ADDRESS_BYTES_MAX`].
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u64(self.version);
        out.put_u32(u32::try_from(self.rows.len()).expect("node ids have 16 bits"));
        for (node, NodeRow { status, incarnation, addresses, had_no_replica }) in &self.rows {
            out.put_u16(node.get());
            out.put_u8(if *had_no_replica { LEAVING_WITHOUT_REPLICA } else { *status as u8 });
            out.put_u32(*incarnation);
            for address in [&addresses.peer, &addresses.client, addresses.http.as_deref().unwrap_or_default()] {
                out.put_u8(u8::try_from(address.len()).expect("an address is validated before it enters the table"));
                out.put_slice(address.as_bytes());
            }
        }
    }

    /// Decodes the output of [`NodeTable::encode`]; `None` for any other input.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut table = Self { version: bytes.try_get_u64().ok()?, rows: BTreeMap::new() };
        for _ in 0..bytes.try_get_u32().ok()? {
            let node = NodeId::new(bytes.try_get_u16().ok()?);
            let statuses = [
                NodeStatus::Wanted,
                NodeStatus::Leaving,
                NodeStatus::Removed,
                NodeStatus::Invited,
                NodeStatus::NoReplica,
                NodeStatus::Leaving,
            ];
            let number = bytes.try_get_u8().ok()?;
            let (status, had_no_replica) = (*statuses.get(usize::from(number))?, number == LEAVING_WITHOUT_REPLICA);
            let incarnation = bytes.try_get_u32().ok()?;
            let (peer, client, http) = (take_text(&mut bytes)?, take_text(&mut bytes)?, take_text(&mut bytes)?);
            if table.rows.last_key_value().is_some_and(|(last, _)| *last >= node) {
                return None;
            }
            let addresses = NodeAddresses { peer, client, http: Some(http).filter(|http| !http.is_empty()) };
            table.rows.insert(node, NodeRow { status, incarnation, addresses, had_no_replica });
        }
        bytes.is_empty().then_some(table)
    }
}

fn take_text(bytes: &mut &[u8]) -> Option<String> {
    let length = usize::from(bytes.try_get_u8().ok()?);
    String::from_utf8(bytes.split_off(..length)?.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> NodeTable {
        let addresses = NodeAddresses { peer: "a:1".to_owned(), client: "a:2".to_owned(), http: None };
        let rows = [
            (NodeId::new(1), NodeRow::new(NodeStatus::Leaving, 7, addresses)),
            (NodeId::new(2), NodeRow::new(NodeStatus::Removed, 9, Default::default())),
        ];
        NodeTable { version: 5, rows: rows.into() }
    }

    #[test]
    fn the_encoding_is_fixed_and_nothing_else_decodes() {
        let mut bytes = Vec::new();
        table().encode(&mut bytes);
        let golden = b"\0\0\0\0\0\0\0\x05\0\0\0\x02\0\x01\x01\0\0\0\x07\x03a:1\x03a:2\0\0\x02\x02\0\0\0\x09\0\0\0";
        assert_eq!(bytes, golden);
        assert_eq!(NodeTable::decode(&bytes), Some(table()));
        assert!((0..bytes.len()).all(|length| NodeTable::decode(&bytes[..length]).is_none()));
        assert_eq!(NodeTable::decode(&[&bytes[..], &[0]].concat()), None);
        // The second id, then the first status.
        for (offset, value) in [(29, 1), (14, 6)] {
            let mut changed = bytes.clone();
            changed[offset] = value;
            assert_eq!(NodeTable::decode(&changed), None, "offset {offset}");
        }
    }

    #[test]
    fn a_leaving_incarnation_takes_part_until_it_is_removed() {
        assert_eq!([1, 2, 3].map(|node| table().retired(NodeId::new(node))), [6, 9, 0]);
    }
}
