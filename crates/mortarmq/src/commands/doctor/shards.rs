//! Checks that every shard has a leader, and that no family keeps the shards from sharing the load.

use mortarmq_admin_api::{NodeList, PlanSteps, RebalanceRequest, ShardView, ShardsView};

use super::Row;
use crate::admin::{Admin, Route};

/// The nodes that run with an empty data directory, and wait for their readmission.
pub(super) fn nodes_without_data(admin: &Admin) -> Vec<u16> {
    let Some(nodes) = admin.get_current::<NodeList>(Route { path: &["v1", "cluster", "members"], query: &[] }) else {
        return Vec::new();
    };
    nodes.asking.iter().map(|node| node.id).filter(|id| nodes.members.iter().any(|member| member.id == *id)).collect()
}

/// Returns no rows for a cluster with one shard.
pub(super) fn examine(admin: &Admin) -> Vec<Row> {
    let view: ShardsView = admin.get(Route { path: &["v1", "cluster", "shards"], query: &[] }).unwrap_or_default();
    if view.shards.len() < 2 {
        return Vec::new();
    }

    let mut rows: Vec<_> = view.shards.iter().filter(|shard| shard.leader_id.is_none()).map(leaderless).collect();
    if rows.is_empty() && view.shards.iter().all(|shard| shard.missing_replicas == 0) {
        rows.push(Row::ok(CHECK, format!("all {} shards have their replicas", view.shards.len())));
    }
    if view.shards.iter().all(|shard| shard.leader_id.is_some()) {
        rows.extend(large_families(admin));
    }
    rows
}

fn leaderless(shard: &ShardView) -> Row {
    let command = "mortarmq shards list      (start its nodes; see RB-9 in docs/operating/runbooks)";
    Row::finding(CHECK, format!("shard {} has no leader", shard.id), command)
}

/// Returns no rows for a caller who is no admin.
fn large_families(admin: &Admin) -> Vec<Row> {
    let route = Route { path: &["v1", "cluster", "shards", "rebalance"], query: &[] };
    let plan: PlanSteps =
        admin.post(route, &serde_json::json!(RebalanceRequest { dry_run: true }), "").unwrap_or_default();

    let remedy =
        "mortarmq shards rebalance      (once the topics use several exchanges; see docs/operating/scaling.md)";
    let large = plan.large_families.iter().filter(|family| family.topics >= TOPICS_MIN);
    large.map(|family| Row::warning("families", family.to_string(), remedy)).collect()
}

const CHECK: &str = "shards";
/// A smaller family is usually one queue with its helpers, which nobody could split.
const TOPICS_MIN: u64 = 4;
