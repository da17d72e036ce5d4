//! Tests of what only a terminal gets: confirmation, color, progress bars and the live view.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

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
        assert!(
            seen.len() < 1 << 20 && screen.read_exact(&mut byte).is_ok(),
            "no {text:?} in {:?}",
            String::from_utf8_lossy(&seen)
        );
        seen.extend(byte);
    }
}

#[test]
#[ignore = "slow"]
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
#[ignore = "slow"]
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

#[test]
#[ignore = "slow"]
fn top_fits_and_restores_terminal() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.rows(&["groups", "create", &format!("orders/{}-end", "g".repeat(100))]);
    broker.rows(&["pub", "orders", "x", "-n", "17"]);

    for (columns, row_end, signal) in [
        (84, "-end            0     17          0    0  idle           0\x1b[K", None),
        (50, "-end            0     17  idle\x1b[K", Some(Signal::INT)),
        (26, "-end     17\x1b[K", Some(Signal::TERM)),
    ] {
        let (mut top, mut view) = start(&broker, &["top", "-i", "10ms"], false);
        tcsetwinsize(&view, Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
        expect(&mut view, row_end);

        match signal {
            Some(signal) => kill_process(Pid::from_child(&top), signal).unwrap(),
            None => view.write_all(b"q").unwrap(),
        }
        _ = view.read_to_end(&mut Vec::new());
        assert!(top.wait().unwrap().success());
        assert!(tcgetattr(&view).unwrap().local_modes.contains(LocalModes::ICANON | LocalModes::ECHO));
    }
}
