//! Brokers in a temporary directory, and ways to query them and wait for them.

use std::path::PathBuf;
use std::time::Duration;

use mortarmq_admin_api::BalanceView;
use mortarmq_testbed::cluster::{Addresses, agent, start_together};
use tempfile::TempDir;

use super::{Broker, Done, run, wait_for};
use crate::http::client::Api;

/// The password of the root user `admin` when security is on.
pub(crate) const ADMIN_PASSWORD: &str = "the root password";
pub(crate) const SECRET: &str = "a secret of these three nodes";
const LONG: Duration = Duration::from_secs(30);

/// Nodes of the binary under test. It prints the nodes' logs if the test fails.
pub(crate) struct Cluster {
    /// The nodes, indexed by id, including those that are down.
    pub(crate) nodes: Vec<Broker>,
    /// A client for each node's `listen_http`. It is logged in as `admin` when security is on.
    pub(crate) apis: Vec<Api>,
    pub(crate) folder: TempDir,
}

impl Cluster {
    /// Describes `count` nodes that do not know each other, without starting them.
    pub(crate) fn unconnected(count: usize, flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut nodes = Vec::new();
        for id in 0..count {
            let mut node = Broker::new(&folder.path().join(format!("node{id}")), flags);
            node.set_env("MORTARMQ_DISK_RESERVE_BYTES", 0);
            nodes.push(node);
        }

        let apis = nodes.iter().map(|node| Api::new(&node.listen.http)).collect();
        Self { nodes, apis, folder }
    }

    /// Describes a single node or a cluster, without starting it.
    pub(crate) fn new(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::unconnected(count, flags);
        if count > 1 {
            for node in 0..count {
                // No node listens here, which shows that clients use only the addresses that they were given.
                cluster.advertise(node, "127.0.0.1:7188");
            }
        }
        cluster
    }

    /// Starts three nodes. They may not have a leader yet.
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    pub(crate) fn start_with(flags: &[&str]) -> Self {
        let mut cluster = Self::new(3, flags);
        cluster.start_all();
        cluster
    }

    /// Starts one node without security, and returns it with its client.
    pub(crate) fn single() -> (Self, Api) {
        Self::single_with(&[])
    }

    pub(crate) fn single_with(flags: &[&str]) -> (Self, Api) {
        let cluster = Self::serving(1, flags);
        let api = cluster.apis[0].clone();
        (cluster, api)
    }

    /// Starts `count` nodes without security, and waits until all serve requests.
    pub(crate) fn serving(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::new(count, flags);
        cluster.serve(&Vec::from_iter(0..count));
        cluster
    }

    /// As [`Self::serving`], with security on.
    pub(crate) fn secured(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::new(count, flags);
        for (node, api) in cluster.nodes.iter_mut().zip(&mut cluster.apis) {
            node.set_env("MORTARMQ_ADMIN_PASSWORD", ADMIN_PASSWORD);
            node.set_flags(flags);
            *api = api.login("admin", ADMIN_PASSWORD);
        }

        cluster.serve(&Vec::from_iter(0..count));
        cluster
    }

    /// Gives a node a peer list in which every client address is `client`.
    pub(crate) fn advertise(&mut self, node: usize, client: &str) {
        let member = |node: &Broker| Addresses { client: client.to_owned(), ..node.listen.clone() };
        let members: Vec<Addresses> = self.nodes.iter().map(member).collect();
        self.nodes[node].set_membership(node, &members, SECRET);
    }

    /// Starts all nodes and waits for their banners.
    pub(crate) fn start_all(&mut self) {
        start_together(self.nodes.iter_mut().map(|broker| &mut broker.node)).expect("the nodes start");
    }

    /// Starts a node with its current flags, and waits for its banner.
    pub(crate) fn restart(&mut self, node: usize) {
        self.nodes[node].spawn();
        self.nodes[node].wait_until_ready();
    }

    /// Starts the nodes `stopped`, and waits until every node serves requests.
    pub(crate) fn serve(&mut self, stopped: &[usize]) {
        let nodes = self.nodes.iter_mut().enumerate().filter(|(id, _)| stopped.contains(id));
        start_together(nodes.map(|(_, broker)| &mut broker.node)).expect("the nodes start");

        wait_for(LONG, || self.nodes.iter().all(|node| returns_200(&node.http_addr, "/readyz")).then_some(()));
    }

    /// Waits until these nodes serve requests. Unlike [`Self::serve`], it queries the admin listeners.
    pub(crate) fn wait_until_ready(&self, nodes: &[usize]) {
        let is_ready = |node: &usize| returns_200(&self.nodes[*node].admin_addr, "/readyz");
        wait_for(LONG, || nodes.iter().all(is_ready).then_some(()));
    }

    /// Waits until one of `nodes` is the leader, and returns it.
    pub(crate) fn leader_among(&self, nodes: &[usize]) -> usize {
        let is_leader = |node: &usize| returns_200(&self.nodes[*node].admin_addr, "/readyz?role=leader");
        wait_for(LONG, || nodes.iter().copied().find(is_leader))
    }

    pub(crate) fn leader(&self) -> usize {
        self.leader_among(&Vec::from_iter(0..self.nodes.len()))
    }

    /// Waits for a leader among three nodes, as their HTTP listeners report it. Returns it first, then the other two.
    pub(crate) fn leader_and_followers(&self) -> [usize; 3] {
        let is_leader = |node: &Broker| returns_200(&node.http_addr, "/readyz?role=leader");
        let leader = wait_for(LONG, || self.nodes.iter().position(is_leader));
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    /// The leader's counters, unless it has just stopped.
    pub(crate) fn balance(&self) -> Option<BalanceView> {
        serde_json::from_str(&self.nodes[self.leader()].get("/v1/balance").ok()?.1).ok()
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().expect("text").to_owned()
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.nodes[node].data_dir.clone()
    }

    /// Every node's client address.
    pub(crate) fn servers(&self) -> String {
        self.nodes.iter().map(|node| node.client_addr.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Every running node's admin address.
    pub(crate) fn admins(&self) -> String {
        let running = self.nodes.iter().filter(|node| node.is_running());
        running.map(|node| node.admin_addr.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Runs a command against any ready node.
    pub(crate) fn run(&self, args: &[&str]) -> Done {
        run(&[args, &["--admin", &self.admins()]].concat())
    }

    /// Runs a command that must succeed, and returns its rows.
    #[track_caller]
    pub(crate) fn rows(&self, args: &[&str]) -> String {
        let done = self.run(args);
        assert_eq!(done.code, Some(0), "{args:?}: {}{}", done.stdout, done.stderr);
        done.stdout
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (id, node) in self.nodes.iter().enumerate() {
                eprintln!("log of node {id}:\n{}", std::fs::read_to_string(&node.log).unwrap_or_default());
            }
        }
    }
}

fn returns_200(url: &str, path: &str) -> bool {
    agent(LONG).get(format!("{url}{path}")).call().is_ok_and(|response| response.status() == 200)
}
