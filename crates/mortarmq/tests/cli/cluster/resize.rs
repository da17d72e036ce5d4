//! Membership changes of real processes: growing and shrinking under load and crashes, rejected changes, and the HTTP routes.

use std::time::Duration;

use mortarmq_testbed::cluster::Addresses;
use rustix::process::Signal;
use serde_json::json;

use super::LONG;
use super::load::Load;
use super::machines::Machines;
use super::tls::Ca;
use crate::pages::runbook_commands;
use crate::released;
use crate::support::{Done, run, wait_for};

/// Goes from one node to three, five and three, and then replaces a dead one, with a SIGKILL in each step. Returns the longest
/// wait for a confirmation.
fn grow_and_shrink() -> Duration {
    let mut machines = Machines::idle();
    std::fs::rename(released::unpack(machines.folder.path()), machines.data(0)).expect("it was unpacked");
    machines.launch(&[0], &[], false);
    machines.wait_until_ready(&[0]);
    let (old_messages, load) = (machines.rows(&["peek", "orders"]), Load::start(&machines));

    machines.configure(0, &[0, 1, 2], true);
    machines.nodes[0].signal(Signal::HUP);
    machines.launch(&[1, 2], &[0, 1, 2], true);
    [1, 2].into_iter().for_each(|node| machines.wait_until_unready(node, "mortarmq members add"));
    let change = |machines: &mut Machines, args: &[&str], voters: &[usize]| {
        machines.rows(&[&["members"], args, &["--no-wait"]].concat());
        std::thread::sleep(Duration::from_millis(load.confirmed() % 400));
        machines.crash_leader();
        machines.wait_for_voters(voters);
        load.go_on();
    };
    change(&mut machines, &["add", "1", "2"], &[0, 1, 2]);

    // The configurations of the first three nodes never list the others.
    machines.launch(&[3], &[2, 3], true);
    machines.launch(&[4], &[2, 4], true);
    let Addresses { peer: peer_3, client: client_3, .. } = machines.nodes[3].listen.clone();
    let Addresses { peer: peer_4, client: client_4, .. } = machines.nodes[4].listen.clone();
    let add = ["add", "3", "4", "--peer", &peer_3, "--peer", &peer_4, "--client", &client_3, "--client", &client_4];
    change(&mut machines, &add, &[0, 1, 2, 3, 4]);

    change(&mut machines, &["remove", "0", "1"], &[2, 3, 4]);
    for node in [0, 1] {
        machines.wait_until_unready(node, "this node was removed");
        machines.kill(&[node]);
        assert_eq!(run(&["verify", machines.data(node).to_str().expect("text")]).code, Some(0));
    }

    machines.kill(&[2]);
    machines.launch(&[5], &[3, 5], true);
    load.go_on();
    let Addresses { peer, client, .. } = &machines.nodes[5].listen;
    machines.rows(&["members", "replace", "2", "5", "--peer", peer, "--client", client]);
    machines.wait_for_voters(&[3, 4, 5]);
    machines.kill(&[machines.leader()]);
    load.go_on();
    assert_eq!(machines.rows(&["peek", "orders"]), old_messages);
    load.check(&machines)
}

#[test]
#[ignore = "slow"]
fn p1_a_released_single_node_grows_and_shrinks_under_load_until_no_original_node_is_left() {
    grow_and_shrink();
}

#[test]
#[ignore = "measures time, so it needs an idle machine"]
fn p12_no_pause_of_a_resize_exceeds_two_seconds() {
    let longest = grow_and_shrink();
    println!("longest wait for a confirmation: {longest:?}");
    assert!(longest < Duration::from_secs(2));
}

#[track_caller]
pub(super) fn assert_refused(done: &Done, cause: &str) {
    assert!(done.code == Some(4) && done.stderr.contains(cause), "{done:?}");
}

fn wait_until_down(machines: &Machines, node: usize) {
    let is_down = |row: &str| row.starts_with(&format!("{node}\t")) && row.contains("\tno\t");
    wait_for(LONG, || machines.run(&["members", "list"]).stdout.lines().any(is_down).then_some(()));
}

#[test]
#[ignore = "slow"]
fn p12_a_change_that_would_lose_the_majority_or_is_unwise_is_refused_with_its_reason() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    let Addresses { peer, client, .. } = machines.nodes[3].listen.clone();
    let members = |args: &[&str]| machines.run(&[&["members"], args].concat());
    assert_refused(&members(&["remove", "2"]), "only 2 of 3 nodes would be left");
    assert_refused(&members(&["remove", "2"]), "--force allows");
    let duplicate = members(&["add", "3", "--peer", &machines.nodes[0].listen.peer, "--client", &client]);
    assert_refused(&duplicate, "give each node its own address");
    assert!(!duplicate.stderr.contains("--force"), "{duplicate:?}");
    assert_refused(&members(&["remove", "0", "1", "2", "--force"]), "no node would be left");
    assert_refused(&members(&["remove", "7"]), "node 7 is not in this cluster, whose nodes are 0, 1, 2");
    assert_refused(&members(&["add", "3"]), "give its peer address");
    assert_refused(&members(&["add", "3", "--peer", &peer, "--client", &client]), "4 nodes would tolerate no more");
    assert_refused(&members(&["add", "3", "--peer", "a\u{1b}[2J:1", "--client", &client]), r#"address "a\u{1b}[2J:1""#);
    assert_refused(&members(&["add", "1", "--peer", &peer]), "node 1 is already in the cluster");
    assert_refused(
        &members(&["replace", "2", "3", "--peer", &machines.nodes[0].listen.peer, "--client", &client]),
        "same address",
    );

    let leader = machines.leader();
    let (down, other) = ((leader + 1) % 3, ((leader + 2) % 3).to_string());
    machines.kill(&[down]);
    wait_until_down(&machines, down);
    let lost =
        format!("would lose its majority: 2 of 2 nodes must be up to date, and these are down or behind: node {down}");
    let forced = machines.run(&["members", "remove", &other, "--force"]);
    assert_refused(&forced, &lost);
    assert!(!forced.stderr.contains("--force"), "{forced:?}");
    assert_eq!(machines.rows(&["members", "list"]).lines().count(), 3);
    assert!(!machines.data(leader).join("nodes").exists(), "a cluster that never changes keeps its files");
}

#[test]
#[ignore = "slow"]
fn the_runbook_gives_up_a_replacement_whose_new_node_never_starts() {
    let machines = Machines::founded_by(&[0, 1, 2]);
    let Addresses { peer, client, .. } = &machines.nodes[5].listen;
    machines.rows(&["members", "replace", "2", "5", "--peer", peer, "--client", client, "--no-wait"]);
    assert!(machines.run(&["members", "list"]).stderr.contains("waiting for the node"));
    for command in runbook_commands("RB-7-change-stalls") {
        let done = machines.run(&command.iter().map(String::as_str).collect::<Vec<_>>());
        // `doctor` reports the stalled change.
        assert_eq!(done.code, Some(i32::from(command[0] == "doctor")), "{command:?}: {done:?}");
    }
    machines.wait_for_voters(&[0, 1, 2]);
}

#[test]
#[ignore = "slow"]
fn the_routes_of_work_queue_tools_remove_nodes_and_cancel_a_removal() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    let leader = machines.leader();
    let (http, [first, second]) = (machines.http(leader), [(leader + 1) % 3, (leader + 2) % 3]);
    let route = |node: usize, rest: &str| format!("/v1/cluster/members/{node}/{rest}");
    let check = http.post(&route(first, "decommission?dry_run=true"), json!({})).expect(200).json();
    assert_eq!(
        (&check["would_decommission"], &check["reasons"][0]["code"]),
        (&json!(false), &json!("below_min_voters"))
    );
    let refused = http.post(&route(first, "decommission"), json!({})).expect_refused(409, "would be left");
    assert_eq!(refused.json()["reasons"], check["reasons"]);
    http.post(&route(9, "decommission"), json!({})).expect_refused(404, "not in this cluster");
    http.delete(&route(first, "decommission?dry_run=true")).expect_refused(400, "dry_run");
    http.post(&route(leader, "forget"), json!({})).expect_refused(400, "is the leader");
    http.post(&route(first, "forget?force=true"), json!({})).expect_refused(409, "is running");
    assert_eq!(http.get("/v1/cluster/moves").expect(200).json(), json!({"moves": []}));

    // A replacement that never starts keeps the old node in place, until the operator takes both back.
    let add = json!({"add": [{"id": 3, "peer": machines.nodes[3].listen.peer, "client": "c:1"}], "remove": [first]});
    http.post("/v1/cluster/members", add).expect(200);
    assert_eq!(http.get("/v1/cluster/members").expect(200).json()["members"][first]["draining"], true);
    http.delete(&route(first, "decommission")).expect(204);
    machines.rows(&["members", "remove", "3"]);
    machines.wait_for_voters(&[0, 1, 2]);

    let topic = http.create("orders", json!({}));
    http.post(&route(first, "decommission?force=true"), json!({})).expect(204);
    machines.wait_until_unready(first, "this node was removed");
    machines
        .http(first)
        .topic("orders")
        .produce("", "x")
        .expect_refused(503, "being decommissioned and takes no new produce");
    let removed = machines.http(first).topic("orders");
    removed.produce("", "x").expect_refused(503, "this node was removed");
    removed.get("/consume").expect_refused(503, "this node was removed");
    for command in [&["pub", "orders", "x"][..], &["sub", "orders", "--ack", "--group", "billing"]] {
        let log = machines.path(command[0]);
        let stderr = std::fs::File::create(&log).expect("created");
        let mut child = machines.nodes[first].command(command).stderr(stderr).spawn().expect("it runs");
        wait_for(LONG, || std::fs::read_to_string(&log).ok().filter(|text| text.contains("this node was removed")));
        child.kill().and_then(|()| child.wait()).expect("it ends");
    }
    let backup = machines.nodes[first].run(&["backup", &machines.path("backup")]);
    assert_refused(&backup, "this node was removed");
    assert!(!backup.stderr.contains("retry"), "{backup:?}");
    http.delete(&route(first, "decommission")).expect_refused(409, "already removed");

    // The id returns with an empty directory, and then a dead node is forgotten.
    machines.kill(&[first]);
    std::fs::remove_dir_all(machines.data(first)).expect("it is there");
    machines.nodes[first].spawn();
    machines.rows(&["members", "add", &first.to_string()]);
    machines.kill(&[second]);
    wait_until_down(&machines, second);
    let forgotten = http.post(&route(second, "forget?force=true"), json!({})).expect(200).json();
    assert_eq!(forgotten, json!({"id": second.to_string(), "voter": true}));
    machines.wait_for_voters(&[leader.min(first), leader.max(first)]);
    topic.produce("", "x").expect(202);
}

#[test]
#[ignore = "slow"]
fn a_node_that_missed_changes_finds_the_new_nodes_over_tls_and_one_can_move_or_lose_its_disk() {
    let mut machines = Machines::idle();
    let tls = Ca::new().issue(machines.folder.path(), "node");
    for node in &mut machines.nodes {
        node.flags.extend(tls.clone());
    }
    machines.launch(&[0, 1, 2], &[0, 1, 2], false);
    machines.wait_until_ready(&[0, 1, 2]);
    machines.nodes[0].rows(&["topics", "create", "orders"]);
    machines.nodes[0].rows(&["pub", "orders", "first"]);
    machines.kill(&[0]);
    machines.launch(&[3, 4], &[1, 2, 3, 4], true);
    machines.configure(1, &[0, 1, 2, 3, 4], true);
    machines.nodes[1].spawn();
    machines.wait_until_ready(&[1, 2]);
    machines.nodes[1].rows(&["members", "add", "3", "4"]);
    machines.rows(&["members", "remove", "1", "2"]);
    machines.kill(&[1, 2]);

    // Node 0 knows only nodes that are gone.
    machines.nodes[0].spawn();
    machines.wait_until_ready(&[0]);
    machines.nodes[3].listen.peer = machines.nodes[5].listen.peer.clone();
    machines.rows(&["members", "address", "3", "--peer", &machines.nodes[3].listen.peer]);
    machines.launch(&[3], &[3, 4], true);
    machines.wait_until_ready(&[0, 3, 4]);

    machines.kill(&[4]);
    std::fs::remove_dir_all(machines.data(4)).expect("it is there");
    machines.launch(&[4], &[0, 4], false);
    wait_for(LONG, || (machines.run(&["members", "readmit", "4"]).code == Some(0)).then_some(()));
    machines.wait_for_voters(&[0, 3, 4]);
    machines.nodes[4].flags.retain(|flag| !tls.contains(flag));
    machines.launch(&[4], &[], false);
    wait_for(LONG, || machines.nodes[4].log_since_start().contains("set peers and peer_secret").then_some(()));
    machines.nodes[4].flags.extend(tls.clone());
    machines.launch(&[4], &[0, 4], true);
    machines.wait_until_ready(&[0, 3, 4]);

    // The last node of a cluster runs without peers, whatever has become of its copy of the node table.
    let remove = ["members", "remove", "0", "3", "--force"];
    wait_for(LONG, || (machines.nodes[4].run(&remove).code == Some(0)).then_some(()));
    machines.kill(&[0, 3]);
    machines.wait_for_voters(&[4]);
    machines.nodes[4].flags.retain(|flag| !tls.contains(flag));
    machines.kill(&[4]);
    std::fs::write(machines.data(4).join("nodes"), "damaged").expect("written");
    machines.launch(&[4], &[], false);
    machines.wait_until_ready(&[4]);
    assert!(machines.rows(&["peek", "orders"]).ends_with("\tfirst\n"));
}

#[test]
#[ignore = "slow"]
fn rule_10_a_configuration_that_does_not_fit_the_members_is_rejected() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    let reload = |peers: &[usize], join, cause: &str| {
        machines.configure(0, peers, join);
        machines.nodes[0].signal(Signal::HUP);
        wait_for(LONG, || machines.nodes[0].log_since_start().contains(cause).then_some(()));
    };
    reload(&[0, 1, 2, 3], false, "set join = true");
    reload(&[0, 1, 3], true, "node 2 is in this cluster but not in peers");
    let mut start = |peers: &[usize], join, cause: &str| {
        machines.launch(&[0], peers, join);
        let node = &mut machines.nodes[0];
        assert!(node.wait_for_end() == Some(1) && node.log_since_start().contains(cause), "{}", node.log_since_start());
    };
    start(&[0, 1, 3], true, "node 2 is in this cluster but not in peers");
    start(&[], false, "belongs to node 0 of a cluster of nodes [0, 1, 2]");
    start(&[], false, "also needs peers");

    // Nodes that are to join never found a cluster of their own.
    machines.launch(&[3, 4], &[3, 4], true);
    machines.wait_until_unready(3, "node 4 (not ready yet): this node can only join a running cluster");
}

#[test]
#[ignore = "slow"]
fn single_node_grows_after_failed_reload() {
    let mut machines = Machines::idle();
    machines.nodes[0].set_prelude("ulimit -n 1024");
    machines.launch(&[0], &[], false);
    machines.wait_until_ready(&[0]);
    let reload = |logged: &str| {
        machines.nodes[0].signal(Signal::HUP);
        wait_for(LONG, || machines.nodes[0].log_since_start().contains(logged).then_some(()));
    };
    let add = ["members", "add", "1", "2"];

    std::fs::write(machines.data(0).with_extension("json"), "{").expect("written");
    reload("invalid configuration");
    assert_refused(&machines.run(&add), "failed to reload its configuration");

    machines.configure(0, &[0, 1, 2], false);
    reload("cannot apply peers");
    assert_refused(&machines.run(&add), "set join = true");

    machines.configure(0, &[0, 1, 2], true);
    reload("listening for peers");
    machines.launch(&[1, 2], &[0, 1, 2], true);
    machines.rows(&add);
}
