//! Runs this binary as a child process: the temporary nodes of `bench`, `soak` and `demo`, and the baseline servers of `bench`.

use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use mortarmq_testbed::cluster::{Cluster, Node, Process, Reservation, StartError, command};

use crate::errors::Failure;
use crate::tokens::random_text;

/// Starts a node on free ports and waits until it is ready.
pub(crate) fn start_node(data_dir: &Path) -> Result<Node, Failure> {
    let mut node = temporary_node(data_dir)?;
    node.start()?;
    Ok(node)
}

/// Starts three nodes under `folder` and waits until they are ready.
pub(crate) fn start_cluster(folder: &Path) -> Result<Cluster, Failure> {
    let nodes = (0..NODES).map(|id| temporary_node(&folder.join(format!("node{id}"))));
    Ok(Cluster::start(nodes.collect::<Result<_, _>>()?, &random_text::<24>()?)?)
}

/// Starts a baseline server in its own directory and waits until it is ready. `followers` must already be running.
pub(crate) fn start_baseline(kind: &str, folder: &Path, followers: &[Process]) -> Result<Process, Failure> {
    std::fs::create_dir_all(folder).map_err(StartError::Spawn)?;

    let mut command = command(binary()?);
    // The server exits when its stdin closes.
    command.args(["bench-floor", "--kind", kind, "--folder"]).arg(folder).stdin(Stdio::piped());
    for follower in followers {
        command.args(["--follower", follower.banner_value("client")]);
    }

    let process = Process::spawn(command, folder.with_extension("log"), GRACE_PERIOD)?;
    process.wait_until_ready()?;
    Ok(process)
}

/// Parses a node count.
pub(crate) fn one_or_three(text: &str) -> Result<u16, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        _ => Err("expected 1 or 3".to_owned()),
    }
}

/// The path of this binary.
pub(crate) fn binary() -> Result<PathBuf, StartError> {
    std::env::current_exe().map_err(StartError::Spawn)
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        let remedy = match error {
            StartError::NoPorts => "stop programs that use many ports, then retry",
            StartError::Spawn(_) => "check the temporary directory and the mortarmq binary",
            StartError::NotReady(_) => "check for a full disk or a shortage of ports, then retry",
        };
        Self::local(error.to_string(), remedy)
    }
}

fn temporary_node(data_dir: &Path) -> Result<Node, StartError> {
    // The ports are never released, because a client may outlive its node and keep reconnecting.
    let listen = ManuallyDrop::new(Reservation::default()).addresses()?;

    let mut node = Node::new(&binary()?, data_dir, listen);
    node.grace_period = GRACE_PERIOD;
    node.add_flags(&["--dev", "--listen-sqs", "127.0.0.1:0", "--listen-amqp", "off"]);
    // `bench` has thousands of waiting consumers, all with one identity.
    node.add_flags(&["--max-consumes-per-identity", "4096"]);
    // The directory is temporary and may be in memory, so do not reserve disk space.
    node.add_flags(&["--disk-reserve-bytes", "0"]);
    Ok(node)
}

/// The smallest cluster that keeps a majority after losing one node.
pub(crate) const NODES: usize = 3;
/// Longer than a graceful shutdown, which closes the journal and so leaves the directory fit for inspection.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
