//! The error for a common mistake names its cause, on every interface where it can be made.

use serde_json::json;

use crate::support::{Cluster, Done};

#[track_caller]
fn assert_fails(done: &Done, code: i32, cause: &str) {
    assert!(done.code == Some(code) && done.stderr.contains(cause), "expected {cause:?}: {done:?}");
}

#[test]
#[ignore = "slow"]
fn lookalike_is_located() {
    let (node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({"schema": true}));
    let run = |command: &[&str], name: &str, text: &str| {
        let path = node.path(name);
        std::fs::write(&path, text).unwrap();
        node.nodes[0].run(&[command, &[&path]].concat())
    };

    for character in ['\u{a0}', '\u{200b}', '\u{201c}'] {
        let toml = format!("# \u{2014}\nnode_id ={character}0\n");
        let json = format!("{{\n\"\\\"\u{2014}\":{character}0}}");
        assert_fails(&run(&["config", "check"], "a.toml", &toml), 2, "line 2");
        assert_fails(&run(&["config", "check"], "a.json", &json), 2, "line 2");
        assert_fails(&run(&["topology", "diff"], "a.toml", &toml), 2, "line 2");
        assert_fails(&run(&["schemas", "set", "jobs"], "a.json", &json), 2, "line 2");
        jobs.produce("", &json).expect_refused(400, "line 2");
        api.send("POST", "/v1/topics", &json).expect_refused(400, "line 2");
    }

    assert_fails(&run(&["pub", "jobs", "-f"], "a.json", "\u{feff}{}"), 4, "byte order mark");
    jobs.produce("", b"\xff\xfe{\0}\0").expect_refused(400, "not valid UTF-8");
    api.send("POST", "/v1/topics", b"{\0}\0").expect_refused(400, "line 1 column 2");
}

#[test]
fn ack_in_wrong_group() {
    let (_node, api) = Cluster::single();
    for has_default in [true, false] {
        let jobs = api.create(&format!("jobs-{has_default}"), json!({"default_group": has_default}));
        jobs.fill(1);
        let message = jobs.take("group=g");

        for query in ["", "extend=true", "settle=nack", "group=typo"] {
            jobs.settle(&message, query).expect_refused(410, "lease in group").expect_refused(410, "group=NAME");
        }
        jobs.settle(&message, "group=g").expect(204);
        jobs.settle(&message, "group=g").expect_refused(410, "already acked");
    }
}

#[test]
fn wrong_type_is_not_out_of_range() {
    let (_node, api) = Cluster::single();
    let jobs = api.create("jobs", json!({}));

    for field in ["delay_ms", "ttl_ms", "partition"] {
        for (value, problem) in
            [(json!(1.0), "a floating-point"), (json!("1"), "a string"), (json!(-1), "out of range")]
        {
            jobs.produce_batch(json!([{"payload": 1, field: value}]))
                .expect_refused(400, &format!("{field} is {problem}"));
        }
    }
    jobs.consume("lease_ms=1500.0").expect_refused(400, "is not an integer");
    jobs.consume("lease_ms=13h").expect_refused(400, "out of range");
}

#[test]
fn root_gives_directions() {
    let (_node, api) = Cluster::single();
    for path in ["/", "/v1/", "/console"] {
        let text = api.get(path).expect(404).text;
        assert!(text.contains("/v1/openapi.json") && text.contains("web console"), "{text}");
    }
}

#[test]
#[ignore = "slow"]
fn setting_given_twice() {
    let (node, api) = Cluster::single();
    api.create("jobs", json!({}));
    let run = |command: &str| node.nodes[0].run(&command.split(' ').collect::<Vec<_>>());

    for command in [
        "topics create new --set delivery_lease_ms=5s --set lease_ms=6s",
        "topics create new --preset simple --set preset=standard",
        "topics create new --parent jobs -p 4 --set partitions=5",
        "topics set jobs ttl_ms=1h ttl_ms=unset",
        "groups create jobs/new --set order=key --set order=none",
        "groups set jobs/default max_attempts=1 max_attempts=2",
        "sub jobs -g new --ack --timeout 20s --set lease_ms=5s --set lease_ms=6s",
        "defaults set lease_ms=5s lease_ms=6s",
    ] {
        assert_fails(&run(command), 2, "is given twice");
    }
    assert_eq!(run("topics set jobs delivery_lease_ms=5s lease_ms=5000").stdout, "lease_ms\t5000\n");

    for (method, path) in [("PATCH", "topics/jobs"), ("PUT", "topics/jobs/groups/new"), ("PATCH", "defaults")] {
        api.send(method, &format!("/v1/{path}"), r#"{"lease_ms":5000,"lease_ms":6000}"#).expect_refused(400, "twice");
    }

    let file = node.path("twice.json");
    std::fs::write(&file, r#"{"node_id":1,"node_id":2}"#).unwrap();
    assert_fails(&node.nodes[0].run(&["config", "check", &file]), 2, "node_id is given twice");
}

#[test]
fn bad_setting_lists_what_fits() {
    let (node, api) = Cluster::single();
    api.create("jobs", json!({}));
    let run = |command: &str| node.nodes[0].run(&command.split(' ').collect::<Vec<_>>());

    for command in ["topics set jobs", "groups set jobs/default", "defaults set"] {
        assert_fails(&run(&format!("{command} lease_ms=default")), 2, "KEY=unset");
        assert_fails(&run(&format!("{command} max_attempts=none")), 4, "or unset");
    }
    assert!(!run("topics set jobs partitions=9999").stderr.contains("unset"));

    let unknown = run("groups set jobs/default retention=1");
    assert_fails(&unknown, 4, "valid settings: lease_ms");
    assert!(!unknown.stderr.contains("retention_ms") && !unknown.stderr.contains("preset"), "{unknown:?}");
}
