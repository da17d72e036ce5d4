//! Exchanges and bindings in a topology file.

use crate::support::{Broker, Done, broker_with_topic};

const FILE: &str = r#"
[exchanges.events]
type = "topic"
alternate = "regions"
bindings = [{ exchange = "regions", key = "Order.*" }]

[exchanges.regions]
type = "headers"
internal = true
bindings = [{ topic = "orders", match = { mode = "any", headers = { Region = "EU" }, present = ["vip"] } }]
"#;

pub(super) fn topology(broker: &Broker, command: &str, text: &str) -> Done {
    broker.run_with_stdin(&["topology", command, "-"], text.as_bytes())
}

#[test]
#[ignore = "slow"]
fn export_rebuilds_the_exchanges() {
    let (folder, broker) = broker_with_topic(&[]);
    let changes = "create\texchange\tevents\t\ncreate\texchange\tregions\t\n\
        create\tbinding\tevents->regions\tto an exchange, key: Order.*\n\
        create\tbinding\tregions->orders\tmatch: any {\"Region\":\"EU\",\"vip\":null}\n";
    assert_eq!(topology(&broker, "apply", FILE).stdout, changes);

    let other = Broker::start(&folder.path().join("other"));
    assert_eq!(topology(&other, "apply", &broker.rows(&["topology", "export"])).code, Some(0));
    other.rows(&["exchanges", "bind", "events", "--topic", "orders", "--key", "a"]);

    let diff = topology(&other, "diff", FILE);
    assert_eq!(diff.stdout, "extra\ttopic\torders\t\nextra\tbinding\tevents->orders\tkey: a\n");
    assert_eq!(diff.code, Some(0));
}

#[test]
#[ignore = "slow"]
fn conflict_or_mistake_changes_nothing() {
    let (_folder, broker) = broker_with_topic(&[]);
    assert_eq!(topology(&broker, "apply", FILE).code, Some(0));
    let before = broker.rows(&["topology", "export"]);

    for (text, code, cause) in [
        ("[exchanges.regions]\ntype = 'headers'", 4, "internal: true -> false"),
        ("[topics.orders]\nschema = '{}'", 4, "cannot have a schema"),
        ("bindings = [{ topic = 'missing' }]", 4, "does not exist"),
        ("bindings = [{ key = 'a' }]", 2, "either topic or exchange"),
        ("bindings = [{ queue = 'orders' }]", 2, "line 3: unknown field `queue`"),
        ("bindings = [{ topic = 'orders', match = { present = ['a'] } }]", 2, "type headers"),
        (&format!("bindings = [{{ topic = 'orders', key = '{}' }}]", "k".repeat(256)), 2, "255"),
        ("[exchanges.'a b']\ntype = 'direct'", 2, "exchange a b"),
    ] {
        let done = topology(&broker, "apply", &format!("[exchanges.a]\ntype = 'direct'\n{text}"));
        assert!(done.code == Some(code) && done.stderr.contains(cause), "{text}: {done:?}");
    }
    assert_eq!(broker.rows(&["topology", "export"]), before);
}
