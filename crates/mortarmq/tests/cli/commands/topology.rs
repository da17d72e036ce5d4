//! Tests of `topology export`, `diff` and `apply`.

use crate::support::{Broker, Done, broker_with_topic};

const FILE: &str = r#"
[topics.audit]
parent = "orders"
fanout_delay_ms = "1m"

[topics.orders]
partitions = 2
retention_bytes = "1GiB"
schema = '{"type": "object"}'

[topics.orders.groups.billing]
lease_ms = "2m"
order = "none"
"#;

fn topology(broker: &Broker, command: &str, text: &str) -> Done {
    broker.run_with_stdin(&["topology", command, "-"], text.as_bytes())
}

#[test]
fn a_file_is_applied_once_and_its_export_rebuilds_it_on_another_broker() {
    let (folder, broker) = broker_with_topic(&[]);
    let changes = "create\ttopic\taudit\t\nupdate\ttopic\torders\tpartitions: 1 -> 2, retention_bytes: 0 -> 1073741824\n\
        create\tschema\torders\t\ncreate\tgroup\torders/billing\t\ncreate\tlink\torders->audit\t\n";
    let from_windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    for (command, code, rows) in [("diff", 1, changes), ("apply", 0, changes), ("diff", 0, ""), ("apply", 0, "")] {
        let done = topology(&broker, command, &from_windows);
        assert_eq!((done.code, &*done.stdout), (Some(code), rows), "{command}: {}", done.stderr);
    }
    assert_eq!(broker.run(&["pub", "orders", "no object"]).code, Some(4));
    assert_eq!(broker.rows(&["groups", "ls", "orders"]), "billing\torders\t0\tempty\n");
    let exported = broker.rows(&["topology", "export"]);
    assert!(exported.contains("fanout_delay_ms = 60000") && exported.contains("lease_ms = 120000"), "{exported}");

    let other = Broker::start(&folder.path().join("other"));
    assert_eq!(topology(&other, "apply", &exported).code, Some(0));
    assert_eq!(other.rows(&["topology", "export"]), exported);
    let split = broker.run(&["topology", "apply", "-", "--admin", &other.admin_addr]);
    assert!(split.code == Some(2) && split.stderr.contains("same cluster"), "{split:?}");
    let changed = topology(&other, "apply", &FILE.replace("\"2m\"", "\"3m\""));
    assert_eq!(changed.stdout, "update\tgroup\torders/billing\tlease_ms: 120000 -> 180000\n");
}

#[test]
fn nothing_is_deleted_and_a_conflict_or_a_mistake_changes_nothing() {
    let (_folder, broker) = broker_with_topic(&[]);
    assert_eq!(topology(&broker, "apply", FILE).code, Some(0));
    let before = broker.rows(&["topology", "export"]);
    let extra = topology(&broker, "diff", "");
    assert_eq!((extra.code, &*extra.stdout), (Some(0), "extra\ttopic\taudit\t\nextra\ttopic\torders\t\n"));
    for (text, code, cause) in [
        ("", 0, "already matches"),
        ("[topics.orders]\npartitions = '2'\nschema = '{\"title\":\"a\",\"type\":\"object\"}'", 0, "already matches"),
        ("[topics.new]\n[topics.orders]\nschema = '{\"type\":\"string\"}'", 4, "schema orders: "),
        ("[topics.new]\n[topics.orders]\npartitions = 1", 4, "partitions can only grow"),
        ("[topics.new]\n[topics.orders.groups.billing]\ntype = 'exclusive'", 4, "a group's type cannot change"),
        ("[topics.new]\n[topics.audit]\nparent = 'new'", 4, "detach it first"),
        ("[topics.new]\nparent = 'nobody'", 4, "the parent does not exist"),
        ("[topics.new]\nlease_sm = 1000", 2, "did you mean \"lease_ms\""),
        ("[topics.new]\nlease_ms = 'soon'", 2, "topic new: lease_ms: expected a duration"),
        ("[topics.new.v2]", 2, "quote a name that has a dot"),
        ("[topics.new]\nschema = '{'", 2, "the schema is not valid JSON"),
        ("[topics.new]\nparent = 'orders'\nschema = '{}'", 2, "the schema of its parent"),
        ("\n[topic.new]", 2, "line 2: unknown field `topic`"),
    ] {
        let done = topology(&broker, "apply", text);
        assert!(done.code == Some(code) && done.stderr.contains(cause), "{text}: {done:?}");
    }
    assert_eq!(broker.rows(&["topology", "export"]), before);
}
