//! One node or a cluster, with an HTTP client for each node.

use tempfile::TempDir;

use super::LONG;
use super::client::Api;
use crate::support::{Broker, free_port, wait_for};

/// The password of the root user `admin` when security is on.
pub(super) const ADMIN_PASSWORD: &str = "the root password";

pub(super) struct Nodes {
    pub(super) brokers: Vec<Broker>,
    /// A client for each node's `listen_http`. It is logged in as `admin` when security is on.
    pub(super) apis: Vec<Api>,
    flags: Vec<Vec<String>>,
    environment: &'static [(&'static str, &'static str)],
    directory: TempDir,
}

impl Nodes {
    /// Starts one node without security, and returns it with its client.
    pub(super) fn single() -> (Self, Api) {
        Self::single_with(&[])
    }

    pub(super) fn single_with(flags: &[&str]) -> (Self, Api) {
        let nodes = Self::start(1, flags);
        let api = nodes.apis[0].clone();
        (nodes, api)
    }

    /// Starts `count` nodes without security.
    pub(super) fn start(count: usize, flags: &[&str]) -> Self {
        Self::launch(count, flags, &[])
    }

    /// Starts `count` nodes with security on.
    pub(super) fn secured(count: usize, flags: &[&str]) -> Self {
        let mut nodes = Self::launch(count, flags, &[("MORTARMQ_ADMIN_PASSWORD", ADMIN_PASSWORD)]);
        nodes.apis = nodes.apis.iter().map(|api| api.login("admin", ADMIN_PASSWORD)).collect();
        nodes
    }

    fn launch(count: usize, extra: &[&str], environment: &'static [(&str, &str)]) -> Self {
        // The ports are claimed in advance because `peers` lists them and a restarted node must keep them.
        let addresses = || -> Vec<String> { (0..count).map(|_| format!("127.0.0.1:{}", free_port())).collect() };
        let (http, peer) = (addresses(), addresses());
        let entry = |id: usize| serde_json::json!({"id": id, "peer": peer[id], "client": peer[id], "http": http[id]});
        let peers = serde_json::Value::from_iter((0..count).map(entry)).to_string();
        let flags_of = |node: usize| -> Vec<String> {
            let id = node.to_string();
            let mut flags = vec!["--listen-http", &http[node], "--disk-reserve-bytes", "0"];
            if count > 1 {
                flags.extend(["--node-id", &id, "--peers", &peers, "--listen-peer", &peer[node]]);
                flags.extend(["--peer-secret", "the secret of this cluster"]);
            }
            flags.iter().chain(extra).map(|flag| (*flag).to_owned()).collect()
        };
        let mut nodes = Self {
            brokers: Vec::new(),
            apis: http.iter().map(|address| Api::new(address)).collect(),
            flags: (0..count).map(flags_of).collect(),
            environment,
            directory: tempfile::tempdir().expect("a temporary directory"),
        };
        nodes.brokers = (0..count).map(|node| nodes.spawn(node)).collect();
        nodes.brokers.iter_mut().for_each(Broker::wait_until_ready);
        nodes.wait_until_serving();
        nodes
    }

    fn spawn(&self, node: usize) -> Broker {
        let flags: Vec<&str> = self.flags[node].iter().map(String::as_str).collect();
        Broker::spawn_with_environment(&self.directory.path().join(format!("node{node}")), &flags, self.environment)
    }

    /// Starts nodes that have exited, and waits until every node is ready.
    pub(super) fn restart(&mut self, stopped: &[usize]) {
        for &node in stopped {
            self.brokers[node] = self.spawn(node);
        }
        self.brokers.iter_mut().for_each(Broker::wait_until_ready);
        self.wait_until_serving();
    }

    fn wait_until_serving(&self) {
        wait_for(LONG, || self.apis.iter().all(|api| returns_200(api, "/readyz")).then_some(()));
    }

    /// Waits for a leader among three nodes. Returns it first, then the other two.
    pub(super) fn leader_and_followers(&self) -> [usize; 3] {
        let leader = wait_for(LONG, || self.apis.iter().position(|api| returns_200(api, "/readyz?role=leader")));
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (node, broker) in self.brokers.iter().enumerate() {
                eprintln!("log of node {node}:\n{}", broker.log_since_start());
            }
        }
    }
}

fn returns_200(api: &Api, path: &str) -> bool {
    api.try_send("GET", path, &[]).is_ok_and(|response| response.status == 200)
}
