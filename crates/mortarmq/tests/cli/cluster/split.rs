//! Nodes that list each other but have the data of different clusters.

use rustix::process::Signal;
use serde_json::json;

use super::LONG;
use super::machines::Machines;
use super::resize::assert_refused;
use crate::support::{run, wait_for};

const ALL: [usize; 3] = [0, 1, 2];
const CAUSE: &str = "in peers belongs to another cluster";

impl Machines {
    fn backed_up() -> Self {
        let machines = Self::founded_by(&ALL);
        machines.nodes[0].rows(&["topics", "create", "orders"]);
        machines.rows(&["backup", &machines.path("backup")]);
        machines
    }

    pub(super) fn wipe(&mut self, node: usize) {
        self.kill(&[node]);
        std::fs::remove_dir_all(self.data(node)).expect("it is there");
    }

    fn restore(&mut self, node: usize) {
        self.wipe(node);
        let data_dir = self.nodes[node].data_dir();
        let done = run(&["restore", &self.path("backup"), "--data-dir", &data_dir, "--node-id", &node.to_string()]);
        assert_eq!(done.code, Some(0), "{done:?}");
    }

    pub(super) fn wait_until_degraded(&self, node: usize, why: &str) {
        wait_for(LONG, || {
            self.nodes[node].get("/readyz").ok().filter(|(status, text)| *status == 200 && text.contains(why))
        });
    }
}

#[test]
#[ignore = "slow"]
fn rule_4_restored_node_yields_to_running_cluster() {
    let mut machines = Machines::backed_up();
    machines.restore(0);
    machines.configure(0, &ALL, true);
    machines.restart(0);

    let topic = machines.http(0).topic("orders");
    topic.produce("", "x").expect_refused(503, CAUSE);
    topic.get("/consume").expect_refused(503, CAUSE);
    assert_eq!(topic.get("").expect(200).json()["stale"], true);

    let stray = &machines.nodes[0];
    assert!(stray.run(&["doctor"]).stdout.contains(CAUSE));
    wait_for(LONG, || stray.log_since_start().contains(CAUSE).then_some(()));
    let add = stray.run(&["members", "add", "1", "2"]);
    assert_refused(&add, CAUSE);
    assert!(!add.stderr.contains("empty"), "{add:?}");

    let warning = "node 0 belongs to another cluster";
    machines.wait_until_degraded(1, warning);
    machines.nodes[1].rows(&["pub", "orders", "x"]);
    wait_for(LONG, || machines.nodes[1].run(&["members", "readmit", "0"]).stderr.contains(warning).then_some(()));
}

#[test]
#[ignore = "slow"]
fn rule_4_late_peer_fences_restored_node() {
    let mut machines = Machines::backed_up();
    for node in ALL {
        machines.restore(node);
    }
    machines.launch(&[0], &ALL, true);
    machines.wait_until_ready(&[0]);

    machines.launch(&[1, 2], &ALL, true);
    for node in ALL {
        machines.wait_until_unready(node, CAUSE);
    }

    // Node 2 goes silent first, so the probe that clears node 1 finds it unreachable. That is no decision yet.
    wait_for(LONG, || (machines.nodes[0].log_since_start().matches("the peer belongs").count() == 2).then_some(()));
    machines.wipe(2);
    machines.wipe(1);
    machines.launch(&[1], &ALL, true);
    machines.wait_until_unready(0, &format!("node 2 {CAUSE}"));

    machines.launch(&[2], &ALL, true);
    machines.wait_until_ready(&[0]);
    machines.nodes[0].rows(&["members", "add", "1", "2"]);
}

#[test]
#[ignore = "slow"]
fn rule_4_single_nodes_do_not_merge() {
    let mut machines = Machines::idle();
    let pair = [0, 1];
    machines.launch(&pair, &[], false);
    machines.wait_until_ready(&pair);
    let topic = machines.http(0).create("orders", json!({}));

    for node in pair {
        machines.configure(node, &pair, true);
        machines.nodes[node].signal(Signal::HUP);
    }
    for node in pair {
        machines.wait_until_unready(node, CAUSE);
    }
    topic.produce("", "x").expect_refused(503, CAUSE);

    machines.configure(0, &[], false);
    machines.nodes[0].signal(Signal::HUP);
    machines.wait_until_ready(&[0]);
    topic.produce("", "x").expect(202);
}
