//! Searches and counts of jobs, and changes of all matches. The node's own tests cover retention and corrupt records.

use serde_json::{Value, json};

use super::tasks::{all_jobs, fill_states, task};
use crate::http::LONG;
use crate::http::client::{Api, Topic, assert_fields, column};
use crate::support::{Cluster, wait_for};

/// The jobs of all pages, and what they have skipped.
fn search(api: &Api, path: &str) -> (Vec<Value>, Vec<Value>) {
    let (mut jobs, mut skipped, mut token) = (Vec::new(), Vec::new(), String::new());
    loop {
        let page = api.get(&format!("{path}&page_token={token}")).expect(200).json();
        jobs.extend(page["jobs"].as_array().unwrap().iter().cloned());
        skipped.extend(page["skipped"].as_array().unwrap().iter().cloned());

        page["next_page_token"].as_str().unwrap().clone_into(&mut token);
        if token.is_empty() {
            return (jobs, skipped);
        }
    }
}

fn payloads(api: &Api, path: &str) -> Value {
    search(api, path).0.iter().map(|job| job["message"]["payload"].clone()).collect()
}

/// Lets every pending job die, with the error for its payload.
fn kill_all(task: &Topic, error_of: impl Fn(u64) -> String) {
    let jobs = task.take_batch("max=100");
    let dead = |job: &Value| {
        let reason = error_of(job["payload"].as_u64().unwrap());
        json!({"topic": job["topic"], "receipt_handle": job["receipt_handle"], "action": "dead", "reason": reason})
    };
    task.api.post("/v1/work", json!({"settle": Vec::from_iter(jobs.iter().map(dead))})).expect(200);
}

fn three_errors(number: u64) -> String {
    format!("webhook answered {} for order {number}", [503, 400, 410][number as usize % 3])
}

#[test]
fn job_is_found_by_tag_key_or_text() {
    let (_node, api) = Cluster::single();
    let [mail, sms] = ["mail", "sms"].map(|name| task(&api, name));
    let tagged = |task: &Topic, tags: &str| task.with("mortar-header-mortarmq-tags", tags);
    tagged(&mail, r#"["customer:42","order:1"]"#).produce("", "1").expect(202);
    tagged(&mail, r#"["customer:420"]"#).produce("key=ann", "2").expect(202);
    tagged(&mail, "customer:42").produce("key=anna", "3").expect(202);
    tagged(&sms, r#"["customer:42"]"#).with("mortar-header-trace", "t3").produce("", "4").expect(202);
    sms.produce("", r#"{"customer": 42}"#).expect(202);
    mail.settle(&mail.take(""), "").expect(204);

    let customer = json!({"customer": 42});
    for (query, expected) in [
        ("tag=customer:42", json!([1, 4])),
        ("tag=customer:42&tag=order:1", json!([1])),
        ("tag=customer:42&state=done", json!([1])),
        ("tag=customer:42&state=pending", json!([4])),
        ("tag=customer:42&task=sms&task=absent", json!([4])),
        ("key=ann", json!([2])),
        ("text=42", json!([customer])),
        ("search=customer+42&limit=1", json!([1, customer, 4])),
        ("header=trace:t3", json!([4])),
        ("since_ms=9999999999999", json!([])),
    ] {
        assert_eq!(payloads(&api, &format!("/v1/jobs?{query}")), expected, "{query}");
    }

    api.get("/v1/jobs?key=").expect_refused(400, "key is empty");
    api.get("/v1/jobs?key=a&key=b").expect_refused(400, "given twice");
    api.get("/v1/jobs?tags=a").expect_refused(400, "did you mean tag");
    api.get(&format!("/v1/jobs?text={}", "a".repeat(257))).expect_refused(400, "limit is 256");
    api.get("/v1/jobs?text=a&page_token=1_x_").expect_refused(400, "page_token must be");
    api.get("/v1/jobs?text=a&task=absent").expect(404);
    assert_eq!(search(&api, "/v1/jobs?text=a&task=mail&task=absent").1[0]["topic"], "absent");
    mail.get("/jobs/count?task=sms").expect_refused(400, "does not take task");
    mail.get("/dlq/count?state=done").expect_refused(400, "does not take state");
    mail.post("/dlq?error=503", r#"{"action": "purge"}"#).expect_refused(400, "in the body");
}

#[test]
fn search_and_count_agree_on_every_state() {
    let (_node, api) = Cluster::single();
    fill_states(&task(&api, "mail"));

    let states = ["delayed", "pending", "canceled", "running", "dead", "retrying", "done"];
    assert_eq!(all_jobs(&api, "order=newest&limit=2"), states.map(|state| format!("mail {state}")));
    for state in states {
        assert_eq!(all_jobs(&api, &format!("order=newest&state={state}")), [format!("mail {state}")]);
    }
    assert_eq!(all_jobs(&api, "error=secret"), ["mail dead", "mail retrying"]);

    let count = api.get("/v1/jobs/count").expect(200).json();
    assert_eq!(count["states"], Value::from_iter(states.map(|state| (state, 1))));
    assert_fields(&count["errors"][0], json!({"group": "Secret", "count": 2}));
}

#[test]
#[ignore = "slow"]
fn count_has_no_false_state_while_jobs_die_and_return() {
    let (_node, api) = Cluster::single();
    let hooks = task(&api, "hooks");
    (0..10).for_each(|_| hooks.fill(100));

    std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            for _ in 0..3 {
                (0..10).for_each(|_| kill_all(&hooks, three_errors));
                hooks.post("/dlq", r#"{"action": "redrive"}"#).expect(200);
            }
        });
        while !worker.is_finished() {
            let count = hooks.get("/jobs/count?state=pending,running,dead").expect(200).json();
            assert!(count["count"] == 1000 || count["next_page_token"] != "", "{}", count["states"]);
        }
    });
}

#[test]
fn partitions_are_merged_newest_first() {
    let (_node, api) = Cluster::single();
    let events = api.create("events", json!({"partitions": 3}));
    for number in 0..12 {
        events.produce(&format!("partition={}", number * number % 3), number.to_string()).expect(202);
    }

    for limit in [1, 5, 100] {
        assert_eq!(payloads(&api, &format!("{}/jobs?limit={limit}", events.path)), Value::from_iter((0..12).rev()));
    }
    assert_eq!(payloads(&api, &format!("{}/jobs?partition=0&to_sequence=3", events.path)), json!([6, 3, 0]));

    let token = events.get("/jobs?limit=1").json()["next_page_token"].take();
    let (incarnation, _) = token.as_str().unwrap().split_once('_').unwrap();
    let beyond = format!("/jobs/count?page_token={incarnation}_{0}-{0}-{0}-{0}__events", u64::MAX);
    assert_eq!(events.get(&beyond).expect(200).json()["count"], 12);
}

#[test]
fn time_of_a_retried_job_is_that_of_its_enqueue() {
    let (_node, api) = Cluster::single();
    let hooks = task(&api, "hooks");
    hooks.fill(2);
    let count = |query: &str| hooks.get(&format!("/jobs/count?{query}")).expect(200).json();
    let enqueued = count("")["newest_at_ms"].as_u64().unwrap();

    wait_for(LONG, || (std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() > u128::from(enqueued) + 20).then_some(()));
    kill_all(&hooks, three_errors);
    assert_eq!(count(&format!("state=dead,pending&until_ms={enqueued}"))["count"], 2);
    assert_eq!(count(&format!("state=dead&since_ms={}", enqueued + 1))["count"], 2);

    hooks.post("/dlq", r#"{"action": "redrive"}"#).expect(200);
    assert_fields(&count(&format!("state=pending&until_ms={enqueued}")), json!({"count": 2, "errors": []}));
    assert_eq!(count(&format!("state=pending&since_ms={}", enqueued + 1))["count"], 0);
}

#[test]
fn search_says_what_it_could_not_read() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let [mail, pay, secret] = ["mail", "pay", "secret"].map(|name| task(admin, name));
    for task in [&mail, &pay, &secret] {
        task.produce("", "42").expect(202);
    }
    mail.produce("", r#"{"$stored":"shop/a/42","bytes":9}"#).expect(202);
    kill_all(&pay, |_| "card 42".to_owned());

    let grants = json!([{"action": "consume", "patterns": ["mail"]}, {"action": "produce", "patterns": ["pay"]}]);
    let support = admin.create_user("support", grants);
    let (jobs, skipped) = search(&support, "/v1/jobs?text=42");
    assert_eq!(
        (column(&json!(jobs), "topic"), column(&json!(skipped), "topic")),
        (json!(["mail"]), json!(["mail", "pay"]))
    );

    assert_fields(&support.get("/v1/jobs/count?task=pay").json(), json!({"count": 1, "errors": []}));
    assert!(!support.get("/v1/jobs?task=pay&order=newest").expect(200).text.contains("card"));
    for path in ["jobs?error=card", "jobs/count?key=a", "dlq/search", "dlq/count"] {
        support.get(&format!("/v1/topics/pay/{path}")).expect(403);
    }
}

#[test]
fn one_error_is_retried_and_the_rest_are_purged() {
    let (mut cluster, api) = Cluster::single();
    let hooks = task(&api, "hooks");
    hooks.fill(30);
    kill_all(&hooks, three_errors);

    let node = &cluster.nodes[0];
    let groups = node.rows(&["jobs", "count", "--state", "dead", "--errors"]);
    assert_eq!(groups.lines().filter(|row| row.starts_with("10\twebhook answered")).count(), 3, "{groups}");

    let retry = ["jobs", "retry", "--error-group", "webhook answered 503 for order #"];
    assert_eq!(node.rows(&[&retry[..], &["--dry-run"]].concat()), "10\t0\t0\n");
    assert_eq!(node.rows(&retry), "10\t10\t0\n");
    assert_eq!(node.rows(&["jobs", "purge", "--task", "hooks"]), "20\t20\t0\n");
    assert_eq!(
        column(&json!(hooks.drain("")), "payload")
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it.as_u64().unwrap() % 3 == 0)
            .count(),
        10
    );

    for words in [&["jobs", "purge"][..], &["jobs", "cancel", "--key", ""], &["jobs", "retry", "--state", "done"]] {
        assert_eq!(node.run(words).code, Some(2), "{words:?}");
    }

    cluster.nodes[0].kill();
    cluster.serve(&[0]);
    assert_fields(&api.get("/v1/tasks/hooks").json()["jobs"], json!({"done": 10, "dead": 0, "dropped": 20}));
    assert_eq!(api.get("/v1/jobs/count").json()["states"], json!({"done": 10, "dropped": 20}));
    assert_fields(&hooks.get("/jobs/0/1").json(), json!({"state_name": "dead", "purged": true}));
    hooks.post("/jobs/0/1/purge", "").expect_refused(409, "was purged");
}

#[test]
fn job_that_dies_again_is_not_found_twice() {
    let (_node, api) = Cluster::single();
    let hooks = task(&api, "hooks");
    hooks.fill(5);
    kill_all(&hooks, three_errors);

    let (mut retried, mut token) = (Vec::new(), String::new());
    while retried.is_empty() || !token.is_empty() {
        let page = api.get(&format!("/v1/jobs?state=dead&order=newest&limit=2&page_token={token}")).json();
        api.post("/v1/jobs/retry", json!({"ids": column(&page["jobs"], "id")})).expect(200);
        kill_all(&hooks, three_errors);

        retried.extend(page["jobs"].as_array().unwrap().iter().map(|job| job["offset"].as_u64().unwrap()));
        page["next_page_token"].as_str().unwrap().clone_into(&mut token);
    }
    retried.sort_unstable();
    assert_eq!(retried, [0, 1, 2, 3, 4]);
}

#[test]
fn dead_letters_are_redriven_by_the_end_of_a_long_traceback() {
    let (cluster, api) = Cluster::single();
    let hooks = task(&api, "hooks");
    hooks.fill(9);
    let frames = "  File \"app.py\", line 503, in send\n".repeat(30);
    kill_all(&hooks, |number| format!("Traceback (most recent call last):\n{frames}{}", three_errors(number)));

    assert_eq!(column(&hooks.get("/dlq/count").json()["errors"], "count"), json!([3, 3, 3]));
    assert_eq!(hooks.get("/dlq/search?error=410&limit=2").json()["dead_letters"].as_array().unwrap().len(), 2);
    assert_eq!(cluster.nodes[0].rows(&["dlq", "redrive", "hooks", "--error", "503"]), "3\t3\t0\n");
    assert_eq!(payloads(&api, "/v1/jobs?state=pending&order=newest"), json!([6, 3, 0]));
}

#[test]
#[ignore = "slow"]
fn search_and_list_cover_many_tasks_in_two_shards() {
    let (_node, api) = Cluster::single();
    api.post("/v1/cluster/shards", json!({})).expect(202);
    wait_for(LONG, || (api.get("/v1/cluster/shards").json()["shards"][1]["open"] == true).then_some(()));
    for number in 0..230 {
        task(&api, &format!("task-{number:03}")).produce("key=ann", number.to_string()).expect(202);
    }

    assert_eq!(payloads(&api, "/v1/jobs?key=ann&limit=1000"), Value::from_iter(0..230));
    assert_eq!(
        all_jobs(&api, "limit=1000"),
        Vec::from_iter((0..230).map(|number| format!("task-{number:03} pending")))
    );
}
