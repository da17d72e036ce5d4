//! Replication metrics: per-follower series on the leader, and traffic sent to each peer on every node.

use mortarmq_types::{NodeId, ShardId};

use super::Scrape;
use super::series::Series;

/// Series for each follower; empty unless this node is a leader. Those of shard 0 have no label `shard`.
pub(super) fn series(scrape: &Scrape<'_>) -> Vec<Series> {
    let mut entries =
        Series::gauge("mortarmq_replication_lag_entries", "Log entries that a follower has not acknowledged");
    let mut bytes = Series::gauge("mortarmq_replication_lag_bytes", LAG_BYTES);
    let mut catching_up = Series::gauge("mortarmq_replication_catching_up", CATCHING_UP);
    let mut silent = Series::gauge("mortarmq_replication_silent_seconds", "Seconds since a follower last responded");

    let of_shard_0 = scrape.broker.peers.iter().map(|peer| (ShardId::ZERO, peer));
    for (id, peer) in of_shard_0.chain(scrape.shard_peers.iter().map(|(id, peer)| (*id, peer))) {
        let Some(follower) = &peer.replication else { continue };
        let node = peer.id.to_string();
        let shard = id.to_string();
        let mut labels = vec![("peer", node.as_str())];
        labels.extend((id != ShardId::ZERO).then_some(("shard", shard.as_str())));

        entries.add(&labels, follower.lag_entries);
        if let Some(lag_bytes) = follower.lag_bytes {
            bytes.add(&labels, lag_bytes);
        }
        catching_up.add(&labels, u64::from(follower.lag_bytes.is_none()));
        // For a follower that has never responded, report this node's uptime.
        silent.add(&labels, follower.silent_ms.map_or(scrape.broker.uptime_s, |ms| ms / 1000));
    }
    vec![entries, bytes, catching_up, silent]
}

/// Bytes sent to each peer. Followers report it too, because they respond to the leader.
pub(super) fn sent(peers: &[(NodeId, u64)]) -> Series {
    let mut sent = Series::counter("mortarmq_peer_sent_bytes", SENT);
    for (node, bytes) in peers {
        sent.add(&[("peer", &node.to_string())], *bytes);
    }
    sent
}

const SENT: &str = "Bytes sent on the links to a peer, including framing and MACs";
const LAG_BYTES: &str =
    "Log bytes that a follower lacks; absent when it is further behind than the leader's in-memory log";
const CATCHING_UP: &str =
    "1 while a follower is further behind than the leader's in-memory log and catches up from disk";
