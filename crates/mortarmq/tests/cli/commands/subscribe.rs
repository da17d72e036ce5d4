//! Tests of `sub` and `peek`: a message is settled only as its handler says, and its text stays text.

use std::process::Stdio;
use std::time::Duration;

use crate::support::{Broker, broker_with_topic, wait_for};

/// The counters `delivered`, `dropped`, `dlq` and `depth` of the group `g`.
fn counters(broker: &Broker) -> String {
    let balance = broker.rows(&["balance", "orders"]);
    let row = balance.lines().find(|row| row.starts_with("orders\tg\t")).unwrap();
    row.split('\t').collect::<Vec<_>>()[3..7].join(" ")
}

#[test]
#[ignore = "slow"]
fn a_command_that_cannot_be_run_costs_no_message_an_attempt() {
    let (_folder, broker) = broker_with_topic(&["--set", "max_attempts=1"]);
    broker.rows(&["pub", "orders", "x", "-n", "3"]);
    assert_eq!(broker.run(&["sub", "orders", "-g", "g", "--exec", "echo '"]).code, Some(2));
    for (mode, command) in [
        ("--exec", "./typo.sh"),
        ("--exec", "/dev/null"),
        ("--pipe", "./typo.sh"),
        ("--pipe", "read a"),
        ("--pipe", "cat"),
    ] {
        let done = broker.run(&["sub", "orders", "-g", "g", mode, command]);
        assert!(done.code == Some(1) && done.stderr.contains("released"), "{done:?}");
        assert_eq!(counters(&broker), "0 0 0 3", "{command}");
    }
}

#[test]
fn nothing_is_acked_into_a_pipe_unasked() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.rows(&["pub", "orders", "x"]);
    let done = broker.run(&["sub", "orders", "-g", "g", "-n", "1"]);
    assert!(done.code == Some(2) && done.stderr.contains("--ack"), "{done:?}");
    broker.rows(&["sub", "orders", "-g", "g", "-n", "1", "--ack"]);
    assert_eq!(counters(&broker), "1 0 0 0");
}

#[test]
#[ignore = "slow"]
fn a_pipe_settles_each_message_by_its_reply() {
    let (_folder, broker) = broker_with_topic(&["--set", "retry_backoff_base_ms=0"]);
    broker.run_with_stdin(&["pub", "orders", "--lines"], b"good\nbad\nflaky\n");
    let script = r#"while read -r m; do case $m in *bad*) echo reject too bad;; *first*flaky*) echo nack;; *) echo ack;; esac; done"#;
    let rows = broker.rows(&["consume", "orders", "-g", "g", "-n", "3", "--pipe", script]);
    assert!(rows.ends_with("\t2\tnacked\t\tflaky\n"), "{rows}");
    assert_eq!(counters(&broker), "2 0 1 0");
    assert!(broker.rows(&["dlq", "list", "orders"]).ends_with("\ttoo bad\n"));
    assert_eq!(broker.run(&["dlq", "redrive", "orders", "--reason", "refused"]).code, Some(2));
    assert_eq!(broker.rows(&["dlq", "redrive", "orders", "--reason", "Rejected"]), "1\t1\t0\n");
}

#[test]
fn any_key_and_the_headers_reach_the_command() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.run_with_stdin(&["pub", "orders", "--lines", "--raw", "--key-separator", ":", "-H", "a=b"], b"\0\xff:v\n");
    let script = r#"echo "[$MORTARMQ_KEY] $MORTARMQ_KEY_BASE64 $MORTARMQ_HEADERS""#;
    let done = broker.run(&["sub", "orders", "-g", "g", "-n", "1", "--timeout", "20s", "--exec", script]);
    assert_eq!((done.code, &*done.stderr), (Some(0), "[] AP8= [{\"name\":\"a\",\"value\":\"b\"}]\n"));
}

#[test]
fn a_busy_worker_holds_no_message_that_another_could_take() {
    let (folder, broker) = broker_with_topic(&[]);
    broker.rows(&["pub", "orders", "{n}", "-n", "2"]);
    let mut busy =
        broker.command(&["sub", "orders", "-g", "g", "--exec", "touch busy; while [ -e busy ]; do sleep 0.05; done"]);
    let mut busy = busy.current_dir(folder.path()).stdout(Stdio::null()).spawn().unwrap();
    wait_for(Duration::from_secs(30), || folder.path().join("busy").exists().then_some(()));
    let other = broker.run(&["sub", "orders", "--ack", "-g", "g", "-n", "1", "--raw", "--timeout", "10s"]);
    busy.kill().unwrap();
    busy.wait().unwrap();
    assert_eq!(other.stdout, "2\n");
}

#[test]
#[ignore = "slow"]
fn no_ack_goes_past_the_default_credit_and_says_why_it_waits() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.rows(&["pub", "orders", "x", "-n", "300"]);
    assert_eq!(
        broker.rows(&["sub", "orders", "-g", "g", "--no-ack", "-n", "300", "--timeout", "20s"]).lines().count(),
        300
    );
    let done = broker.run(&["sub", "orders", "-g", "g", "--no-ack", "--timeout", "2s"]);
    assert!(done.code == Some(0) && done.stderr.contains("256 unacked messages"), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn reading_can_start_at_the_tail_and_show_headers() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.rows(&["pub", "orders", "old {n}", "-n", "3"]);
    assert_eq!(broker.rows(&["groups", "create", "orders/g", "--tail", "--set", "lease_ms=2m"]), "ready\n");
    assert_eq!(broker.run(&["groups", "create", "orders/g", "--set", "lease_ms=1m"]).code, Some(4));
    assert_eq!(
        broker.run(&["sub", "orders", "--ack", "-g", "h", "--tail", "-n", "1", "--timeout", "200ms"]).code,
        Some(1)
    );
    broker.rows(&["pub", "orders", "\x1b[2J\r", "-H", "a=b", "-H", "c=d"]);
    assert_eq!(
        broker.rows(&["peek", "orders", "--tail", "2", "-H"]),
        "0\t3\t\told 3\t\n0\t4\t\t\\x1b[2J\\x0d\ta=b,c=d\n"
    );
    assert_eq!(broker.rows(&["peek", "orders", "-n", "1", "--raw"]), "old 1\n");
    assert_eq!(broker.run_on_terminal(&["peek", "orders", "--tail", "1", "--raw"]).stdout, "\\x1b[2J\\x0d\n");
    let row = broker.rows(&["sub", "orders", "--ack", "-g", "g", "-n", "1", "--json", "--show-headers"]);
    assert!(row.contains("\"sequence\":4,") && row.contains(r#""headers":[{"name":"a","value":"b"},"#), "{row}");
}

#[test]
#[ignore = "slow"]
fn an_exclusive_group_shows_its_owners_and_admits_only_exclusive_consumers() {
    let (_folder, broker) = broker_with_topic(&[]);
    let mut member =
        broker.command(&["sub", "orders", "--ack", "-g", "g", "--exclusive", "-n", "1", "--timeout", "60s"]);
    let member = member.stdout(Stdio::piped()).spawn().unwrap();
    let states = || {
        let rows = broker.run(&["groups", "describe", "orders/g"]).stdout;
        let mut states: Vec<_> = rows.lines().map(|row| row.split('\t').nth(5).unwrap().to_owned()).collect();
        states.dedup();
        states
    };
    wait_for(Duration::from_secs(30), || (states() == ["owned"]).then_some(()));
    let shared = broker.run(&["sub", "orders", "--ack", "-g", "g", "-n", "1", "--timeout", "5s"]);
    assert!(shared.code == Some(4) && shared.stderr.contains("exclusive"), "{shared:?}");

    broker.rows(&["pub", "orders", "hello"]);
    assert!(member.wait_with_output().unwrap().stdout.ends_with(b"hello\n"));
    assert_eq!((states(), counters(&broker)), (vec!["unowned".to_owned()], "1 0 0 0".to_owned()));
}
