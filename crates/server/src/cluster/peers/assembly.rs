//! Cluster bootstrap, which runs before recovery: the node asks its peers for the state of their data directories.
//! `mortarmq_node::drive` decides the next step from their responses.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_node::drive::{
    ForeignData, Outsider, PeerReport, Standing, Step, ask_to_return, data_gone, find_as_peer, next_life, next_step,
    promise,
};
use mortarmq_storage::{Disk, Identity, IdentityState};
use mortarmq_transport::mac::{MacReader, MacWriter, read_length, read_payload};
use mortarmq_types::NodeId;
use mortarmq_util::error_chain;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::handshake::{Lane, OwnSide};
use super::incoming::Gate;
use super::outgoing::{Dial, DialError, connect};
use super::report::read_told;
use super::startup_admin::Why;

/// The reason why a node cannot join its cluster.
#[derive(Debug, thiserror::Error)]
pub enum AssemblyError {
    /// The data directory does not belong to this node.
    #[error(transparent)]
    Folder(ForeignData),
    /// The other nodes report that it is not part of their cluster.
    #[error(transparent)]
    Outsider(Outsider),
    /// The node has used up its incarnation numbers.
    #[error("this node was readmitted too many times: no incarnation numbers are left")]
    NoLifeLeft,
    /// The system's random number generator failed.
    #[error("cannot read from the system's random number generator")]
    Random(#[source] io::Error),
}

/// Returns the identity of this node's data once the cluster exists. Until then, waits and reports which peers are missing.
/// A node that has lost its data requests readmission and waits for it.
pub(super) async fn assemble(
    (disk, data_dir): (&dyn Disk, &Path),
    own: &OwnSide,
    others: &[Dial],
    gate: &Gate,
    why: &Why,
) -> Result<Identity, AssemblyError> {
    let found = || find_as_peer(disk, data_dir, own.node, &own.nodes).map_err(AssemblyError::Folder);
    let mut identity = found()?;
    let nodes: Vec<NodeId> = others.iter().map(|dial| dial.node).collect();
    let mut said = (None, Instant::now());
    loop {
        let (standing, life) = standing(identity.as_ref());
        gate.show(standing);
        let (heard, failed) = match standing {
            // An established node needs no reports from its peers.
            Standing::Member(_) => Default::default(),
            Standing::Empty | Standing::Promised(_) => ask_all(own, others).await,
            // The hello carries the incarnation that the node wants to be readmitted as.
            Standing::Asks(_) => ask_all(&OwnSide { incarnation: life, ..own.clone() }, others).await,
        };
        let step = next_step(own.node, (standing, life), &nodes, &heard);
        if let Some(next) = go_on(&step, (disk, data_dir), own, identity.as_ref())? {
            if matches!(step, Step::Begin(_)) {
                return Ok(next);
            }
            identity = Some(next);
            continue;
        }
        if said.0.as_ref() != Some(&step) || said.1.elapsed() > SAY_AGAIN {
            let is_gone = matches!(step, Step::Outside(_));
            let text = reason(&step, own.node, &failed);
            if is_gone {
                tracing::warn!("{text}")
            } else {
                tracing::info!("{text}")
            }
            why.say(&text);
            said = (Some(step), Instant::now());
        }
        sleep(ASK_PAUSE).await;
    }
}

/// Executes a step. Returns the node's identity afterward, or `None` if the node must keep waiting.
fn go_on(
    step: &Step,
    (disk, data_dir): (&dyn Disk, &Path),
    own: &OwnSide,
    identity: Option<&Identity>,
) -> Result<Option<Identity>, AssemblyError> {
    let folder = |error| AssemblyError::Folder(ForeignData::Identity(error));
    match (step, identity) {
        (Step::Begin(_), Some(identity)) => Ok(Some(identity.clone())),
        (Step::Promise(cluster), _) => {
            let cluster = cluster.map_or_else(draw, Ok).map_err(AssemblyError::Random)?;
            promise(disk, data_dir, own.node, &own.nodes, cluster).map(Some).map_err(AssemblyError::Folder)
        }
        (Step::Ask { cluster, above }, identity) => {
            let random = getrandom::u32().map_err(|error| AssemblyError::Random(io::Error::other(error)))?;
            let life = next_life(*above, random).ok_or(AssemblyError::NoLifeLeft)?;
            tracing::info!(incarnation = life, "this node has no data; requesting readmission as a new incarnation");
            let Some(mut identity) = identity.cloned() else {
                let asks = ask_to_return(disk, data_dir, own.node, &own.nodes, (*cluster, life));
                return asks.map(Some).map_err(AssemblyError::Folder);
            };
            identity.ask_as(disk, data_dir, life).map_err(folder)?;
            Ok(Some(identity))
        }
        (Step::Admitted, Some(identity)) => {
            let mut identity = identity.clone();
            identity.admit(disk, data_dir).map_err(folder)?;
            tracing::info!(incarnation = identity.incarnation, "readmitted; catching up from peers");
            Ok(Some(identity))
        }
        (Step::Stop(outsider), _) => Err(AssemblyError::Outsider(*outsider)),
        (Step::Wait(_) | Step::Outside(_) | Step::Begin(_) | Step::Admitted, _) => Ok(None),
    }
}

/// Describes what the node is waiting for.
fn reason(step: &Step, node: NodeId, failed: &BTreeMap<NodeId, DialError>) -> String {
    let open = match step {
        Step::Outside(member) => return data_gone(node, *member),
        Step::Wait(open) => open.as_slice(),
        Step::Begin(_) | Step::Promise(_) | Step::Ask { .. } | Step::Admitted | Step::Stop(_) => &[],
    };
    let why = |node: &NodeId| failed.get(node).map_or_else(|| "not ready yet".to_owned(), |error| error_chain(error));
    let open: Vec<String> = open.iter().map(|node| format!("node {node} ({})", why(node))).collect();
    format!("waiting for {}: a new cluster starts only when all of its nodes are up", open.join(", "))
}

fn standing(identity: Option<&Identity>) -> (Standing, u32) {
    let Some(identity) = identity else { return (Standing::Empty, 0) };
    let standing = match identity.state {
        IdentityState::Promise => Standing::Promised(identity.cluster_id),
        IdentityState::Asks => Standing::Asks(identity.cluster_id),
        IdentityState::Made => Standing::Member(identity.cluster_id),
    };
    (standing, identity.incarnation)
}

fn draw() -> io::Result<[u8; 16]> {
    let mut cluster = [0; 16];
    getrandom::fill(&mut cluster).map_err(io::Error::other)?;
    Ok(cluster)
}

/// Queries the state of every peer's data directory. Returns the reports and the failures.
async fn ask_all(own: &OwnSide, others: &[Dial]) -> (BTreeMap<NodeId, PeerReport>, BTreeMap<NodeId, DialError>) {
    let mut asked = JoinSet::new();
    for dial in others {
        let (own, dial) = (own.clone(), dial.clone());
        asked.spawn(async move { (dial.node, ask(&own, &dial).await) });
    }
    let (mut heard, mut failed) = (BTreeMap::new(), BTreeMap::new());
    while let Some(answer) = asked.join_next().await {
        match answer.expect("a peer query neither panics nor is canceled") {
            (node, Ok(told)) => drop(heard.insert(node, told)),
            (node, Err(error)) => drop(failed.insert(node, error)),
        }
    }
    (heard, failed)
}

async fn ask(own: &OwnSide, dial: &Dial) -> Result<PeerReport, DialError> {
    let (mut stream, keys) = connect(own, dial, Lane::Ask).await?;
    let asked = async {
        let mut out = BytesMut::new();
        MacWriter::new(&keys.of_dialler).seal(&mut out, |_| ());
        stream.write_all(&out).await?;
        stream.flush().await?;
        let mut opener = MacReader::new(&keys.of_listener);
        let length = read_length(&mut stream).await?.min(ANSWER_MAX);
        let answer = read_payload(&mut stream, &mut opener, length).await?;
        read_told(&answer).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "unrecognized response"))
    };
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response"));
    Ok(timeout(ANSWER_TIME, asked).await.unwrap_or_else(late)?)
}

const ASK_PAUSE: Duration = Duration::from_millis(100);
const SAY_AGAIN: Duration = Duration::from_secs(10);
const ANSWER_TIME: Duration = Duration::from_secs(1);
const ANSWER_MAX: usize = 64;
