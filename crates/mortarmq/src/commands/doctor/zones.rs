//! Checks that the loss of one zone leaves a majority.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::{BrokerStatus, ShardsView};

use super::Row;
use crate::admin::{Admin, Route};

/// Returns no rows unless a node has a zone.
pub(super) fn examine(admin: &Admin, broker: &BrokerStatus) -> Vec<Row> {
    let peers = broker.peers.iter().map(|peer| (peer.id, peer.link.as_ref().and_then(|link| link.zone.as_deref())));
    let zones: BTreeMap<u16, Option<&str>> = peers.chain([(broker.node_id, broker.zone.as_deref())]).collect();
    let names: BTreeSet<&str> = zones.values().flatten().copied().collect();
    let Some(first) = names.first() else { return Vec::new() };

    if let Some((node, _)) = zones.iter().find(|(_, zone)| zone.is_none()) {
        let detail = format!("node {node} has reported no zone, but other nodes have one");
        return vec![Row::finding(CHECK, detail, format!("mortarmq serve --zone NAME      (on node {node})"))];
    }
    if names.len() == 1 {
        return vec![Row::ok(CHECK, format!("all nodes are in zone {first}"))];
    }
    let Ok(view) = admin.get::<ShardsView>(Route { path: &["v1", "cluster", "shards"], query: &[] }) else {
        return vec![Row::unknown(CHECK, "the voters cannot be listed", "mortarmq members list")];
    };

    let mut rows = Vec::new();
    for shard in view.shards.iter().filter(|shard| shard.open && !shard.replicas.is_empty()) {
        let voters = shard.replicas.len();
        let whose = if view.shards.len() > 1 { format!("shard {}", shard.id) } else { "the cluster".to_owned() };

        for name in &names {
            let held = shard.replicas.iter().filter(|node| zones.get(node) == Some(&Some(name))).count();
            if 2 * held >= voters {
                let detail =
                    format!("zone {name} has {held} of the {voters} voters of {whose}, which stops if that zone fails");
                rows.push(Row::finding(CHECK, detail, remedy(shard.id)));
            }
        }
    }

    if rows.is_empty() {
        rows.push(Row::ok(CHECK, format!("any one of the {} zones can fail", names.len())));
    }
    rows
}

fn remedy(shard: u32) -> String {
    let command =
        if shard == 0 { "members replace OLD NEW".to_owned() } else { format!("shards move {shard} FROM TO") };
    format!("mortarmq {command}      (spread the voters over at least three zones)")
}

const CHECK: &str = "zones";
