//! Valid requests that are probably mistakes are refused or get a warning, on the command line and over HTTP.

use serde_json::json;

use crate::support::{Cluster, run};

#[test]
#[ignore = "slow"]
fn commands_warn_of_mistakes() {
    let (cluster, _) = Cluster::single();
    for (line, input, warning) in [
        ("topics create t", "", ""),
        ("pub t x --delay 5s --ttl 60s", "", ""),
        ("pub t x --delay 5s --ttl 0", "", ""),
        ("groups create t/g --tail --set retry_backoff_base_ms=2h", "", "at most 3600000 ms, unless"),
        ("topics purge t", "", ""),
        ("pub t x --timeout 600", "", ""),
        ("topics create d --parent t --delay-ms 5000", "", ""),
        ("groups set t/g lease_ms=1m", "", ""),
        ("groups set t/g retry_backoff_max_ms=5s", "", "at most 5000 ms"),
        ("groups set t/g retry_backoff_max_ms=2h", "", ""),
        ("topics set t retry_backoff_base_ms=2h", "", "at most 3600000 ms"),
        ("topics create u --set retry_backoff_base_ms=2 --set retry_backoff_max_ms=1", "", "at most 1 ms"),
        ("topology apply -", "[topics.v.groups.g]\nretry_backoff_base_ms = '2h'", "topic v: group g: retry_backoff"),
        ("topology apply -", "[topics.v]\nschema = '{\"note\": 1}'", "topic v: 'note' at the root"),
        ("topology apply -", "[topics.v.sqs]\ndead_letter_queue = 'gone'", "gone does not exist"),
        ("schemas set v - --force", "true", ""),
        ("topology export", "", "earlier schema versions (topic v)"),
        ("defaults set retry_backoff_base_ms=2h", "", "at most 3600000 ms"),
        ("schemas set t -", r#"{"nullable":true}"#, "'nullable' at the root"),
    ] {
        let done = cluster.nodes[0].run_with_stdin(&Vec::from_iter(line.split(' ')), input.as_bytes());
        assert!(done.code == Some(0) && done.stderr.contains(warning), "{line}: {done:?}");
        assert_eq!(done.stderr.contains("warning: "), !warning.is_empty(), "{line}: {done:?}");
    }
}

#[test]
fn durations_that_would_be_misread_are_refused() {
    for (line, cause) in [
        ("pub t x --delay 60s --ttl 5s", "--ttl 65000ms"),
        ("pub t x --ttl 600", "--ttl 600 has no unit"),
        ("pub t x --delay=60000", "--delay 60000ms"),
        ("topics create c --parent t --delay 5000", "--delay 5000 has no unit"),
        ("schedules set s a --payload 1 --interval 3600", "--interval 3600 has no unit"),
    ] {
        let done = run(&Vec::from_iter(line.split(' ').chain(["--server", "127.0.0.1:1", "--admin", "127.0.0.1:1"])));
        assert!(done.code == Some(2) && done.stderr.contains(cause), "{line}: {done:?}");
    }
}

#[test]
fn ambiguous_cron_expressions_are_refused() {
    let (_cluster, api) = Cluster::single();
    api.create("t", json!({}));
    for (cron, remedy) in [
        ("0 0 */2 * SAT", r#"write "*/2" and "+SAT", and for either, "1-31/2" and "SAT""#),
        ("0 0 0 1-7 * */7", r#"write "1-7" and "+*/7", and for either, "1-7" and "0-7/7""#),
        ("0 0 0 1-7 * 0-7/7", ""),
        ("0 0 9 ? * 2-6", "Quartz"),
        ("0 9 ? * 6#3", "Quartz"),
        ("0 0 */2 * +SAT", ""),
        ("0 0 */2 * *", ""),
        ("0 0 */2 * ?", ""),
        ("0 0 1-31/2 * SAT", ""),
        ("0 0 9 ? * FRI#3", ""),
        ("0 9 * * 2-6", ""),
        ("@daily", ""),
    ] {
        let body = json!({"cron": cron, "message": {"payload": 1}});
        let response = api.put("/v1/topics/t/schedules/s", body);
        if remedy.is_empty() {
            response.expect_any(&[200, 201]);
        } else {
            response.expect_refused(400, remedy);
        }
    }
}

#[test]
#[ignore = "slow"]
fn views_say_how_long_attempts_last() {
    let (cluster, api) = Cluster::single();
    for (line, note) in [
        ("topics create t", "after 40 attempts and at most 1day 5h 8m 14s of backoff"),
        ("topics create u --set max_attempts=8", "after 8 attempts and at most 4m 14s of backoff"),
        ("topics create v --preset simple", ""),
        ("topics create w --set max_attempts=0", ""),
        ("topics create child --parent t", "after 40 attempts and at most 1day 5h 8m 14s of backoff"),
        ("groups create t/g --set max_attempts=3", ""),
        ("topics describe t", "after 40 attempts and at most 1day 5h 8m 14s of backoff"),
        ("topics describe v", ""),
        ("groups describe t/g", "after 3 attempts and at most 6s of backoff"),
    ] {
        let done = cluster.nodes[0].run(&Vec::from_iter(line.split(' ')));
        assert!(done.code == Some(0) && done.stderr.contains(note), "{line}: {done:?}");
        assert_eq!(done.stderr.contains("of backoff"), !note.is_empty(), "{line}: {done:?}");
    }

    let created = api.post("/v1/topics", json!({"name": "x", "preset": "standard"})).expect(201).json();
    assert_eq!(created["total_backoff_ms"], 104_894_000);
    assert_eq!(api.get("/v1/topics/t/groups/g").json()["total_backoff_ms"], 6000);
    assert_eq!(api.get("/v1/topics/v").json().get("total_backoff_ms"), None);
}

#[test]
fn responses_warn_of_mistakes() {
    let (_node, api) = Cluster::single();
    let backoff = json!({"retry_backoff_base_ms": 60_000});
    for (method, path, body, warning) in [
        ("POST", "/v1/topics", &json!({"name": "t", "schema": {"nullable": true}}), "'nullable'"),
        ("POST", "/v1/topics", &json!({"name": "u", "retry_backoff_base_ms": 60_000}), "at most 30000 ms"),
        ("PATCH", "/v1/topics/u", &json!({"schema": {"note": "object"}}), "'note'"),
        ("PATCH", "/v1/topics/t", &backoff, "at most 30000 ms"),
        ("PATCH", "/v1/topics/t/groups/default", &backoff, "at most 30000 ms"),
        ("PATCH", "/v1/defaults", &json!({"retry_backoff_max_ms": 500}), "at most 500 ms"),
    ] {
        let response = api.send(method, path, body.to_string()).expect_any(&[200, 201]).json();
        assert!(response["warnings"][0].as_str().is_some_and(|text| text.contains(warning)), "{path}: {response}");
    }
}
