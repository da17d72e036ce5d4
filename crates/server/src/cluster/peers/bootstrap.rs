//! Cluster bootstrap, which runs before recovery: the node asks its peers for the state of their data directories.
//! `mortarmq_node::drive` decides the next step from their responses.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_node::NodeTable;
use mortarmq_node::drive::{
    DataState, Exclusion, ForeignData, PeerReport, Step, data_lost_message, find_as_peer, next_incarnation, next_step,
    next_step_to_join, persist_bootstrap, persist_readmission_request,
};
use mortarmq_storage::{Disk, Identity, IdentityState};
use mortarmq_types::NodeId;
use mortarmq_util::error_chain;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::handshake::{Lane, LocalNode};
use super::incoming::InboundState;
use super::outgoing::query::request_report;
use super::outgoing::{DialError, connect_to};
use super::startup_admin::WaitReason;

/// The reason why a node cannot join its cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The data directory does not belong to this node.
    #[error(transparent)]
    DataDir(ForeignData),
    /// The other nodes report that it is not part of their cluster.
    #[error(transparent)]
    Excluded(Exclusion),
    /// The node has used up its incarnation numbers.
    #[error("this node was readmitted too many times: no incarnation numbers are left")]
    IncarnationsExhausted,
    /// The system's random number generator failed.
    #[error("cannot read from the system's random number generator")]
    Random(#[source] io::Error),
}

/// Returns the identity of this node's data once the cluster exists. Until then, waits and reports which peers are missing.
/// A node without data asks to be admitted to a cluster that exists, and waits for that.
pub(super) async fn bootstrap(
    (disk, data_dir): (&dyn Disk, &Path),
    own: &LocalNode,
    gate: &InboundState,
    why: &WaitReason,
) -> Result<Identity, BootstrapError> {
    let found = || find_as_peer(disk, data_dir, own.node, &own.nodes).map_err(BootstrapError::DataDir);
    let mut identity = found()?;
    let mut logged = (None, Instant::now());
    loop {
        let (state, incarnation) = data_state(identity.as_ref());
        gate.publish(state);
        let others = own.directory.others(own.node);
        let (heard, failed) = match state {
            // An established node needs no reports from its peers.
            DataState::Established(_) => Default::default(),
            DataState::Empty | DataState::PendingBootstrap(_) => query_peers(own, state, &others).await,
            // The hello carries the incarnation that the node wants to be admitted as.
            DataState::AwaitingAdmission(_) => {
                query_peers(&LocalNode { incarnation, ..own.clone() }, state, &others).await
            }
        };
        let step = match founders(own) {
            [] => next_step_to_join((state, incarnation), &others, &heard),
            [_, ..] => next_step(own.node, (state, incarnation), &others, &heard),
        };
        if let Some(next) = execute_step(&step, (disk, data_dir), own, identity.as_ref())? {
            if matches!(step, Step::Begin(_)) {
                return Ok(next);
            }
            identity = Some(next);
            continue;
        }
        let text = reason(&step, own, &failed);
        why.set(&text);
        if logged.0.as_ref() != Some(&step) || logged.1.elapsed() > LOG_REPEAT_INTERVAL {
            let is_gone = matches!(step, Step::AwaitAdmission(_)) && !own.nodes.is_empty();
            if is_gone {
                tracing::warn!("{text}")
            } else {
                tracing::info!("{text}")
            }
            logged = (Some(step), Instant::now());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The nodes that founded the cluster or are about to; none if `peers` may list other nodes.
fn founders(own: &LocalNode) -> &[NodeId] {
    if own.directory.table().is_in_use() { &[] } else { &own.nodes }
}

/// Executes a step. Returns the node's identity afterward, or `None` if the node must keep waiting.
fn execute_step(
    step: &Step,
    (disk, data_dir): (&dyn Disk, &Path),
    own: &LocalNode,
    identity: Option<&Identity>,
) -> Result<Option<Identity>, BootstrapError> {
    let dir = |error| BootstrapError::DataDir(ForeignData::Identity(error));
    match (step, identity) {
        (Step::Begin(_), Some(identity)) => Ok(Some(identity.clone())),
        (Step::PersistBootstrap(cluster), _) => {
            let cluster = cluster.map_or_else(random_id, Ok).map_err(BootstrapError::Random)?;
            persist_bootstrap(disk, data_dir, own.node, &own.nodes, cluster).map(Some).map_err(BootstrapError::DataDir)
        }
        (Step::RequestAdmission { cluster, above }, identity) => {
            let random = getrandom::u32().map_err(|error| BootstrapError::Random(io::Error::other(error)))?;
            let incarnation = next_incarnation(*above, random).ok_or(BootstrapError::IncarnationsExhausted)?;
            tracing::info!(
                incarnation = incarnation,
                "this node has no data; asking to be admitted as a new incarnation"
            );
            let Some(mut identity) = identity.cloned() else {
                let asks =
                    persist_readmission_request(disk, data_dir, own.node, founders(own), (*cluster, incarnation));
                return asks.map(Some).map_err(BootstrapError::DataDir);
            };
            identity.ask_as(disk, data_dir, incarnation).map_err(dir)?;
            Ok(Some(identity))
        }
        (Step::Admitted, Some(identity)) => {
            let mut identity = identity.clone();
            if own.directory.table().without_replica(own.node) == Some(identity.incarnation) {
                identity.admit_without_replica(disk, data_dir).map_err(dir)?;
                tracing::info!(incarnation = identity.incarnation, "admitted without a replica");
            } else {
                identity.admit(disk, data_dir).map_err(dir)?;
                tracing::info!(incarnation = identity.incarnation, "admitted; catching up from peers");
            }
            Ok(Some(identity))
        }
        (Step::Stop(exclusion), _) => Err(BootstrapError::Excluded(*exclusion)),
        (Step::Wait(_) | Step::AwaitAdmission(_) | Step::Begin(_) | Step::Admitted, _) => Ok(None),
    }
}

/// Describes what the node is waiting for.
fn reason(step: &Step, own: &LocalNode, failed: &BTreeMap<NodeId, DialError>) -> String {
    let (node, table) = (own.node, own.directory.table());
    let is_listed = table.active().any(|(listed, _)| listed == node);
    let open = match step {
        Step::AwaitAdmission(_) if own.nodes.is_empty() || (table.is_in_use() && !is_listed) => {
            return format!(
                "this node has no data and waits to be admitted: mortarmq members add {node}, or if it is already a \
                 member, mortarmq members readmit {node}"
            );
        }
        Step::AwaitAdmission(member) => return data_lost_message(node, *member),
        Step::Wait(open) => open.as_slice(),
        Step::Begin(_) | Step::PersistBootstrap(_) | Step::RequestAdmission { .. } | Step::Admitted | Step::Stop(_) => {
            &[]
        }
    };
    let why = |node: &NodeId| failed.get(node).map_or_else(|| "not ready yet".to_owned(), |error| error_chain(error));
    let open: Vec<String> = open.iter().map(|node| format!("node {node} ({})", why(node))).collect();
    let rule = match founders(own) {
        [] => "this node can only join a running cluster",
        [_, ..] => "a new cluster starts only when all of its nodes are up",
    };
    format!("waiting for {}: {rule}", open.join(", "))
}

fn data_state(identity: Option<&Identity>) -> (DataState, u32) {
    let Some(identity) = identity else { return (DataState::Empty, 0) };
    let state = match identity.state {
        IdentityState::Promise => DataState::PendingBootstrap(identity.cluster_id),
        IdentityState::Asks => DataState::AwaitingAdmission(identity.cluster_id),
        IdentityState::Made | IdentityState::NoReplica => DataState::Established(identity.cluster_id),
    };
    (state, identity.incarnation)
}

fn random_id() -> io::Result<[u8; 16]> {
    let mut cluster = [0; 16];
    getrandom::fill(&mut cluster).map_err(io::Error::other)?;
    Ok(cluster)
}

/// Queries the state of every peer's data directory, and adopts their node tables. Returns the reports and the failures.
async fn query_peers(
    own: &LocalNode,
    state: DataState,
    others: &[NodeId],
) -> (BTreeMap<NodeId, PeerReport>, BTreeMap<NodeId, DialError>) {
    let mut queries = JoinSet::new();
    for node in others.iter().copied() {
        let own = own.clone();
        queries.spawn(async move { (node, query_peer(&own, node).await) });
    }
    let (mut heard, mut failed) = (BTreeMap::new(), BTreeMap::new());
    while let Some(response) = queries.join_next().await {
        match response.expect("a peer query neither panics nor is canceled") {
            (node, Ok((report, table))) => {
                if state.cluster().is_none_or(|cluster| report.state == DataState::Established(cluster)) {
                    own.directory.adopt(Arc::new(table));
                }
                heard.insert(node, report);
            }
            (node, Err(error)) => drop(failed.insert(node, error)),
        }
    }
    (heard, failed)
}

async fn query_peer(own: &LocalNode, node: NodeId) -> Result<(PeerReport, NodeTable), DialError> {
    let (stream, keys) = connect_to(own, node, Lane::Query).await?;
    Ok(request_report(stream, keys).await?)
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(10);
