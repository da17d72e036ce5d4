//! The encodings of what nodes tell each other about the cluster: the state of a data directory, and the node table.

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_node::NodeTable;
use mortarmq_node::drive::{DataState, PeerReport};

/// Encodes a report: kind u8, cluster 16 bytes and, for an established node (kind 3), the requester's known incarnation u32.
/// Kind 5 is kind 3 followed by the node table.
pub(super) fn put_report(out: &mut BytesMut, report: PeerReport, table: &NodeTable) {
    let (kind, cluster) = match report.state {
        DataState::Empty => (0, [0; 16]),
        DataState::PendingBootstrap(cluster) => (1, cluster),
        DataState::Established(cluster) => (if table.is_in_use() { 5 } else { 3 }, cluster),
        DataState::AwaitingAdmission(cluster) => (4, cluster),
    };
    out.put_u8(kind);
    out.put_slice(&cluster);
    if matches!(report.state, DataState::Established(_)) {
        out.put_u32(report.requester_incarnation);
    }
    if kind == 5 {
        table.encode(out);
    }
}

/// Decodes a peer's report on its data directory, and its node table, which is empty unless it sent one.
pub(super) fn read_report(bytes: &Bytes) -> Option<(PeerReport, NodeTable)> {
    let (kind, rest) = bytes.split_first()?;
    let (&cluster, rest) = rest.split_first_chunk::<16>()?;
    let incarnation = rest.split_first_chunk().map(|(incarnation, table)| (u32::from_be_bytes(*incarnation), table));
    let (state, requester_incarnation, table) = match (kind, rest, incarnation) {
        (0, [], _) => (DataState::Empty, 0, None),
        (1, [], _) => (DataState::PendingBootstrap(cluster), 0, None),
        (3, _, Some((incarnation, []))) => (DataState::Established(cluster), incarnation, None),
        (4, [], _) => (DataState::AwaitingAdmission(cluster), 0, None),
        (5, _, Some((incarnation, table))) => {
            (DataState::Established(cluster), incarnation, Some(NodeTable::decode(table)?))
        }
        _ => return None,
    };
    Some((PeerReport { state, requester_incarnation }, table.unwrap_or_default()))
}

/// Encodes the frame with which a link announces the node table.
pub(super) fn put_table(out: &mut BytesMut, table: &NodeTable) {
    out.put_slice(TABLE_MAGIC);
    table.encode(out);
}

/// Decodes the output of [`put_table`]; `None` for any other frame.
pub(super) fn read_table(frame: &[u8]) -> Option<NodeTable> {
    NodeTable::decode(frame.strip_prefix(TABLE_MAGIC)?)
}

/// More than a table with every possible id needs.
pub(super) const REPORT_BYTES_MAX: usize = 1 << 20;
const TABLE_MAGIC: &[u8] = b"MMQT";

#[cfg(test)]
mod tests {
    use super::{Bytes, BytesMut, DataState, NodeTable, PeerReport, put_report, read_report};

    #[test]
    fn report_round_trips_and_rejects_garbage() {
        let cluster = [7; 16];
        let states = [
            (DataState::Empty, 0, 0),
            (DataState::PendingBootstrap(cluster), 0, 0),
            (DataState::Established(cluster), 9, 0),
            (DataState::Established(cluster), 9, 12),
            (DataState::AwaitingAdmission(cluster), 0, 0),
        ];
        for (state, requester_incarnation, version) in states {
            let (report, mut out) = (PeerReport { state, requester_incarnation }, BytesMut::new());
            let table = NodeTable { version, ..NodeTable::default() };
            put_report(&mut out, report, &table);
            let bytes = out.freeze();
            assert_eq!(read_report(&bytes), Some((report, table)));
            assert!((0..bytes.len()).all(|cut| read_report(&bytes.slice(..cut)).is_none()), "{state:?}");
        }
        let unknown: Bytes = [6].into_iter().chain(cluster).collect();
        assert_eq!(read_report(&unknown), None);
    }
}
