//! Nodes as child processes.
//!
//! A [`Process`] is one run of a server. A [`Node`] is a data directory with the addresses and flags to start it again and again, and
//! a [`Cluster`] is nodes that know each other. [`ports`] keeps clusters apart, even those of different processes.

mod node;
pub mod ports;
mod process;

use std::borrow::BorrowMut;
use std::time::Duration;

use mortarmq_admin_api::LeaderView;
use serde_json::{Value, json};

pub use node::{Node, command};
pub use ports::Addresses;
pub use process::{Process, StartError, log_tail};

/// Nodes that know each other. Dropping it stops them. `N` lets a caller give the nodes methods of its own.
pub struct Cluster<N: BorrowMut<Node> = Node> {
    /// The nodes, indexed by id, including those that are down.
    pub nodes: Vec<N>,
}

impl<N: BorrowMut<Node>> Cluster<N> {
    /// Makes the nodes members of one cluster, without starting them. A single node runs without peers.
    pub fn new(mut nodes: Vec<N>, secret: &str) -> Self {
        let addresses: Vec<Addresses> = nodes.iter().map(|node| node.borrow().listen.clone()).collect();
        if nodes.len() > 1 {
            for (id, node) in nodes.iter_mut().enumerate() {
                node.borrow_mut().set_membership(id, &addresses, secret);
            }
        }
        Self { nodes }
    }

    /// Starts the nodes that are down, and waits until all are ready.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start(&mut self) -> Result<(), StartError> {
        // No node of a new cluster becomes ready before it has found the others.
        for node in self.nodes.iter_mut().map(N::borrow_mut) {
            if !node.is_running() {
                node.spawn()?;
            }
        }

        for node in &mut self.nodes {
            node.borrow_mut().wait_until_ready()?;
        }
        Ok(())
    }

    /// The running nodes with their ids.
    pub fn running(&self) -> impl Iterator<Item = (usize, &N)> {
        self.nodes.iter().enumerate().filter(|(_, node)| N::borrow(node).is_running())
    }

    /// Returns the leader and its epoch, if there is one. The nodes must not require credentials.
    pub fn leadership(&self) -> Option<(usize, u64)> {
        self.running().find_map(|(id, node)| {
            let url = format!("{}/v1/cluster/leader", node.borrow().admin_addr);
            let view: LeaderView = agent(RESPONSE_LIMIT).get(url).call().ok()?.body_mut().read_json().ok()?;
            // A node that names itself has just heard from a majority.
            (view.leader_id.map(usize::from) == Some(id)).then_some((id, view.leader_epoch))
        })
    }

    /// Every node's client address, separated by commas.
    pub fn servers(&self) -> String {
        self.nodes.iter().map(|node| node.borrow().client_addr.as_str()).collect::<Vec<_>>().join(",")
    }
}

impl<N: BorrowMut<Node>> Drop for Cluster<N> {
    fn drop(&mut self) {
        // Signal all nodes first, so that they shut down in parallel.
        for (_, node) in self.running() {
            node.borrow().process().begin_shutdown();
        }
    }
}

/// Builds the `peers` setting from node ids and the addresses at which to reach those nodes.
pub fn peers<'a>(members: impl Iterator<Item = (usize, &'a Addresses)>) -> Value {
    members.map(|(id, at)| json!({"id": id, "peer": at.peer, "client": at.client, "http": at.http})).collect()
}

/// Creates an HTTP client that returns responses of any status. The nodes are local, so it ignores any proxy.
pub fn agent(timeout: Duration) -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(timeout)).http_status_as_error(false);
    config.proxy(None).build().new_agent()
}

/// Longer than a node waits for a majority.
const RESPONSE_LIMIT: Duration = Duration::from_secs(30);
