//! An operator's tools for several shards: zones, moves, rebalancing and removal.

use super::machines::Machines;
use crate::support::run;

#[test]
fn replicas_spread_over_zones() {
    let mut machines = Machines::in_zones(&[0, 1, 2], &["a", "a", "b", "c", "c", "b"]);
    let doctor = machines.nodes[0].run(&["doctor"]).stdout;
    assert!(doctor.contains("zone a has 2 of the 3 voters of the cluster") && !doctor.contains("shard"), "{doctor}");

    machines.add_without_replica(&[3, 4, 5]);
    assert!(machines.rows(&["shards", "add", "--experimental"]).contains("\t0,3,5\t"));

    machines.rows(&["members", "remove", "5"]);
    assert!(machines.nodes[0].rows(&["shards", "list"]).contains("\t0,2,3\t"), "node 4 is emptier, but in zone c");

    machines.nodes[0].rows(&["shards", "move", "1", "2", "4"]);
    assert!(machines.nodes[0].run(&["doctor"]).stdout.contains("zone c has 2 of the 3 voters of shard 1"));
}

#[test]
fn invalid_zones_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");

    for zone in ["", "rack 1", &"z".repeat(55)] {
        std::fs::write(&file, format!("zone = {zone:?}")).unwrap();
        let checked = run(&["config", "check", file.to_str().unwrap()]);
        assert!(checked.code != Some(0) && checked.stderr.contains("1 to 54 letters"), "{checked:?}");
    }
}
