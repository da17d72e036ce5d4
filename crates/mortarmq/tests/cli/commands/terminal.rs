//! Tests of what only a terminal gets: confirmation, color, progress bars and the live view.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Stdio};

use crate::support::{Broker, broker_with_topic, terminal};

/// Starts a command with a color terminal as its stdin, its stderr and, unless `is_piped`, its stdout.
fn start(broker: &Broker, args: &[&str], is_piped: bool) -> (Child, File) {
    let (ours, theirs) = terminal();
    let side = || Stdio::from(theirs.try_clone().unwrap());
    let mut command = broker.command(args);
    command.env("TERM", "xterm").stdin(side()).stderr(side()).stdout(if is_piped { Stdio::null() } else { side() });
    (command.spawn().unwrap(), ours)
}

/// Reads until the text appears. Fails if the command exits before that.
fn expect(screen: &mut File, text: &str) {
    let (mut seen, mut byte) = (Vec::new(), [0]);
    while !seen.ends_with(text.as_bytes()) {
        assert!(screen.read_exact(&mut byte).is_ok(), "no {text:?} in {:?}", String::from_utf8_lossy(&seen));
        seen.extend(byte);
    }
}

#[test]
fn a_command_that_drops_messages_asks_first() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.rows(&["groups", "create", "orders/g"]);
    broker.rows(&["pub", "orders", "x"]);
    for args in [
        &["topics", "rm", "orders"][..],
        &["topics", "purge", "orders"],
        &["topics", "detach", "orders", "audit"],
        &["groups", "delete", "orders/g"],
        &["groups", "seek", "orders/g", "--to", "latest"],
        &["dlq", "purge", "orders"],
        &["users", "delete", "ada"],
    ] {
        let (mut child, mut screen) = start(&broker, args, false);
        expect(&mut screen, "? [y/N] ");
        screen.write_all(b"\n").unwrap();
        expect(&mut screen, "error:\x1b[0m not confirmed");
        assert_eq!(child.wait().unwrap().code(), Some(1), "{args:?}");
    }
    assert_eq!(broker.rows(&["groups", "list", "orders"]), "g\torders\t1\tempty\n");
    let (mut child, mut screen) = start(&broker, &["topics", "purge", "orders"], false);
    screen.write_all(b"y\n").unwrap();
    expect(&mut screen, "\x1b[1mdropped\x1b[0m\r\n      1");
    assert!(child.wait().unwrap().success());
    let (mut child, mut screen) = start(&broker, &["topics", "delete", "orders", "--yes"], false);
    expect(&mut screen, "deleted");
    assert!(child.wait().unwrap().success());
}

#[test]
fn long_work_shows_a_bar_and_top_redraws() {
    let (_folder, broker) = broker_with_topic(&[]);
    let args = ["pub", "orders", "x", "-n", "10", "--rate", "10"];
    assert_eq!(broker.run(&args).stderr, "");
    broker.rows(&["groups", "create", "orders/g"]);
    assert_eq!(broker.rows(&["top", "-i", "10ms", "orders"]), "orders\tg\t0\t0\t10\t0\t0\tempty\n");
    let (mut top, mut view) = start(&broker, &["top", "-i", "50ms"], false);
    expect(&mut view, "  10  ");
    let (mut child, mut screen) = start(&broker, &args, true);
    expect(&mut screen, " of 10 messages");
    assert!(child.wait().unwrap().success());
    expect(&mut view, "  20  ");
    drop(broker);
    expect(&mut view, "NOT CURRENT");
    top.kill().unwrap();
    top.wait().unwrap();
}
