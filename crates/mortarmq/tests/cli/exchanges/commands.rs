//! `exchanges` and `pub --exchange`.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use crate::support::broker_with_topic;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
#[ignore = "slow"]
fn commands_print_their_columns() {
    let (_folder, broker) = broker_with_topic(&[]);
    for (line, rows) in [
        ("exchanges create events --type topic", "events\ttopic\t0\t0\t0\t0\t0\t0\n"),
        ("exchanges create eu --type headers --internal", "eu\theaders\t0\t0\t0\t0\t0\t0\n"),
        ("exchanges bind events --exchange eu --key order.*", "bound\n"),
        ("exchanges bind eu --topic orders --match Region=eu --match vip --mode any", "bound\n"),
        ("exchanges bindings events", "exchange\teu\torder.*\t-\n"),
        ("exchanges bindings eu", "topic\torders\t\tany {\"Region\":\"eu\",\"vip\":null}\n"),
        ("pub --exchange events --routing-key order.paid -H Region=eu -n 2 order-{n}", "1\n1\n"),
        ("pub --exchange events --allow-unroutable lost", "0\n"),
        ("exchanges delete eu", "deleted\n"),
        ("exchanges delete eu", "not_found\n"),
        ("exchanges list", "events\ttopic\t0\t3\t2\t1\t0\t2\n"),
        ("balance --exchanges", "events\t3\t2\t1\t0\t2\t0\n"),
        ("exchanges bind events --topic orders --key a", "bound\n"),
        ("exchanges unbind events --topic orders --key b", "not_found\n"),
        ("exchanges unbind events --topic orders --key a", "unbound\n"),
        ("exchanges bindings events", ""),
    ] {
        assert_eq!(broker.rows(&words(line)), rows, "{line}");
    }

    assert!(broker.rows(&words("exchanges show events")).contains("copies\t2\nalternate\t-\ninternal\tfalse\n"));
    assert!(broker.rows(&words("peek orders")).contains("order-2"));
}

#[test]
fn partial_publish_names_the_full_topic() {
    let (_folder, broker) = broker_with_topic(&[]);
    for line in [
        "exchanges create events --type fanout",
        "topics create full --set max_ready=0",
        "exchanges bind events --topic full",
        "exchanges bind events --topic orders",
    ] {
        broker.rows(&words(line));
    }

    let done = broker.run(&words("pub --exchange events --partial x"));
    assert!(done.code == Some(0) && done.stdout == "1\n" && done.stderr.contains("topics: full"), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn mistakes_get_a_remedy() {
    let (_folder, broker) = broker_with_topic(&[]);
    for (line, code, text) in [
        ("exchanges create events --type topic --alternate later", 0, "later does not exist"),
        ("exchanges create events --type direct", 4, "EXCHANGE_EXISTS_MISMATCH"),
        ("exchanges bind events --topic orders --key order*", 0, "whole words"),
        ("exchanges bind events --topic order", 4, "did you mean \"orders\""),
        ("exchanges bind events --topic orders --match a=1 --match a=2", 2, "twice"),
        ("pub --exchange event x", 4, "did you mean \"events\""),
        ("pub --exchange events x", 4, "--allow-unroutable"),
        ("pub --exchange events orders x", 2, "place of TOPIC"),
        ("pub orders x --routing-key a", 2, "--exchange"),
    ] {
        let done = broker.run(&words(line));
        assert!(done.code == Some(code) && done.stderr.contains(text), "{line}: {done:?}");
    }
}

#[test]
#[ignore = "slow"]
fn p3_publish_survives_a_restart() {
    let (_folder, mut broker) = broker_with_topic(&[]);
    broker.rows(&words("exchanges create events --type fanout"));
    broker.rows(&words("exchanges bind events --topic orders"));

    let mut publisher =
        broker.command(&words("pub --exchange events x -n 200")).stdout(Stdio::piped()).spawn().unwrap();
    let mut rows = BufReader::new(publisher.stdout.take().unwrap()).lines();
    rows.next().unwrap().unwrap();
    broker.restart();

    assert!(publisher.wait().unwrap().success());
    assert_eq!(broker.rows(&words("balance --exchanges")), "events\t200\t200\t0\t0\t200\t0\n");
}
