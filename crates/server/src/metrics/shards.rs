//! The leaders of the shards and the moves between them. A cluster with one shard has none of these series.

use super::Scrape;
use super::series::Series;

pub(super) fn series(scrape: &Scrape<'_>) -> Vec<Series> {
    if scrape.shard_leaders.len() < 2 {
        return Vec::new();
    }

    let help =
        "1 if this node hears from a leader of the shard; every node of a cluster with several shards exports it";
    let mut has_leader = Series::gauge("mortarmq_shard_has_leader", help);
    for (shard, leader) in scrape.shard_leaders {
        has_leader.add(&[("shard", &shard.to_string())], leader.is_some().into());
    }

    let help = "Working replicas that the shard lacks; its leader exports it in a cluster with several shards";
    let mut missing = Series::gauge("mortarmq_shard_missing_replicas", help);
    for shard in scrape.led_shards {
        missing.add(&[("shard", &shard.id.to_string())], shard.missing_replicas.into());
    }

    let mut copied =
        Series::gauge("mortarmq_move_copied_bytes", "Bytes that a running move has copied out of the shard");
    let mut size = Series::gauge("mortarmq_move_size_bytes", "Estimate of all bytes that a running move must copy");
    for found in scrape.moves {
        let labels = [("move", &*found.id.to_string()), ("shard", &*found.from.to_string())];
        copied.add(&labels, found.copied_bytes);
        size.add(&labels, found.total_bytes);
    }
    vec![has_leader, missing, copied, size]
}
