//! Finds the peers that have another cluster's data. Links cannot, because they reach only this cluster's members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_node::ForeignPeer;
use mortarmq_node::drive::DataState;
use mortarmq_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connect;
use super::query::request_report;
use crate::cluster::peers::handshake::{Lane, LocalNode};
use crate::cluster::peers::status::PeerStatuses;
use crate::runtime::threads::AbortOnPanic;

/// Probes the peers until the process ends.
pub(crate) async fn run(own: LocalNode, statuses: Arc<PeerStatuses>) {
    let _guard = AbortOnPanic;
    loop {
        sleep(INTERVAL).await;
        probe_all(&own, &statuses).await;
    }
}

/// Probes every listed node to which no link is up, and records the result.
pub(crate) async fn probe_all(own: &LocalNode, statuses: &PeerStatuses) {
    let mut probes = JoinSet::new();
    for (node, _) in own.directory.addresses() {
        if node != own.node && statuses.status(node).is_none_or(|link| !link.up) {
            let probe = timeout(PROBE_TIMEOUT, data_state(own.clone(), node));
            probes.spawn(async move { (node, probe.await.ok().flatten()) });
        }
    }

    let before = statuses.findings().foreign;
    let mut foreign = BTreeMap::new();
    while let Some(joined) = probes.join_next().await {
        // A probe is canceled only when the runtime shuts down.
        let Ok((node, state)) = joined else { return };
        let is_foreign = match state {
            Some(state) => matches!(state, DataState::Established(cluster) if Some(cluster) != own.cluster),
            None => before.contains_key(&node),
        };
        if !is_foreign {
            continue;
        }

        if !before.contains_key(&node) {
            tracing::warn!(peer = %node, "the peer belongs to another cluster");
        }
        let is_configured = own.directory.configured_ids().contains(&node);
        foreign.insert(node, ForeignPeer { is_configured, is_reachable: state.is_some() });
    }

    statuses.set_foreign(foreign);
}

async fn data_state(own: LocalNode, node: NodeId) -> Option<DataState> {
    // An incarnation would request admission, and founders would be compared with the other cluster's.
    let own = LocalNode { incarnation: 0, nodes: Vec::new(), ..own };

    for dial in own.directory.probe_dials(node) {
        if let Ok((stream, keys)) = connect(&own, &dial, Lane::Query).await {
            return request_report(stream, keys).await.ok().map(|(report, _)| report.state);
        }
    }
    None
}

const INTERVAL: Duration = Duration::from_millis(500);
/// Includes the DNS lookup, which has no limit of its own.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
