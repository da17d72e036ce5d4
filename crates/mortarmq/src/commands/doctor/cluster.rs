//! Checks of the other cluster nodes, as reported by the queried node.

use mortarmq_admin_api::{BrokerStatus, LinkStatus, PeerStatus};

use super::Row;
use crate::commands::broker::describe_peer;

/// Returns the results of the cluster checks; empty for a single node.
pub(super) fn examine(broker: &BrokerStatus, without_data: &[u16]) -> Vec<Row> {
    if broker.peers.is_empty() {
        return Vec::new();
    }
    let mut rows: Vec<Row> = broker.peers.iter().map(|peer| reached(peer, without_data)).collect();
    let known: Vec<(u16, &LinkStatus)> =
        broker.peers.iter().filter_map(|peer| Some((peer.id, peer.link.as_ref()?))).collect();
    rows.push(peer_tables(&known));
    rows.push(clocks(&known));
    rows.push(devices(&known));
    rows.push(versions(broker, &known));
    rows.extend(broker.peers.iter().filter_map(follows));
    rows
}

fn reached(peer: &PeerStatus, without_data: &[u16]) -> Row {
    const CHECK: &str = "peer";
    let node = peer.id;
    let Some(link) = &peer.link else {
        return Row::unknown(CHECK, format!("no link status for node {node}"), "mortarmq broker status");
    };
    if link.up {
        return Row::ok(CHECK, format!("node {node} at {}: connected", link.address));
    }
    if without_data.contains(&node) {
        return Row::finding(
            CHECK,
            format!("node {node} runs, but has lost its data"),
            format!("mortarmq members readmit {node}"),
        );
    }
    let why = link.error.as_deref().unwrap_or("no connection has been attempted yet");
    Row::finding(
        CHECK,
        format!("node {node} at {} is unreachable: {why}", link.address),
        format!(
            "mortarmq serve      (start node {node}, or check its listen_peer, its entry in peers and the firewall)"
        ),
    )
}

fn peer_tables(known: &[(u16, &LinkStatus)]) -> Row {
    const CHECK: &str = "peer_tables";
    match nodes(known, |link| link.same_peers == Some(false)) {
        Some(other) => Row::finding(
            CHECK,
            format!(
                "peers has different addresses or a different order on {other}, and a node that loses its data relies on it"
            ),
            "mortarmq config show      (on each node; make peers identical, then send the nodes SIGHUP)",
        ),
        None => said(known, Row::ok(CHECK, "peers is identical on all reporting nodes")),
    }
}

fn clocks(known: &[(u16, &LinkStatus)]) -> Row {
    const CHECK: &str = "clocks";
    let apart = |link: &LinkStatus| link.clock_ahead_ms.unwrap_or(0).unsigned_abs();
    match nodes(known, |link| apart(link) > CLOCK_MS_MAX) {
        Some(_) => {
            let far = known.iter().filter(|(_, link)| apart(link) > CLOCK_MS_MAX);
            let told: Vec<String> = far
                .map(|(node, link)| {
                    let side = if link.clock_ahead_ms.unwrap_or(0) < 0 { "behind" } else { "ahead" };
                    format!("node {node} is {:.1} s {side}", seconds(apart(link)))
                })
                .collect();
            Row::finding(
                CHECK,
                format!(
                    "relative to this node, {}: message timestamps, traces and seeks by time will disagree",
                    told.join(", ")
                ),
                "timedatectl      (on each node; synchronize the clocks with NTP or chrony)",
            )
        }
        None => said(known, Row::ok(CHECK, format!("all reporting nodes are within {} ms of this node", CLOCK_MS_MAX))),
    }
}

fn devices(known: &[(u16, &LinkStatus)]) -> Row {
    const CHECK: &str = "devices";
    match nodes(known, |link| link.same_device == Some(true)) {
        Some(other) => Row::finding(
            CHECK,
            format!("{other} {} on the same device as this node: one disk failure affects them all", keeps(&other)),
            "mortarmq serve --data-dir DIR      (give each node its own disk, ideally its own machine)",
        ),
        None => said(known, Row::ok(CHECK, "no reporting node shares a device with this node")),
    }
}

fn versions(broker: &BrokerStatus, known: &[(u16, &LinkStatus)]) -> Row {
    const CHECK: &str = "versions";
    let ours = &broker.version;
    let in_force = broker.apply_version.map(|version| format!("; apply_version is {version}")).unwrap_or_default();
    let blockers = broker.upgrade_blockers();
    if blockers.is_empty() {
        return said(known, Row::ok(CHECK, format!("all reporting nodes run {ours}{in_force}")));
    }

    let mut releases = vec![format!("this node runs {ours}")];
    releases.extend(broker.releases().iter().skip(1).map(|(node, release)| format!("node {node} runs {release}")));
    Row::finding(
        CHECK,
        format!("{}{in_force}; new features stay off: {}", releases.join(", "), blockers.join("; ")),
        "mortarmq version      (upgrade the nodes one at a time; see docs/operating/upgrading.md)",
    )
}

fn follows(peer: &PeerStatus) -> Option<Row> {
    const CHECK: &str = "replication";
    let follower = peer.replication.as_ref()?;
    Some(match follower.state.as_str() {
        "current" => Row::ok(CHECK, describe_peer(peer)),
        _ => Row::finding(
            CHECK,
            describe_peer(peer),
            "mortarmq broker status      (see RB-1 and RB-5 in docs/operating/runbooks)",
        ),
    })
}

fn keeps(nodes: &str) -> &'static str {
    if nodes.contains(" and ") { "keep their data" } else { "keeps its data" }
}

/// Returns `row`, or an `unknown` row if no peer has reported its status.
fn said(known: &[(u16, &LinkStatus)], row: Row) -> Row {
    if known.iter().any(|(_, link)| link.same_peers.is_some()) {
        return row;
    }
    Row::unknown(
        row.check,
        "no peer has reported its status yet",
        "mortarmq doctor      (retry shortly, against the leader)",
    )
}

/// Lists the nodes whose link matches a predicate, as "node 1 and node 2".
fn nodes(known: &[(u16, &LinkStatus)], is: impl Fn(&LinkStatus) -> bool) -> Option<String> {
    let found: Vec<String> =
        known.iter().filter(|(_, link)| is(link)).map(|(node, _)| format!("node {node}")).collect();
    (!found.is_empty()).then(|| found.join(" and "))
}

#[expect(clippy::cast_precision_loss, reason = "only one decimal is shown")]
const fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

/// The largest tolerated clock skew. It exceeds both the skew of synchronized clocks and a heartbeat's transit time.
const CLOCK_MS_MAX: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::examine;
    use crate::commands::doctor::State;
    use mortarmq_admin_api::BrokerStatus;

    fn broker(peers: serde_json::Value) -> BrokerStatus {
        let told = serde_json::json!({"node_id": 0, "uptime_s": 1, "connections": 0, "version": "1.0.0",
            "quorum_state": 0, "role": "leader", "leader_id": 0, "peers": peers});
        serde_json::from_value(told).expect("whole")
    }

    fn link(changes: &serde_json::Value) -> serde_json::Value {
        let mut link = serde_json::json!({"address": "b:7189", "up": true, "version": "1.0.0", "clock_ahead_ms": -900,
            "same_peers": true, "same_device": false});
        for (key, value) in changes.as_object().expect("an object") {
            link[key] = value.clone();
        }
        link
    }

    /// Returns the findings for a two-node cluster whose link status has the given changes.
    fn findings(changes: &serde_json::Value, state: &str) -> Vec<(&'static str, String)> {
        let replication = serde_json::json!({"state": state, "lag_entries": 7, "lag_bytes": 2048, "silent_ms": 50});
        let peers = serde_json::json!([{"id": 1, "link": link(changes), "replication": replication}]);
        let rows = examine(&broker(peers), &[]).into_iter().filter(|row| row.state == State::Finding);
        rows.map(|row| (row.check, format!("{} | {}", row.detail, row.command.expect("each says what to type"))))
            .collect()
    }

    #[test]
    fn a_node_that_is_alone_has_no_rows_and_a_cluster_that_is_well_no_findings() {
        assert_eq!(examine(&broker(serde_json::json!([])), &[]), []);
        assert_eq!(findings(&serde_json::json!({}), "current"), []);
    }

    #[test]
    fn each_thing_that_will_hurt_is_one_finding_that_names_the_node_and_what_to_do() {
        let down = serde_json::json!({"up": false, "error": "nobody answers: refused"});
        for (changes, state, check, said) in [
            (down, "current", "peer", "node 1 at b:7189 is unreachable: nobody answers: refused"),
            (
                serde_json::json!({"same_peers": false}),
                "current",
                "peer_tables",
                "different addresses or a different order on node 1",
            ),
            (serde_json::json!({"clock_ahead_ms": -1001}), "current", "clocks", "node 1 is 1.0 s behind"),
            (serde_json::json!({"clock_ahead_ms": 7300}), "current", "clocks", "node 1 is 7.3 s ahead"),
            (
                serde_json::json!({"same_device": true}),
                "current",
                "devices",
                "node 1 keeps its data on the same device",
            ),
            (serde_json::json!({"version": "1.0.1"}), "current", "versions", "this node runs 1.0.0, node 1 runs 1.0.1"),
            (serde_json::json!({}), "silent", "replication", "node 1 (follower): silent, 7 entries (2 KiB) behind"),
        ] {
            let found = findings(&changes, state);
            assert!(found.len() == 1 && found[0].0 == check && found[0].1.contains(said), "{check}: {found:?}");
        }
    }

    #[test]
    fn outdated_node_is_named() {
        for (changes, expected) in [
            (serde_json::json!({"version": "0.5.0"}), "node 1 runs 0.5.0 and is not upgraded to 1.0.0"),
            (serde_json::json!({"version": "1.10.0"}), "node 0 runs 1.0.0 and is not upgraded to 1.10.0"),
        ] {
            let found = findings(&changes, "current");
            assert!(found[0].1.contains(expected), "{found:?}");
        }
    }

    #[test]
    fn what_nobody_has_said_is_no_all_clear() {
        let nothing =
            serde_json::json!({"version": null, "clock_ahead_ms": null, "same_peers": null, "same_device": null});
        let rows = examine(&broker(serde_json::json!([{"id": 1, "link": link(&nothing)}])), &[]);
        let unknown: Vec<&str> = rows.iter().filter(|row| row.state == State::Unknown).map(|row| row.check).collect();
        assert_eq!(unknown, ["peer_tables", "clocks", "devices", "versions"]);
    }
}
