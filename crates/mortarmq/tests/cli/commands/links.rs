//! Tests of the commands that manage and show fan-out links.

use std::time::Duration;

use crate::support::{Broker, wait_for};

/// Starts a broker whose topic `orders` has one partition, the child `audit`, and the child `later` with a long delay.
fn linked(directory: &tempfile::TempDir) -> Broker {
    let broker = Broker::start(&directory.path().join("data"));
    broker.rows(&["topics", "create", "orders", "--partitions", "1"]);
    assert!(broker.rows(&["topics", "create", "audit", "--parent", "orders"]).starts_with("created\t"));
    broker.rows(&["topics", "create", "later"]);
    assert_eq!(broker.rows(&["topics", "attach", "orders", "later", "--delay-ms", "600000"]), "attached\n");
    broker
}

fn publish_and_wait_for_the_copy(broker: &Broker) {
    broker.rows(&["pub", "orders", "one"]);
    let is_copied = || broker.rows(&["topics", "children", "orders"]).starts_with("audit\t0\t0\n");
    wait_for(Duration::from_secs(30), || is_copied().then_some(()));
}

#[test]
#[ignore = "slow"]
fn p9_links_are_listed_described_balanced_and_detached() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = linked(&directory);
    publish_and_wait_for_the_copy(&broker);
    let children = "child\tdelay_ms\tlag\naudit\t0\t0\nlater\t600000\t1\n";
    assert_eq!(broker.rows(&["topics", "children", "orders", "--header"]), children);
    assert!(broker.rows(&["topics", "describe", "orders"]).contains("\nschema_version\t0\nchildren\taudit,later\n"));
    assert!(broker.rows(&["topics", "describe", "later"]).contains("\nparent\torders\nfanout_delay_ms\t600000\n"));
    let links = "parent\tchild\tstate\tenqueued\tcopied\tdropped\tlag\tdue\tdifference\n\
        orders\taudit\tattached\t1\t1\t0\t0\t0\t0\norders\tlater\tattached\t1\t0\t0\t1\t0\t0\n";
    let balance = broker.rows(&["balance", "--header"]);
    assert!(balance.contains("\naudit\tdefault\t1\t0\t0\t0\t1\t0\n") && !balance.contains("attached"), "{balance}");
    assert_eq!(broker.rows(&["balance", "--links", "--header"]), links);
    assert!(broker.run_on_terminal(&["balance"]).stdout.contains("\n\nparent  child  state"));
    assert_eq!(broker.rows(&["topics", "detach", "orders", "later", "--header"]), "dropped\n1\n");
    let ended = concat!(
        r#"{"parent":"orders","child":"later","state":"detached","enqueued":1,"copied":0,"dropped":1,"lag":0,"due":0,"#,
        r#""difference":0}"#
    );
    assert_eq!(broker.rows(&["balance", "later", "--links", "--json"]).trim_end(), ended);
}

#[test]
#[ignore = "slow"]
fn a_link_command_can_be_repeated_or_names_the_cause_of_its_failure() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = linked(&directory);
    let child = "create new --parent orders --delay-ms 5 --partitions 2 --set max_attempts=3";
    for (line, code, expected) in [
        (child, 0, "created\t"),
        (child, 0, "existed\t"),
        ("create new --parent orders", 4, "mismatch\t"),
        ("create new --parent orders --delay-ms 5 --partitions 3", 4, "mismatch\t"),
        ("create new --parent orders --delay-ms 5 --set max_attempts=4", 4, "mismatch\t"),
        ("create other --parent audit", 4, "the parent is itself a child"),
        ("create other --delay-ms 5", 2, "--parent"),
        ("attach orders audit", 4, "already has a parent"),
        ("attach orders missing", 4, "\"missing\" does not exist"),
        ("detach audit later", 4, "UNKNOWN_LINK"),
        ("children ordres", 4, "did you mean \"orders\""),
    ] {
        let done = broker.run(&["topics"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
        let is_told = done.stdout.starts_with(expected) || done.stderr.contains(expected);
        assert!(done.code == Some(code) && is_told, "{line}: {done:?}");
    }
}

/// The path and stage of each row of a trace, and its stderr.
fn trace(broker: &Broker, args: &[&str]) -> (Vec<String>, String) {
    let done = broker.run(&[&["trace"], args].concat());
    assert_eq!(done.code, Some(0), "{done:?}");
    let rows = done.stdout.lines().map(|line| line.split('\t').skip(2).take(2).collect::<Vec<_>>().join(" "));
    (rows.collect(), done.stderr)
}

#[test]
#[ignore = "slow"]
fn p7_trace_follows_a_message_into_the_children_and_back_to_the_parent() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = linked(&directory);
    broker.rows(&["pub", "audit", "a direct message, which shifts the sequence of the copy"]);
    publish_and_wait_for_the_copy(&broker);
    broker.rows(&["topics", "purge", "audit"]);
    let (rows, notes) = trace(&broker, &["orders", "0", "1"]);
    assert_eq!(rows, ["- stored", "orders->audit copied", "audit stored", "audit/default dropped"]);
    assert_eq!(
        notes.replace(|letter: char| letter.is_ascii_digit(), "0"),
        "orders->audit: copied\norders->later: delayed\n  due at 0000-00-00T00:00:00.000Z\naudit/default: dropped\n"
    );
    let (rows, _) = trace(&broker, &["audit", "0", "2"]);
    assert_eq!(rows, ["orders stored", "orders->audit copied", "- stored", "audit/default dropped"]);
    broker.rows(&["topics", "delete", "audit"]);
    let (rows, notes) = trace(&broker, &["orders", "0", "1"]);
    assert!(rows.len() == 2 && notes.ends_with("not followed: the other topic has been deleted\n"), "{rows:?} {notes}");
}
