//! Tests of `pub`: it reads files as people save them, and never misreports what it stored.

use std::fs::File;
use std::process::Stdio;

use crate::support::{Broker, Done, broker_with_topic};

fn values(broker: &Broker) -> String {
    broker.rows(&["peek", "orders", "--raw"])
}

#[test]
fn lines_from_windows_are_clean_unless_they_are_raw() {
    let (folder, broker) = broker_with_topic(&[]);
    let file = folder.path().join("lines.txt");
    std::fs::write(&file, "\u{feff}one\r\ntwo\r\n\r\n").unwrap();
    let file = file.to_str().unwrap();
    broker.rows(&["publish", "orders", "-l", "-f", file]);
    assert_eq!(values(&broker), "one\ntwo\n");
    broker.rows(&["pub", "orders", "--lines", "--raw", "--file", file]);
    broker.rows(&["pub", "orders", "--file", file]);
    broker.rows(&["pub", "orders", "{n}"]);
    assert_eq!(values(&broker), "one\ntwo\n\u{feff}one\r\ntwo\r\n\r\n\u{feff}one\r\ntwo\r\n\r\n\n{n}\n");
    let unmarked = broker.run_with_stdin(&["pub", "orders", "--lines"], b"a\0\r\0\n\0");
    assert!(
        unmarked.code == Some(2) && unmarked.stderr.contains("UTF-16") && unmarked.stdout.is_empty(),
        "{unmarked:?}"
    );
    broker.run_with_stdin(&["pub", "orders", "--lines"], b"\xff\xfe\xe9\0\r\0\n\0");
    assert!(values(&broker).ends_with("{n}\n\u{e9}\n"));
}

#[test]
fn each_line_can_have_its_key_and_a_partition_can_be_chosen() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.rows(&["topics", "set", "orders", "partitions=3"]);
    let args = ["pub", "orders", "--lines", "--key-separator", "\\t", "--partition", "2"];
    let done = broker.run_with_stdin(&args, b"a\t1\t2\n\tnone\nno separator\nb\t3\n");
    assert_eq!(done.code, Some(2));
    assert!(done.stderr.contains("line 3: no \"\\t\" ends a key; messages stored: 2"), "{done:?}");
    assert_eq!(broker.rows(&["peek", "orders"]), "2\t1\ta\t1\\t2\n2\t2\t\tnone\n");
}

#[test]
fn p2_a_rejected_line_is_named_with_the_number_that_were_stored() {
    let (_folder, broker) = broker_with_topic(&["--set", "max_message_bytes=8B"]);
    let done = broker.run_with_stdin(&["pub", "orders", "--lines"], b"a\nb\nlonger than eight\nc\nd\n");
    let stored = values(&broker).lines().count();
    assert_eq!((done.code, done.stdout.lines().count()), (Some(4), stored));
    assert!(
        done.stderr.contains("line 3: ") && done.stderr.contains(&format!("messages stored: {stored}\n")),
        "{done:?}"
    );
    assert!(!done.stderr.contains("nothing was stored"), "{done:?}");
}

#[test]
fn one_idempotency_key_is_for_one_message() {
    let (_folder, broker) = broker_with_topic(&[]);
    let args = ["pub", "orders", "--lines", "--idempotency-key", "k"];
    assert_eq!(broker.run_with_stdin(&args, b"a\nb\n").code, Some(2));
    assert_eq!(broker.run(&["pub", "orders", "{n}", "-n", "2", "--idempotency-key", "k"]).code, Some(2));
    assert_eq!(broker.run_with_stdin(&args, b"one\n").code, Some(0));
    assert!(broker.run_with_stdin(&args, b"one\n").stderr.contains("1 of 1 had been stored before"));
    assert!(broker.run_with_stdin(&args, b"two\n").stderr.contains("already used for a different message"));
    assert_eq!(values(&broker), "one\n");
}

#[test]
fn a_closed_stdout_does_not_stop_the_publishing() {
    let (_folder, broker) = broker_with_topic(&[]);
    let mut child = broker.command(&["pub", "orders", "x", "-n", "3000"]).stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(broker.rows(&["peek", "orders", "--tail", "1"]), "0\t3000\t\tx\n");
}

#[test]
fn endless_input_is_rejected_at_the_size_limit() {
    let (_folder, broker) = broker_with_topic(&[]);
    for source in ["--lines", "-"] {
        let done = Done::of(
            broker.command(&["pub", "orders", source]).stdin(File::open("/dev/zero").unwrap()).output().unwrap(),
        );
        assert!(done.code == Some(2) && done.stderr.contains("larger than the limit"), "{done:?}");
    }
}

#[test]
fn a_broker_that_does_not_respond_ends_the_wait_at_the_timeout() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.pause();
    let done = broker.run(&["pub", "orders", "x", "--timeout", "300ms"]);
    assert!(done.code == Some(3) && done.stderr.contains("no confirmation for 300ms"), "{done:?}");
}
