//! Tests of `schemas`.

use crate::support::{Broker, broker_with_topic};

#[test]
#[ignore = "slow"]
fn a_schema_is_set_enforced_and_printed_unchanged() {
    let folder = tempfile::tempdir().expect("a folder");
    let broker = Broker::start(&folder.path().join("data"));
    broker.rows(&["topics", "create", "orders"]);
    assert_eq!(broker.rows(&["schemas", "list", "orders"]), "");
    assert!(broker.rows(&["topics", "describe", "orders"]).contains("\nowner\t-\nschema_version\t0\n"));

    let file = folder.path().join("order.json");
    std::fs::write(&file, format!("\u{feff}{FIRST}\r\n")).expect("written");
    assert_eq!(broker.rows(&["schemas", "set", "orders", file.to_str().expect("text")]), "1\n");
    broker.rows(&["pub", "orders", r#"{"id":1}"#]);
    let refused = broker.run(&["pub", "orders", "{}"]);
    assert!(refused.code == Some(4) && refused.stderr.contains("SCHEMA_REFUSED"), "{refused:?}");

    let set = broker.run_with_stdin(&["schemas", "set", "orders", "-", "--base-version", "1"], SECOND.as_bytes());
    assert_eq!(set.stdout, "2\n", "{set:?}");
    assert_eq!(broker.rows(&["schemas", "get", "orders"]), format!("{SECOND}\n"));
    assert_eq!(broker.rows(&["schemas", "get", "orders", "--version", "1"]), format!("{FIRST}\n"));
    let listed = format!("version\tbytes\n1\t{}\n2\t{}\n", FIRST.len(), SECOND.len());
    assert_eq!(broker.rows(&["schemas", "list", "orders", "--header"]), listed);
    assert!(broker.rows(&["topics", "describe", "orders"]).contains("\nschema_version\t2\n"));
}

#[test]
#[ignore = "slow"]
fn a_rejected_schema_command_names_its_cause_and_changes_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let broker = Broker::start(&folder.path().join("data"));
    for topic in ["orders", "plain"] {
        broker.rows(&["topics", "create", topic]);
    }
    assert_eq!(broker.run_with_stdin(&["schemas", "set", "orders", "-"], FIRST.as_bytes()).stdout, "1\n");
    for (args, input, code, cause) in [
        (&["set", "orders", "missing.json"][..], "", 2, "cannot read missing.json"),
        (&["set", "orders", "-"], "{\n,}", 2, "stdin is not valid JSON: key must be a string at line 2"),
        (&["set", "orders", "-"], r#"{"type":"string"}"#, 4, "compatible"),
        (&["set", "orders", "-"], r#"{"type":"string"}"#, 4, "pass --force"),
        (&["set", "orders", "-", "--base-version", "2"], SECOND, 4, "version"),
        (&["set", "plain", "-"], "[]", 4, "object"),
        (&["set", "ordres", "-"], SECOND, 4, "did you mean \"orders\""),
        (&["get", "orders", "--version", "2"], "", 4, "has no schema version 2; the current version is 1"),
        (&["get", "plain"], "", 4, "has no schema"),
        (&["list", "ordres"], "", 4, "did you mean \"orders\""),
    ] {
        let done = broker.run_with_stdin(&[&["schemas"], args].concat(), input.as_bytes());
        assert!(done.code == Some(code) && done.stderr.contains(cause), "{args:?}: {done:?}");
    }
    assert_eq!(broker.rows(&["schemas", "get", "orders"]), format!("{FIRST}\n"));

    let forced = broker.run_with_stdin(&["schemas", "set", "orders", "-", "--force"], br#"{"type":"string"}"#);
    assert_eq!(forced.stdout, "2\n", "{forced:?}");
}

#[test]
#[ignore = "slow"]
fn topology_forces_only_the_named_schemas() {
    let (_folder, broker) = broker_with_topic(&[]);
    let run = |args: &[&str], kind: &str| {
        let file = ["a", "b"].map(|name| format!("[topics.{name}]\nschema = '{{\"type\":\"{kind}\"}}'\n")).concat();
        broker.run_with_stdin(&[&["topology"], args, &["-"]].concat(), file.as_bytes())
    };
    assert_eq!(run(&["apply"], "number").code, Some(0));

    for (args, code, text, versions) in [
        (&["diff", "--force-schema=a"][..], 1, "force\tschema\ta\tschema is not backward compatible", 1),
        (&["apply", "--force-schema=a"], 4, "pass --force-schema b", 1),
        (&["apply", "--force-schema=orders"], 2, "has no schema for the topic \"orders\"", 1),
        (&["apply", "--force-schema=a", "--force-schema=b"], 0, "force\tschema\tb", 2),
        (&["apply", "--force-schema=a"], 0, "already matches", 2),
    ] {
        let done = run(args, "integer");

        assert_eq!(done.code, Some(code), "{args:?}: {done:?}");
        assert!(done.stdout.contains(text) || done.stderr.contains(text), "{args:?}: {done:?}");
        assert_eq!(broker.rows(&["schemas", "list", "a"]).lines().count(), versions, "{args:?}");
    }
}

/// Its key order, line ends and number would not survive parsing and printing.
const FIRST: &str = "{\r\n  \"required\": [\"id\"],\r\n  \"properties\": {\"id\": {\"maximum\": 1000.50}}\r\n}";
const SECOND: &str = r#"{"properties":{"id":{"maximum":1.0E4}}}"#;
