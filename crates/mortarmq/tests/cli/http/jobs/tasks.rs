//! The lists of tasks, workers and all jobs, across grants and shards. The node's own tests cover the rules that take time.

use std::time::Duration;

use serde_json::{Value, json};

use super::declarations::nightly;
use crate::http::LONG;
use crate::http::client::{Api, Topic, assert_fields, column, handle};
use crate::support::{Cluster, wait_for};

pub(super) fn task(api: &Api, name: &str) -> Topic {
    let hour_ms = 3_600_000;
    let settings = json!({
        "preset": "jobs", "partitions": 1, "lease_ms": hour_ms, "retry_backoff_base_ms": hour_ms, "retry_backoff_max_ms": hour_ms,
    });
    api.with("x-narad-client", "test web-1:77").create(name, settings)
}

fn heartbeat(task: &Topic, phase: &str, tasks: Value) {
    let body = json!({"app": "shop", "worker": "a", "phase": phase, "slots": 4, "tasks": tasks});
    assert_eq!(task.api.post("/v1/declarations", body).expect(200).json()["errors"], json!([]));
}

/// Gives `mail` one job in each state but `dropped`, and returns the id of the running one.
pub(super) fn fill_states(mail: &Topic) -> String {
    mail.fill(6);
    let taken = mail.take_batch("max=4");
    mail.settle(&taken[0], "").expect(204);
    mail.settle(&taken[1], "settle=nack&reason=Secret%0Aat+line+1").expect(204);
    mail.settle(&taken[2], "settle=dead&reason=Secret").expect(204);
    mail.post("/jobs/0/4/cancel", "").expect(200);
    super::schedule(mail);
    taken[3]["id"].as_str().unwrap().to_owned()
}

/// The task and the state of each job, from all pages.
pub(super) fn all_jobs(api: &Api, query: &str) -> Vec<String> {
    let mut jobs = Vec::new();
    let mut token = String::new();
    loop {
        let page = api.get(&format!("/v1/jobs?{query}&page_token={token}")).expect(200).json();
        let name = |job: &Value| format!("{} {}", job["topic"].as_str().unwrap(), job["state_name"].as_str().unwrap());
        jobs.extend(page["jobs"].as_array().unwrap().iter().map(name));

        page["next_page_token"].as_str().unwrap().clone_into(&mut token);
        if token.is_empty() {
            return jobs;
        }
    }
}

#[test]
fn task_shows_its_jobs_error_and_schedule() {
    let (_node, api) = Cluster::single();
    let mail = task(&api, "mail");
    api.create("events", json!({})).fill(1);
    heartbeat(&mail, "start", json!([{"topic": "mail", "schedule": nightly()}]));
    fill_states(&mail);

    let shown = api.get("/v1/tasks/mail").expect(200).json();
    let jobs = json!({
        "pending": 1, "delayed": 1, "retrying": 1, "running": 1, "done": 1, "dead": 1, "canceled": 1, "dropped": 0,
    });
    assert_fields(&shown, json!({"name": "mail", "app": "shop", "workers": 1, "failing": false, "jobs": jobs}));
    assert_fields(&shown["last_hour"], json!({"done": 1, "failed": 2, "dead": 1, "failure_share": 0.667}));
    assert_fields(&shown["error"], json!({"text": "Secret", "count": 2, "of": 2}));
    assert_eq!(shown["schedule"]["cron"], "0 3 * * *");
    let points = shown["history"]["points"].as_array().unwrap();
    assert_eq!(points.iter().map(|point| point["failed"].as_u64().unwrap()).sum::<u64>(), 2);

    assert_fields(&api.get("/v1/tasks?limit=0&search=SHOP").json(), json!({"total": 1, "jobs": jobs, "tasks": []}));
    api.get("/v1/tasks/events").expect_refused(404, "is not a task");
    api.get("/v1/tasks?sort=size").expect_refused(400, "sort must be");

    let metrics = api.get("/metrics").text;
    for line in [
        "run_seconds_bucket{topic=\"mail\",le=\"+Inf\"} 3",
        "wait_seconds_count{topic=\"mail\"} 4",
        "retrying{topic=\"mail\"} 1",
    ] {
        assert!(metrics.contains(&format!("\nmortarmq_task_{line}\n")), "{line}");
    }
    assert!(!metrics.contains("mortarmq_task_failing{topic=\"events\"}"));
}

#[test]
fn worker_is_listed_with_its_jobs_until_it_stops() {
    let (_node, api) = Cluster::single();
    let mail = task(&api, "mail");
    heartbeat(&mail, "start", json!([{"topic": "mail"}]));
    let running = fill_states(&mail);
    api.with("x-narad-client", "other web-2:1").topic("mail").take("");

    let worker = api.get("/v1/workers").expect(200).json()["workers"][0].take();
    let expected = json!({"host": "web-1", "pid": 77, "app": "shop", "tasks": ["mail"], "running": 1, "free_slots": 3});
    assert_fields(&worker, expected);
    assert_eq!(column(&worker["jobs"], "id"), json!([running]));

    let job = api.get(&format!("/v1/jobs/{running}")).json();
    assert_fields(&job, json!({"state": "leased", "state_name": "running"}));
    assert!(job["running_ms"].is_u64() && worker["jobs"][0]["running_ms"].is_u64(), "{job} {worker}");
    assert!(mail.get("/jobs/0/0").json()["ended_at_ms"].as_u64() >= job["started_at_ms"].as_u64());

    assert_eq!(api.get("/v1/workers?task=other").json()["total"], 0);
    heartbeat(&mail, "stop", json!([{"topic": "mail"}]));
    assert_eq!(api.get("/v1/workers").json()["total"], 0);
}

#[test]
fn renewal_names_the_worker_of_a_job_after_a_restart() {
    let (mut node, api) = Cluster::single();
    let mail = task(&api, "mail");
    mail.fill(1);
    let renewal = json!({"topic": "mail", "receipt_handle": handle(&mail.take("")), "action": "extend"});

    node.nodes[0].kill();
    node.serve(&[0]);
    heartbeat(&mail, "start", json!([{"topic": "mail"}]));
    mail.api.post("/v1/work", json!({"settle": [renewal]})).expect(200);
    assert_fields(&api.get("/v1/workers").json()["workers"][0], json!({"running": 1, "free_slots": 3}));
    assert_eq!(mail.get("/jobs/0/0").json()["worker"]["client"], "test web-1:77");
}

#[test]
fn canceled_job_that_still_runs_has_one_state() {
    let (_node, api) = Cluster::single();
    let mail = task(&api, "mail");
    mail.fill(1);
    mail.take("");
    mail.post("/jobs/0/0/cancel?running=true", "").expect(200);

    assert_fields(&api.get("/v1/tasks/mail").json()["jobs"], json!({"running": 0, "canceled": 1}));
    assert_fields(&mail.get("/groups/default").json(), json!({"in_flight": 1, "stopping": 1}));
    assert_eq!(all_jobs(&api, "state=canceled"), ["mail canceled"]);
}

#[test]
fn jobs_of_all_tasks_are_listed_by_state() {
    let (_node, api) = Cluster::single();
    fill_states(&task(&api, "mail"));
    task(&api, "Sms").fill(2);
    api.create("events", json!({})).fill(1);

    let expected =
        ["mail running", "mail retrying", "mail dead", "mail pending", "Sms pending", "Sms pending", "mail delayed"];
    for limit in [1, 2, 100] {
        assert_eq!(all_jobs(&api, &format!("limit={limit}")), expected, "with pages of {limit}");
    }
    assert_eq!(all_jobs(&api, "task=Sms&state=pending"), ["Sms pending"; 2]);
    assert_eq!(api.get("/v1/jobs?state=running").json()["jobs"][0]["message"]["payload"], 3);

    api.get("/v1/jobs?state=finished").expect_refused(400, "state must be");
    api.get("/v1/jobs?page_token=x").expect_refused(400, "page_token");
}

#[test]
fn grants_hide_tasks_errors_arguments_and_workers() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let mail = task(admin, "mail");
    task(admin, "hidden").fill(1);
    heartbeat(&mail, "start", json!([{"topic": "mail"}, {"topic": "hidden"}]));
    fill_states(&mail);

    for (action, sees_texts) in [("produce", false), ("consume", true)] {
        let user = admin.create_user(action, json!([{"action": action, "patterns": ["mail"]}]));
        for path in ["/v1/tasks?history=true", "/v1/tasks/mail", "/v1/jobs"] {
            let text = user.get(path).expect(200).text;
            assert!(text.contains("mail") && !text.contains("hidden") && !text.contains("web-1"), "{text}");
            assert_eq!(text.contains("Secret"), sees_texts, "{action} {path}: {text}");
        }
        assert_eq!(user.get("/v1/jobs").text.contains("payload"), sees_texts);
        assert_eq!(user.get("/v1/tasks").json()["jobs"]["pending"], 1);
        assert_eq!(user.get("/v1/workers").json()["total"], 0);
    }
}

#[test]
fn commands_show_tasks_workers_and_arguments() {
    let (cluster, api) = Cluster::single();
    let node = &cluster.nodes[0];
    let mail = task(&api, "mail");
    heartbeat(&mail, "start", json!([{"topic": "mail", "schedule": nightly()}]));
    let running = fill_states(&mail);

    let tasks = node.rows(&["tasks"]);
    assert!(tasks.starts_with("mail\tok\t1\t1\t1\t1\t1\t1\t1\t67\t"), "{tasks}");
    assert!(tasks.ends_with("\t0 3 * * * UTC\tSecret\tshop\t1\t0\n"), "{tasks}");
    let workers = node.rows(&["workers"]);
    assert!(workers.starts_with("web-1\t77\tshop\t4\t3\t1\t") && workers.ends_with(&format!("\t{running}\tmail\n")));
    assert!(node.rows(&["workers", "--jobs"]).starts_with(&format!("web-1\t77\t{running}\tmail\t1\t")));

    let jobs = node.rows(&["jobs", "list"]);
    assert!(jobs.starts_with(&format!("{running}\tmail\trunning\t20")) && jobs.lines().count() == 5, "{jobs}");
    assert!(jobs.lines().next().unwrap().ends_with("\t-\t1\t-\t3"), "{jobs}");

    let taken = mail.take("");
    let id = taken["id"].as_str().unwrap();
    save(&mail, &taken, json!({"progress": {"rows": 7}}));
    assert!(node.rows(&["jobs", "status", id]).starts_with("default\tleased\t"), "the released value");
    let status: Value = serde_json::from_str(&node.rows(&["jobs", "status", id, "--json"])).unwrap();
    let expected = json!({"state": "leased", "state_name": "running", "arguments": "5", "progress": r#"{"rows":7}"#});
    assert_fields(&status, expected);
    let table = node.run_on_terminal(&["jobs", "status", id]).stdout;
    assert!(table.contains("running for") && table.contains(r#"{"rows":7}"#) && !table.contains("leased"), "{table}");
}

#[test]
fn status_of_a_parent_names_its_unfinished_children() {
    let (cluster, api) = Cluster::single();
    let [import, mail] = ["import", "mail"].map(|name| task(&api, name));
    import.fill(1);
    mail.fill(2);
    let children = mail.take_batch("max=2");
    mail.settle(&children[0], "").expect(204);
    mail.settle(&children[1], "settle=nack&delay_ms=1h").expect(204);

    let parent = import.take("");
    save(&import, &parent, json!({"waiting_for": [children[0]["id"], children[1]["id"]]}));
    import.settle(&parent, "settle=postpone&delay_ms=1h").expect(204);

    let advice = cluster.nodes[0].run(&["jobs", "status", parent["id"].as_str().unwrap()]).stderr;
    let child = format!("{} of mail is retrying: a retry is not due yet; it is", children[1]["id"].as_str().unwrap());
    assert!(advice.contains("waiting for 1 of 2 jobs") && advice.contains(&child), "{advice}");
    assert!(!advice.contains("jobs run") && !advice.contains("partition"), "{advice}");
}

#[test]
#[ignore = "slow"]
fn paused_task_whose_workers_die_is_shown_as_both() {
    let (cluster, api) = Cluster::single();
    let mail = task(&api, "mail");
    mail.fill(10);
    let taken = mail.take_batch("max=10&lease_ms=1000");
    cluster.nodes[0].rows(&["groups", "pause", "mail/default"]);

    let failing = || {
        let found = api.get("/v1/findings").expect(200).json()["findings"].take();
        found.as_array().unwrap().iter().find(|finding| finding["kind"] == "failing_task").cloned()
    };
    let finding = wait_for(Duration::from_secs(60), failing);
    assert_eq!(finding["detail"], "many of its recent jobs fail: 10 retrying, 0 dead");
    assert_eq!(finding["error"], "the worker died, or lost contact with the broker");
    assert!(cluster.nodes[0].rows(&["tasks"]).starts_with("mail\tfailing, paused\t"));

    api.post("/v1/jobs/reschedule", json!({"ids": column(&json!(taken), "id"), "delay_ms": 0})).expect(200);
    wait_for(LONG, || failing().filter(|finding| finding["remedy"].as_str().unwrap().contains("--state pending,dead")));
}

#[test]
#[ignore = "slow"]
fn lists_and_findings_span_shards() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    admin.post("/v1/cluster/shards", json!({})).expect(202);
    wait_for(LONG, || (admin.get("/v1/cluster/shards").json()["shards"][1]["open"] == true).then_some(()));
    let [import, mail] = ["import", "mail"].map(|name| task(admin, name));
    let shards = column(&admin.get("/stats").json()["topics"], "shard");
    assert_ne!(shards[0], shards[1], "each task is in a shard of its own");

    heartbeat(&mail, "start", json!([{"topic": "import"}, {"topic": "mail"}]));
    import.fill(2);
    mail.fill(11);
    let children = mail.take_batch("max=11");
    mail.settle(&children[10], "").expect(204);
    for child in &children[..10] {
        mail.settle(child, "settle=nack&reason=Secret").expect(204);
    }
    let parents = import.take_batch("max=2");
    save(&import, &parents[0], json!({"waiting_for": [children[10]["id"]]}));
    save(&import, &parents[1], json!({"waiting_for": [children[9]["id"], children[10]["id"]]}));

    let page = admin.get("/v1/tasks?sort=retrying&offset=1&history=true").json();
    assert_eq!((&page["total"], column(&page["tasks"], "name")), (&json!(2), json!(["import"])));
    let workers = admin.get("/v1/workers?task=mail").json();
    assert_fields(&workers, json!({"total": 1, "slots": 4, "running": 2}));
    assert_fields(&workers["workers"][0], json!({"tasks": ["import", "mail"], "free_slots": 2}));
    assert_eq!(all_jobs(admin, "limit=5").len(), 12);

    let of_kind = |api: &Api, kind: &str| {
        let found = api.get("/v1/findings").expect(200).json()["findings"].take();
        found.as_array().unwrap().iter().find(|finding| finding["kind"] == kind).cloned()
    };
    let stuck = wait_for(Duration::from_secs(60), || of_kind(admin, "stuck_parent"));
    assert_fields(&stuck, json!({"topic": "import", "job_id": parents[1]["id"], "child_id": children[9]["id"]}));
    assert_eq!(of_kind(admin, "failing_task").unwrap()["error"], "Secret");

    let hung = wait_for(LONG, || of_kind(admin, "old_lease"));
    assert_fields(&hung, json!({"is_task": true, "job_id": parents[0]["id"]}));

    let producer = admin.create_user("producer", json!([{"action": "produce", "patterns": ["*"]}]));
    let text = producer.get("/v1/findings").expect(200).text;
    let shows = |job: &Value| text.contains(job["id"].as_str().expect("an id"));
    assert!(text.contains("stuck_parent") && !parents.iter().chain(&children).any(shows), "{text}");

    let web = admin.create_user("web", json!([{"action": "produce", "patterns": ["mail"]}]));
    assert_eq!((of_kind(&web, "failing_task").unwrap().get("error"), of_kind(&web, "stuck_parent")), (None, None));
    assert!(admin.get("/v1/findings?tasks=true").expect(200).text.contains("stuck_parent"));
}

fn save(task: &Topic, job: &Value, values: Value) {
    task.post(&format!("/ack?receipt_handle={}&settle=save", handle(job)), json!({"values": values}).to_string())
        .expect(204);
}
