//! Tests of `topology export`, `diff` and `apply`.

use serde_json::json;

use crate::http::client::Api;
use crate::sqs::{LISTEN, call};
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
#[ignore = "slow"]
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
#[ignore = "slow"]
fn nothing_is_deleted_and_a_conflict_or_a_mistake_changes_nothing() {
    let (_folder, broker) = broker_with_topic(&[]);
    assert_eq!(topology(&broker, "apply", FILE).code, Some(0));
    let before = broker.rows(&["topology", "export"]);
    let extra = topology(&broker, "diff", "");
    assert_eq!((extra.code, &*extra.stdout), (Some(0), "extra\ttopic\taudit\t\nextra\ttopic\torders\t\n"));
    assert!(extra.stderr.contains("defines nothing") && !extra.stderr.contains("matches"), "{extra:?}");
    for (text, code, cause) in [
        ("# later\n[topics]", 0, "defines nothing"),
        ("[topics.a]\n[topics.b]\nlease_ms = 30", 2, "topic b: invalid value 30 for lease_ms"),
        ("[topics.a]\n[topics.b]\nretention_ms = '1m'", 2, "topic b: invalid value 60000"),
        ("[topics.a]\n[topics.b]\nstate_entries_max = 9", 2, "topic b: unknown setting"),
        ("[topics.a.groups.g]\norder = 'fifo'", 2, "group a/g: invalid value"),
        ("[topics.a.groups.g]\nttl_ms = 5", 2, "cannot be set on a group"),
        ("[topics.A]\n[topics.Orders]", 2, "only in case"),
        ("[topics.a]\nparent = 'a'", 4, "its own child"),
        ("[topics.a]\nparent = 'audit'", 4, "itself a child"),
        ("[topics.a]\nparent = 'orders'\nfanout_delay_ms = '400d'", 4, "one year"),
        ("[topics.a]\nparent = 'orders'\nfanout_delay_ms = '30d'", 4, "too short"),
        ("[topics.a]\n[topics.orders]\nretention_ms = '1h'", 4, "too short"),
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
        ("[topics.new.sqs.attributes]\nDelaySeconds = '901'", 2, "an integer from 0 to 900"),
        ("[topics.new.sqs.attributes]\nVisibilityTimeout = '5'", 2, "lease_ms"),
        ("[topics.new.sqs.attributes]\nRedrivePolicy = '{}'", 2, "dead_letter_queue"),
        ("[topics.new.sqs]\ndead_letter_queue = 'new'", 2, "another queue"),
        ("[topics.new.sqs]\nDelaySeconds = '5'", 2, "unknown field `DelaySeconds`"),
        ("[topics.'$dlq.orders']\npartitions = 9", 2, "a dead-letter topic cannot set"),
        ("[topics.'$dlq.none']", 4, "its source does not exist"),
        ("\n[topic.new]", 2, "line 2: unknown field `topic`"),
    ] {
        let done = topology(&broker, "apply", text);
        assert!(done.code == Some(code) && done.stderr.contains(cause), "{text}: {done:?}");
    }
    assert_eq!(broker.rows(&["topology", "export"]), before);
}

#[test]
#[ignore = "slow"]
fn export_reproduces_sqs_queues() {
    let folder = tempfile::tempdir().expect("a directory");
    let [old, new] = ["old", "new"].map(|name| Broker::start_with(&folder.path().join(name), &LISTEN));
    let redrive = r#"{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:z","maxReceiveCount":2}"#;
    let queues = [
        ("z", json!({"MessageRetentionPeriod": "60", "VisibilityTimeout": "0", "Policy": "{\r\n\"Id\": \"'\"}"})),
        ("work", json!({"RedrivePolicy": redrive, "DelaySeconds": "5", "ReceiveMessageWaitTimeSeconds": "20"})),
        ("kms", json!({"KmsDataKeyReusePeriodSeconds": "60", "SqsManagedSseEnabled": "false"})),
        (
            "q.fifo",
            json!({"FifoQueue": "true", "ContentBasedDeduplication": "true", "DeduplicationScope": "messageGroup"}),
        ),
    ];
    let tags = json!({"Cost Center.é": "A \"b\"", "empty": ""});
    for (name, attributes) in &queues {
        call(&old, "CreateQueue", json!({"QueueName": name, "Attributes": attributes, "tags": tags}));
    }
    let deny = json!({"RedriveAllowPolicy": r#"{"redrivePermission":"denyAll"}"#});
    call(&old, "SetQueueAttributes", json!({"QueueUrl": "z", "Attributes": deny}));

    let exported = old.rows(&["topology", "export"]);
    assert!(exported.contains("strict_deduplication = true"), "{exported}");
    let applied = topology(&new, "apply", &exported);
    assert_eq!((applied.code, &*applied.stderr), (Some(0), ""));
    assert_eq!(new.rows(&["topology", "export"]), exported);
    for (name, attributes) in queues.iter().chain([&("z", deny)]) {
        let names = Vec::from_iter(attributes.as_object().expect("an object").keys());
        let found = call(&new, "GetQueueAttributes", json!({"QueueUrl": name, "AttributeNames": names}));
        assert_eq!(&found["Attributes"], attributes);
        assert_eq!(call(&new, "ListQueueTags", json!({"QueueUrl": name}))["Tags"], tags);
    }

    let drift = json!({"DelaySeconds": "9", "MessageRetentionPeriod": "61"});
    call(&new, "SetQueueAttributes", json!({"QueueUrl": "z", "Attributes": drift}));
    call(&new, "TagQueue", json!({"QueueUrl": "z", "Tags": {"more": "1"}}));
    let update = "update\tsqs\tz\tattributes.DelaySeconds: \"9\" -> \"\", retention_ms: 61000 -> 60000\n";
    let extra = "extra\tsqs\tz\ttags.more\n";
    for (command, code, rows) in [("diff", 1, &*format!("{update}{extra}")), ("apply", 0, update), ("diff", 0, extra)] {
        let done = topology(&new, command, &exported);
        assert_eq!((done.code, &*done.stdout), (Some(code), rows), "{command}: {}", done.stderr);
    }

    let invalid = r#"{"attributes":{"DelaySeconds":"901"}}"#;
    Api::new(&new.admin_addr).send("PATCH", "/v1/topics/z/sqs", invalid).expect_refused(400, "from 0 to 900");
}

#[test]
#[ignore = "slow"]
fn export_keeps_dead_letter_groups() {
    let (folder, old) = broker_with_topic(&[]);
    let new = Broker::start(&folder.path().join("new"));
    let dead_letter = |broker: &Broker| {
        let orders = Api::new(&broker.admin_addr).topic("orders");
        orders.fill(1);
        orders.settle(&orders.take(""), "settle=dead").expect(204);
    };
    dead_letter(&old);
    assert!(!old.rows(&["topology", "export"]).contains("$dlq"));

    old.rows(&["groups", "create", "$dlq.orders/alerts", "--set", "lease_ms=2m"]);
    let exported = old.rows(&["topology", "export"]);
    let early = topology(&new, "apply", &exported);
    assert!(early.code == Some(0) && early.stderr.contains("run apply again"), "{early:?}");
    assert!(topology(&new, "diff", &exported).stdout.starts_with("deferred\ttopic\t$dlq.orders\t"));

    dead_letter(&new);
    assert_eq!(topology(&new, "apply", &exported).stdout, "create\tgroup\t$dlq.orders/alerts\t\n");
    assert_eq!(new.rows(&["topology", "export"]), exported);
}
