//! `schedules`, and schedules in topology files.

use crate::support::{Broker, Done, broker_with_topic};

const FILE: &str = r#"
[topics.orders.schedules.report]
cron = "0 9 * * MON-FRI"
payload = '{"b": 1.0, "a": 2} '
headers = { team = "billing" }

[topics.orders.schedules.sweep]
interval_ms = "1h"
payload = "/w=="
payload_encoding = "base64"
key = "k"
ttl_ms = "5m"
"#;

fn topology(broker: &Broker, command: &str, text: &str) -> Done {
    broker.run_with_stdin(&["topology", command, "-"], text.as_bytes())
}

#[test]
fn set_list_describe_delete() {
    let (_folder, broker) = broker_with_topic(&[]);
    let set = ["schedules", "set", "orders", "sweep", "--interval", "1h", "--payload", "a\u{1b}b", "-H", "h=v"];
    let row = broker.rows(&set);
    assert!(row.starts_with("orders\tsweep\tevery 1h\t-\tactive\t") && row.ends_with("Z\t-\t0\t0\n"), "{row}");
    for args in [&set[..], &["schedules", "list"], &["schedules", "list", "orders"]] {
        assert_eq!(broker.rows(args), row);
    }

    let described = broker.rows(&["schedules", "describe", "orders", "sweep"]);
    assert!(described.contains("\npayload\ta") && !described.contains('\u{1b}'), "{described}");

    assert_eq!(broker.rows(&["schedules", "delete", "orders", "sweep", "--yes"]), "deleted\n");
    assert_eq!(broker.rows(&["schedules", "list"]), "");
}

#[test]
fn reset_leaves_a_schedule_that_waits_for_room() {
    let (_folder, broker) = broker_with_topic(&[]);
    broker.rows(&["topics", "set", "orders", "max_ready=0"]);
    let row = broker.rows(&["schedules", "set", "orders", "sweep", "--interval", "1h", "--payload", "1"]);
    assert!(row.contains("\tblocked\t"), "{row}");

    assert_eq!(broker.rows(&["schedules", "reset"]), "");
    assert_eq!(broker.rows(&["schedules", "list"]), row);
}

#[test]
#[ignore = "slow"]
fn topology_round_trip() {
    let (folder, broker) = broker_with_topic(&[]);
    let created = "create\tschedule\torders/report\t\ncreate\tschedule\torders/sweep\t\n";
    for (command, code, rows) in [("diff", 1, created), ("apply", 0, created), ("diff", 0, "")] {
        let done = topology(&broker, command, FILE);
        assert_eq!((done.code, &*done.stdout), (Some(code), rows), "{command}: {}", done.stderr);
    }

    let other = Broker::start(&folder.path().join("other"));
    assert_eq!(topology(&other, "apply", &broker.rows(&["topology", "export"])).code, Some(0));
    assert_eq!(topology(&other, "diff", FILE).code, Some(0));

    let changed = topology(&other, "apply", &FILE.replace("1h", "2h"));
    assert_eq!(changed.stdout, "update\tschedule\torders/sweep\tinterval_ms: 3600000 -> 7200000\n");
    assert_eq!(topology(&other, "diff", "[topics.orders]").stdout, created.replace("create", "extra"));
}

#[test]
#[ignore = "slow"]
fn topology_rejects_before_any_change() {
    let (_folder, broker) = broker_with_topic(&[]);
    for (file, cause) in [
        (FILE.replace("0 9", "0 99"), "schedule report: invalid cron expression"),
        (FILE.replace("0 9", "*/90 9"), "the step exceeds the field"),
        (FILE.replace("ttl_ms", "ttl"), "unknown field `ttl`"),
        (FILE.replace("ttl_ms", "priority = 5\nttl_ms"), "priority 5 needs a topic"),
        (FILE.replace("cron =", "partition = 99\ncron ="), "partition 99 does not exist"),
        (FILE.replace("sweep", "'..'"), "the name of a schedule"),
        (format!("[topics.orders]\nschema = '{{\"type\": \"object\"}}'{FILE}"), "schedule orders/sweep: "),
    ] {
        let done = topology(&broker, "apply", &file);
        assert!(done.code != Some(0) && done.stdout.is_empty() && done.stderr.contains(cause), "{done:?}");
    }
}
