//! Clusters whose nodes change: six machines, each with a configuration file.

use mortarmq_client::{Client, ClientOptions, ReconnectOptions};
use serde_json::{Value, json};

use super::LONG;
use crate::http::client::Api;
use crate::support::{Cluster, SECRET, wait_for};

/// A cluster with spare nodes, which take their peers from configuration files.
pub(super) type Machines = Cluster;

impl Machines {
    /// Six nodes, none of which runs.
    pub(super) fn idle() -> Self {
        let mut machines = Self::unconnected(6, &[]);
        for node in &mut machines.nodes {
            let config = format!("{}.json", node.data_dir());
            node.set_flags(&["--config", &config]);
        }
        machines
    }

    /// A cluster that these nodes have founded.
    pub(super) fn founded_by(nodes: &[usize]) -> Self {
        Self::in_zones(nodes, &[])
    }

    /// As [`Self::founded_by`], with the zone of each machine.
    pub(super) fn in_zones(nodes: &[usize], zones: &[&str]) -> Self {
        let mut machines = Self::idle();
        for (node, zone) in machines.nodes.iter_mut().zip(zones) {
            node.set_env("MORTARMQ_ZONE", zone);
        }

        machines.launch(nodes, nodes, false);
        for &node in nodes {
            machines.nodes[node].wait_until_ready();
        }
        machines.wait_until_ready(nodes);
        machines
    }

    /// Writes a node's configuration, in which `peers` lists these nodes.
    pub(super) fn configure(&self, node: usize, peers: &[usize], join: bool) {
        let listen = |id: usize| &self.nodes[id].listen;
        let peer = |&id: &usize| json!({"id": id, "peer": listen(id).peer, "client": listen(id).client});
        let config = json!({
            "node_id": node, "listen_peer": listen(node).peer, "peer_secret": SECRET, "join": join,
            "peers": peers.iter().map(peer).collect::<Value>(), "journal_file_bytes": "1MiB",
        });
        std::fs::write(self.data(node).with_extension("json"), config.to_string()).expect("written");
    }

    /// Configures nodes and starts them, without waiting.
    pub(super) fn launch(&mut self, nodes: &[usize], peers: &[usize], join: bool) {
        for &node in nodes {
            self.configure(node, peers, join);
            self.nodes[node].spawn();
        }
    }

    pub(super) fn kill(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.nodes[node].kill();
        }
    }

    /// Kills the leader and starts it again, without waiting.
    pub(super) fn crash_leader(&mut self) {
        let leader = self.leader();
        self.nodes[leader].spawn();
    }

    pub(super) fn http(&self, node: usize) -> Api {
        Api::new(&self.nodes[node].admin_addr)
    }

    /// Waits until a node is unready for a reason that contains `why`.
    pub(super) fn wait_until_unready(&self, node: usize, why: &str) {
        wait_for(LONG, || {
            self.nodes[node].get("/readyz").ok().filter(|(status, text)| *status == 503 && text.contains(why))
        });
    }

    /// Waits until exactly these nodes are voters, and no change is in progress.
    pub(super) fn wait_for_voters(&self, voters: &[usize]) {
        wait_for(LONG, || {
            let list = self.run(&["members", "list"]);
            let rows = list.stdout.lines().map(|row| row.split('\t').collect::<Vec<_>>());
            let found = rows.map(|row| (row[0].parse().ok(), matches!(row[2], "voter" | "leader")));
            (list.stderr.is_empty() && found.eq(voters.iter().map(|node| (Some(*node), true)))).then_some(())
        });
    }
}

/// The options of a client that finds a new leader quickly.
pub(super) fn client_options(servers: &str) -> ClientOptions {
    let reconnect = ReconnectOptions { initial_ms: 10, max_ms: 50, give_up_after: Some(LONG) };
    ClientOptions { reconnect, ..ClientOptions::to(servers) }
}

pub(super) async fn connect(servers: &str) -> Client {
    Client::connect(client_options(servers)).await.expect("a node is up")
}
