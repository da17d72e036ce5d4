//! Nodes as child processes.
//!
//! A [`Process`] is one run of a server. A [`Node`] is a data directory with the addresses and flags to start it again and again, and
//! a [`Cluster`] is nodes that know each other. A [`Reservation`] of ports keeps clusters apart, even those of different processes.

mod node;
mod ports;
mod process;

use std::time::Duration;

use mortarmq_admin_api::LeaderView;

pub use node::{Node, command};
pub use ports::{Addresses, Reservation};
pub use process::{Process, StartError, log_tail};

/// Nodes that know each other. Dropping it stops them.
pub struct Cluster {
    /// The nodes, indexed by id, including those that are down.
    pub nodes: Vec<Node>,
}

impl Cluster {
    /// Makes the nodes members of one cluster, starts them and waits until all are ready.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start(mut nodes: Vec<Node>, secret: &str) -> Result<Self, StartError> {
        let members: Vec<Addresses> = nodes.iter().map(|node| node.listen.clone()).collect();
        for (id, node) in nodes.iter_mut().enumerate() {
            node.set_membership(id, &members, secret);
        }

        start_together(&mut nodes)?;
        Ok(Self { nodes })
    }

    /// Returns the leader and its epoch, if there is one. The nodes must not require credentials.
    pub fn leadership(&self) -> Option<(usize, u64)> {
        self.nodes.iter().enumerate().find_map(|(id, node)| {
            let url = format!("{}/v1/cluster/leader", node.admin_addr);
            let view: LeaderView = agent(RESPONSE_LIMIT).get(url).call().ok()?.body_mut().read_json().ok()?;
            // A node that names itself has just heard from a majority.
            (view.leader_id.map(usize::from) == Some(id)).then_some((id, view.leader_epoch))
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Signal all nodes first, so that they shut down in parallel.
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            node.process().begin_shutdown();
        }
    }
}

/// Starts all nodes before it waits for any, because no node of a new cluster is ready until it has found the others.
///
/// # Errors
/// As [`Node::start`].
pub fn start_together<'a>(nodes: impl IntoIterator<Item = &'a mut Node>) -> Result<(), StartError> {
    let mut nodes = Vec::from_iter(nodes);
    for node in &mut nodes {
        node.spawn()?;
    }
    for node in nodes {
        node.wait_until_ready()?;
    }
    Ok(())
}

/// Creates an HTTP client that returns responses of any status. The nodes are local, so it ignores any proxy.
pub fn agent(timeout: Duration) -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(timeout)).http_status_as_error(false);
    config.proxy(None).build().new_agent()
}

/// Longer than a node waits for a majority.
const RESPONSE_LIMIT: Duration = Duration::from_secs(20);
