//! A fixture for clusters whose nodes change: six machines with fixed addresses, each with a configuration file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mortarmq_admin_api::BalanceView;
use mortarmq_client::{Client, ClientOptions, ReconnectOptions};
use serde_json::{Value, json};

use super::{LONG, SECRET};
use crate::http::client::Api;
use crate::support::{Broker, Done, free_port, run, wait_for};

pub(super) struct Machines {
    /// The running nodes.
    pub(super) nodes: BTreeMap<usize, Broker>,
    /// Each machine's peer, client and admin address.
    pub(super) addresses: Vec<[String; 3]>,
    /// More flags for every node.
    pub(super) flags: Vec<String>,
    pub(super) folder: tempfile::TempDir,
}

impl Machines {
    pub(super) fn new() -> Self {
        let addresses = (0..6).map(|_| [(); 3].map(|()| format!("127.0.0.1:{}", free_port()))).collect();
        Self { nodes: BTreeMap::new(), addresses, flags: Vec::new(), folder: tempfile::tempdir().expect("a folder") }
    }

    /// A cluster that these nodes have founded.
    pub(super) fn founded_by(nodes: &[usize]) -> Self {
        let mut machines = Self::new();
        nodes.iter().for_each(|node| machines.start(*node, nodes, false));
        machines.nodes.values_mut().for_each(Broker::wait_until_ready);
        machines.wait_until_ready(nodes);
        machines
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().expect("text").to_owned()
    }

    pub(super) fn data(&self, node: usize) -> PathBuf {
        self.path(&format!("node{node}")).into()
    }

    /// Writes a node's configuration, in which `peers` lists these nodes.
    pub(super) fn configure(&self, node: usize, peers: &[usize], join: bool) {
        let peer = |id: &usize| json!({"id": id, "peer": self.addresses[*id][0], "client": self.addresses[*id][1]});
        let config = json!({
            "node_id": node, "listen_peer": self.addresses[node][0], "peer_secret": SECRET, "join": join,
            "peers": peers.iter().map(peer).collect::<Value>(), "disk_reserve_bytes": 0, "journal_file_bytes": "1MiB",
        });
        std::fs::write(self.path(&format!("node{node}.json")), config.to_string()).expect("written");
    }

    pub(super) fn start(&mut self, node: usize, peers: &[usize], join: bool) {
        self.configure(node, peers, join);
        self.restart(node);
    }

    /// Kills a node with SIGKILL if it runs, and starts it without waiting for it.
    pub(super) fn restart(&mut self, node: usize) {
        self.nodes.remove(&node);
        let (config, [_, client, admin]) = (self.path(&format!("node{node}.json")), &self.addresses[node]);
        let flags: Vec<&str> = ["--config", &config].into_iter().chain(self.flags.iter().map(String::as_str)).collect();
        let mut broker = Broker::spawn_at(&self.data(node), client, admin, &flags);
        (broker.client_addr, broker.admin_addr) = (client.clone(), format!("http://{admin}"));
        self.nodes.insert(node, broker);
    }

    /// Every machine's address for clients.
    pub(super) fn servers(&self) -> String {
        self.addresses.iter().map(|[_, client, _]| client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Every running node's admin address.
    pub(super) fn admins(&self) -> String {
        self.nodes.values().map(|node| node.admin_addr.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Runs a command against any ready node.
    pub(super) fn run(&self, args: &[&str]) -> Done {
        run(&[args, &["--admin", &self.admins()]].concat())
    }

    /// Runs a command that must succeed, and returns its rows.
    #[track_caller]
    pub(super) fn rows(&self, args: &[&str]) -> String {
        let done = self.run(args);
        assert_eq!(done.code, Some(0), "{args:?}: {}{}", done.stdout, done.stderr);
        done.stdout
    }

    pub(super) fn http(&self, node: usize) -> Api {
        Api::new(&self.nodes[&node].admin_addr)
    }

    pub(super) fn leader(&self) -> usize {
        let leads = |(_, node): &(&usize, &Broker)| node.get("/readyz?role=leader").is_ok_and(|answer| answer.0 == 200);
        wait_for(LONG, || self.nodes.iter().find(leads).map(|(id, _)| *id))
    }

    /// The leader's counters, unless it has just stopped.
    pub(super) fn balance(&self) -> Option<BalanceView> {
        serde_json::from_str(&self.nodes[&self.leader()].get("/v1/balance").ok()?.1).ok()
    }

    pub(super) fn wait_until_ready(&self, nodes: &[usize]) {
        let is_ready = |node: &usize| self.nodes[node].get("/readyz").is_ok_and(|answer| answer.0 == 200);
        wait_for(LONG, || nodes.iter().all(is_ready).then_some(()));
    }

    /// Waits until a node is unready for a reason that contains `why`.
    pub(super) fn wait_until_unready(&self, node: usize, why: &str) {
        wait_for(LONG, || {
            self.nodes[&node].get("/readyz").ok().filter(|(status, text)| *status == 503 && text.contains(why))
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
