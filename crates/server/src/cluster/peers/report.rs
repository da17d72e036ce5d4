//! The encoding of a node's report on its data directory, which peers request while a cluster forms.

use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_node::drive::{PeerReport, Standing};

/// Encodes a report: kind u8, cluster 16 bytes and, for an established node (kind 3), the requester's known incarnation u32.
/// Kind 2 is the older form of kind 3, without the incarnation.
pub(super) fn put_told(out: &mut BytesMut, told: PeerReport) {
    let (kind, cluster) = match told.standing {
        Standing::Empty => (0, [0; 16]),
        Standing::Promised(cluster) => (1, cluster),
        Standing::Member(cluster) => (3, cluster),
        Standing::Asks(cluster) => (4, cluster),
    };
    out.put_u8(kind);
    out.put_slice(&cluster);
    if matches!(told.standing, Standing::Member(_)) {
        out.put_u32(told.life_of_asker);
    }
}

/// Decodes a peer's report on its data directory.
pub(super) fn read_told(bytes: &Bytes) -> Option<PeerReport> {
    let (kind, rest) = bytes.split_first()?;
    let (cluster, life) = rest.split_first_chunk::<16>()?;
    let (cluster, life) =
        (*cluster, if life.is_empty() { None } else { Some(u32::from_be_bytes(life.try_into().ok()?)) });
    let (standing, life_of_asker) = match (kind, life) {
        (0, None) => (Standing::Empty, 0),
        (1, None) => (Standing::Promised(cluster), 0),
        (2, None) => (Standing::Member(cluster), 0),
        (3, Some(life)) => (Standing::Member(cluster), life),
        (4, None) => (Standing::Asks(cluster), 0),
        _ => return None,
    };
    Some(PeerReport { standing, life_of_asker })
}

#[cfg(test)]
mod tests {
    use super::{Bytes, BytesMut, PeerReport, Standing, put_told, read_told};

    #[test]
    fn what_a_node_is_told_comes_back_as_it_was_and_nothing_else_does() {
        let cluster = [7; 16];
        let standings = [
            (Standing::Empty, 0),
            (Standing::Promised(cluster), 0),
            (Standing::Member(cluster), 9),
            (Standing::Asks(cluster), 0),
        ];
        for (standing, life_of_asker) in standings {
            let (told, mut out) = (PeerReport { standing, life_of_asker }, BytesMut::new());
            put_told(&mut out, told);
            let bytes = out.freeze();
            assert_eq!(read_told(&bytes), Some(told));
            assert!((0..bytes.len()).all(|cut| read_told(&bytes.slice(..cut)).is_none()), "{standing:?}");
        }
        let of_before: Bytes = [2].into_iter().chain(cluster).collect();
        assert_eq!(read_told(&of_before).map(|told| told.life_of_asker), Some(0));
        let unknown: Bytes = [5].into_iter().chain(cluster).collect();
        assert_eq!(read_told(&unknown), None);
    }
}
