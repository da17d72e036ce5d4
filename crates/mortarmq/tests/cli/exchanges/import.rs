//! `topology import`.

use serde_json::{Value, json};

use super::topology::topology;
use crate::http::client::assert_fields;
use crate::support::{Broker, Done, broker_with_topic, run_with};

/// Part of an export of RabbitMQ 4.2.5.
const DEFINITIONS: &str = include_str!("../../../../../tests/amqp/definitions.json");

fn import(text: &str, flags: &[&str]) -> Done {
    run_with(&[&["topology", "import", "-"], flags].concat(), &[], text.as_bytes())
}

fn imported(text: &str, flags: &[&str]) -> Value {
    let done = import(text, flags);
    assert_eq!(done.code, Some(0), "{done:?}");
    toml::from_str(&done.stdout).unwrap()
}

#[test]
fn policies_become_settings() {
    let file = imported(DEFINITIONS, &["--skip-unsupported"]);
    for (name, settings) in [
        ("@store:orders", json!({"preset": "amqp", "ttl_ms": 60_000, "max_ready": 100, "overflow": "reject"})),
        ("@store:orders", json!({"dead_letter_exchange": "@store:dead", "dead_letter_routing_key": "Expired"})),
        ("@store:e-mail~20f~C3~BCr~20Kunden", json!({"max_ready": 1000, "max_priority": 3})),
        ("@billing:invoices", json!({"max_attempts": 51, "delete_idle_ms": 86_400_000, "max_ready_bytes": 1 << 20})),
    ] {
        assert_fields(&file["topics"][name], settings);
    }

    for name in ["@store:dead", "@billing:receipts"] {
        assert_eq!(
            file["topics"][name],
            json!({"preset": "amqp", "groups": {"default": {}}}),
            "no policy covers {name}"
        );
    }
    assert_eq!(file["topics"].as_object().unwrap().len(), 5);
    assert_eq!(file["exchanges"]["@store:events"]["alternate"], "@store:dead");
}

#[test]
#[ignore = "slow"]
fn imported_file_applies() {
    let (folder, broker) = broker_with_topic(&[]);
    let file = import(DEFINITIONS, &["--skip-unsupported"]).stdout;
    for command in ["apply", "diff"] {
        let done = topology(&broker, command, &file);
        assert_eq!(done.code, Some(0), "{done:?}");
    }

    let publish = ["pub", "--exchange", "@store:events", "--routing-key", "order.paid", "-H", "urgent=x", "paid"];
    assert_eq!(broker.rows(&publish), "2\n");
    assert!(broker.rows(&["peek", "@store:e-mail~20f~C3~BCr~20Kunden"]).contains("paid"));

    let other = Broker::start(&folder.path().join("other"));
    let exported = broker.rows(&["topology", "export"]);
    let done = topology(&other, "apply", &exported);
    assert_eq!(other.rows(&["topology", "export"]), exported, "{done:?}");
}

#[test]
fn report_names_every_loss() {
    let done = import(DEFINITIONS, &[]);
    assert_eq!((done.code, &*done.stdout), (Some(1), ""));
    assert_eq!(done.stderr.matches("cannot convert").count(), 3, "{done:?}");

    for text in [
        "cannot convert queue \"clicks\" in vhost \"store\"",
        "omits internal exchanges",
        "will not cover future",
        "users create checkout --create '@store:orders*' --create '@store:amq.gen*' --produce @store:events --consume '@store:*'",
        "users create auditor --no-grants",
        "add --consume yourself",
    ] {
        assert!(done.stderr.contains(text), "{text}: {}", done.stderr);
    }
}

#[test]
fn administrators_are_named() {
    for (tags, is_named) in [(json!(["administrator"]), true), (json!("x,administrator"), true), (json!(["x"]), false)]
    {
        let done =
            import(&json!({"rabbit_version": "4.2.5", "users": [{"name": "ops", "tags": tags}]}).to_string(), &[]);
        assert_eq!((done.code, done.stderr.contains("--grant-admin")), (Some(0), is_named), "{done:?}");
    }
}

#[test]
fn unsupported_parts_fail_the_import() {
    for (section, items, cause) in [
        ("queues", json!([{"name": "a", "arguments": {"x-custom": 1}}]), "x-custom"),
        ("queues", json!([{"name": "a", "arguments": {"x-consumer-timeout": 1}}]), "x-consumer-timeout"),
        ("queues", json!([{"name": "a"}, {"name": "A"}]), "only in case"),
        ("exchanges", json!([{"name": "a", "type": "x-consistent-hash"}]), "x-consistent-hash"),
        ("policies", json!([{"pattern": "", "definition": {"federation-upstream": "u"}}]), "federation-upstream"),
        ("policies", json!([{"pattern": "(", "definition": {}}]), "pattern"),
        ("parameters", json!([{"component": "shovel", "name": "a", "value": {"src-uri": "secret"}}]), "shovel"),
        ("topic_permissions", json!([{"user": "a", "exchange": "b"}]), "topic permission"),
        ("Queues", json!([{"name": "a"}]), "section \"Queues\""),
    ] {
        let done = import(&json!({"rabbit_version": "4.2.5", section: items}).to_string(), &[]);
        assert!(done.code == Some(1) && done.stderr.contains(cause) && !done.stderr.contains("secret"), "{done:?}");
    }

    for text in ["", "[]", r#"{"error": "not_authorized"}"#, r#"{"queues": [{}]}"#, &DEFINITIONS[..99]] {
        assert_eq!(import(text, &["--skip-unsupported"]).code, Some(2), "{text}");
    }
}

#[test]
fn quoted_limit_is_not_ignored() {
    let done = import(&DEFINITIONS.replace(r#""message-ttl":60000"#, r#""message-ttl":"60000""#), &[]);
    assert!(done.stderr.contains("message-ttl must be an integer"), "{done:?}");
}

#[test]
fn export_of_one_vhost() {
    let queues = json!([{"name": "a", "arguments": []}, {"name": "b", "arguments": {"x-custom": 1}}]);
    let text = json!({"queues": queues, "policies": [{"pattern": "b", "definition": {"max-length": 7}}]});

    let file = imported(&format!("\u{feff}{text}\r\n"), &["--default-vhost", "v", "--ignore-argument", "x-custom"]);
    assert_eq!(file["topics"]["@v:b"]["max_ready"], 7);
}

#[test]
fn subscriber_gets_no_produce_on_queues() {
    let user = |name, write| json!({"user": name, "vhost": "/", "configure": "^$", "write": write, "read": ".*"});
    let text = json!({
        "queues": [{"name": "inbox", "vhost": "/"}, {"name": "events.log", "vhost": "/"}],
        "exchanges": [{"name": "events", "vhost": "/", "type": "fanout"}],
        "users": [{"name": "subscriber"}, {"name": "both"}, {"name": "sender"}],
        "permissions": [
            user("subscriber", r"^(inbox|amq\.gen.*|events)$"),
            user("both", "^events"),
            user("sender", r"^(inbox|amq\.default)$"),
        ],
    });

    let done = import(&text.to_string(), &[]);
    for text in [
        "users create subscriber --produce events --consume '/*'\n",
        "user \"subscriber\": --produce inbox is left out",
        "user \"subscriber\": --produce 'amq.gen*' is left out",
        "user \"both\": unlike in RabbitMQ, --produce 'events*' also allows publishing to queues",
        "users create sender --produce inbox",
    ] {
        assert!(done.stderr.contains(text), "{text}: {}", done.stderr);
    }
}

#[test]
fn text_cannot_steer_the_terminal() {
    let texts = ["a\u{9b}2J", "\"b\"\\\u{202e}", "c\n'\u{2066}"];
    let bindings = texts
        .map(|text| json!({"source": "x", "destination": "q", "destination_type": "queue", "arguments": {text: text}}));
    let definitions = json!({
        "queues": [{"name": "q"}],
        "exchanges": [{"name": "x", "type": "headers"}],
        "bindings": bindings,
        "users": [{"name": "u"}],
        "permissions": [{"user": "u", "vhost": "/", "configure": "\u{202e}+", "write": "", "read": ""}],
    });

    let (_folder, broker) = broker_with_topic(&[]);
    let converted = import(&definitions.to_string(), &[]);
    let applied = topology(&broker, "apply", &converted.stdout);
    let exported = broker.run(&["topology", "export"]);
    broker.rows(&["pub", "orders", texts[1]]);
    let [plain, as_json] = [&["peek", "orders"][..], &["peek", "orders", "--json"]].map(|args| broker.run(args));

    for done in [&converted, &applied, &exported, &plain, &as_json] {
        assert!(done.code == Some(0) && done.stdout.is_ascii() && done.stderr.is_ascii(), "{done:?}");
    }

    let file = toml::from_str::<Value>(&exported.stdout).unwrap().to_string();
    for text in texts {
        assert!(file.contains(&json!({text: text}).to_string()), "{text:?}: {file}");
    }
}
