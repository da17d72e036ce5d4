//! Tests of `groups create`, and of the arguments that name a group.

use mortarmq_client::{Client, ClientOptions, ConsumerOptions};

use crate::support::{Cluster, broker_with_topic};

#[test]
fn create_moves_no_exclusive_partition() {
    let (cluster, api) = Cluster::single();
    let broker = &cluster.nodes[0];
    let assignment = || api.get("/v1/topics/orders/groups/g").expect(200).json()["assignment"].clone();
    let file = b"[topics.orders.groups.g]\ntype = 'exclusive'\nsession_ms = '10m'";
    let applied = broker.run_with_stdin(&["topology", "apply", "-"], file);
    assert_eq!(applied.code, Some(0), "{applied:?}");
    assert_eq!(assignment()["membership_epoch"], 0);

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let options = ClientOptions { servers: vec![broker.client_addr.clone()], ..ClientOptions::default() };
    let client = runtime.block_on(Client::connect(options)).expect("the broker runs");
    let joined = runtime.block_on(client.consumer("orders", "g", ConsumerOptions::default().exclusive()));
    let _consumer = joined.expect("the group exists");
    let before = assignment();

    for (setting, code, output) in [
        ("session_ms=10m", 0, "ready"),
        ("lease_ms=5s", 4, "lease_ms is 30000, not 5000"),
        ("lease_ms=5", 4, "lease_ms"),
    ] {
        let done = broker.run(&["groups", "create", "orders/g", "--set", "type=exclusive", "--set", setting]);
        assert!(done.code == Some(code) && (done.stdout.clone() + &done.stderr).contains(output), "{done:?}");
        assert_eq!(assignment(), before, "{setting}");
    }
}

#[test]
fn missing_group_suggests_default() {
    let (_directory, broker) = broker_with_topic(&[]);

    for (args, hint) in
        [(&["sub", "orders"][..], "--group default"), (&["groups", "describe", "orders"], "TOPIC/default")]
    {
        let done = broker.run(args);
        assert!(done.code == Some(2) && done.stderr.contains(hint), "{done:?}");
    }
}
