//! `POST /v1/declarations`: the settings, the schedule and the dead jobs of a task.

use serde_json::{Value, json};

use super::work::{item, receive, work};
use super::{enqueue, queue};
use crate::http::client::{Api, Response, assert_fields, column};
use crate::support::Cluster;

fn send(api: &Api, body: Value) -> Response {
    api.with("x-narad-client", "test host:1").post("/v1/declarations", body)
}

/// Sends a worker's heartbeat, and returns the texts of its notices.
#[track_caller]
pub(crate) fn declare(api: &Api, app: Option<&str>, worker: &str, phase: &str, tasks: &Value) -> String {
    let response = send(api, json!({"app": app, "worker": worker, "phase": phase, "tasks": tasks})).expect(200).json();
    assert_eq!(response["errors"], json!([]));
    column(&response["notices"], "text").to_string()
}

pub(crate) fn nightly() -> Value {
    json!({"cron": "0 3 * * *", "message": {"payload": {}}})
}

#[test]
fn options_and_schedule_follow_the_live_workers() {
    let (_node, mail) = queue(json!({"preset": "jobs", "lease_ms": 7000}));
    mail.api.topic("mail/groups/default").patch(json!({"max_attempts": 9})).expect(200);
    let old = json!([{"topic": "mail", "settings": {"max_attempts": 1}, "schedule": nightly()}]);
    let new = json!([{"topic": "mail"}]);
    let settings = || mail.get("/groups/default").json()["settings"].clone();

    let notices = declare(&mail.api, None, "a", "start", &old);
    assert!(notices.contains("changed max_attempts from 9 to 1") && notices.contains("set its schedule"), "{notices}");
    declare(&mail.api, None, "b", "start", &new);
    assert_eq!(settings()["max_attempts"], 1);

    mail.api.delete("/v1/topics/mail/schedules/task").expect_refused(409, "schedules pause");
    declare(&mail.api, None, "a", "run", &old);
    declare(&mail.api, None, "a", "stop", &old);
    mail.get("/schedules/task").expect(200);

    let notices = declare(&mail.api, None, "b", "run", &new);
    assert!(notices.contains("reset max_attempts=1") && notices.contains("deleted its schedule"), "{notices}");
    assert_fields(&settings(), json!({"max_attempts": 40, "lease_ms": 7000}));
    mail.get("/schedules/task").expect(404);
}

#[test]
fn first_worker_gives_a_producers_topic_its_priorities_and_terms() {
    let (mut node, mail) = queue(json!({"preset": "jobs", "partitions": 1}));
    let early = enqueue(&mail);
    let tasks = |max_priority, terms| json!([{"topic": "mail", "max_priority": max_priority, "terms": terms}]);

    let notices = declare(&mail.api, None, "a", "start", &tasks(2, json!({"unique": true})));
    assert!(notices.contains("changed max_priority from 0 to 2"), "{notices}");
    node.nodes[0].kill();
    node.serve(&[0]);
    assert_fields(&mail.get("").json(), json!({"max_priority": 2, "partitions": 3, "terms": {"unique": true}}));
    assert_fields(&mail.api.get(&early).json(), json!({"state_name": "pending", "partition": 0}));

    declare(&mail.api, None, "b", "start", &tasks(2, json!({})));
    assert_eq!(mail.get("").json()["terms"], json!({}));
    let other = send(&mail.api, json!({"worker": "c", "phase": "start", "tasks": tasks(3, json!({}))}));
    assert_eq!(column(&other.expect(200).json()["errors"], "status"), json!([409]));
}

#[test]
fn missing_topic_is_created_and_an_unsuitable_one_refused() {
    let (_node, api) = Cluster::single();
    api.create("plain", json!({"preset": "standard"}));
    api.create("flat", json!({"preset": "jobs"}));
    let tasks = json!([
        {"topic": "new", "max_priority": 2, "settings": {"max_attempts": 3}},
        {"topic": "plain"},
        {"topic": "flat", "max_priority": 2},
        {"topic": "invalid", "settings": {"max_attempts": "many"}},
    ]);
    let send = |phase, create_topics| {
        let body = json!({"worker": "a", "phase": phase, "tasks": tasks, "create_topics": create_topics});
        send(&api, body).expect(200).json()
    };

    send("start", false);
    send("stop", true);
    api.topic("new").get("").expect(404);

    for phase in ["start", "run"] {
        let response = send(phase, true);
        assert_eq!(column(&response["errors"], "topic"), json!(["invalid", "plain", "flat"]));
        assert_eq!(column(&response["errors"], "status"), json!([400, 409, 409]));
        assert_fields(&response["notices"][0], json!({"topic": "new", "text": "created its topic"}));

        assert_fields(&api.topic("new").get("").json(), json!({"preset": "jobs", "max_priority": 2}));
        assert_eq!(api.topic("new").get("/groups/default").json()["settings"]["max_attempts"], 3);
        api.topic("new").delete().expect_any(&[200, 204]);
    }
}

#[test]
fn named_app_removes_only_the_schedules_of_tasks_that_have_left_its_code() {
    let (_node, api) = Cluster::single();
    let topics = ["kept", "elsewhere", "gone"].map(|name| api.create(name, json!({"preset": "jobs"})));
    let old = json!(["kept", "elsewhere", "gone"].map(|name| json!({"topic": name, "schedule": nightly()})));
    for phase in ["start", "stop"] {
        declare(&api, Some("shop"), "a", phase, &old);
    }

    let mut body =
        json!({"app": "shop", "worker": "b", "phase": "start", "tasks": [old[0]], "other_tasks": ["elsewhere"]});
    send(&api, body.clone()).expect(200);
    assert_eq!(topics.each_ref().map(|topic| topic.get("/schedules/task").status), [200, 200, 404]);

    body["worker"] = json!("drain");
    body["tasks"] = json!([{"topic": "elsewhere"}]);
    body["skip_schedules"] = json!(true);
    send(&api, body).expect(200);
    topics[1].get("/schedules/task").expect(200);
}

#[test]
fn a_caller_without_a_grant_neither_keeps_a_schedule_nor_removes_a_worker() {
    let cluster = Cluster::secured(1, &[]);
    let api = &cluster.apis[0];
    let [bill, ..] = ["shop.bill", "shop.mail", "blog.post"].map(|name| api.create(name, json!({"preset": "jobs"})));
    let blog = api.create_user("blog", json!([{"action": "consume", "patterns": ["blog.*"]}]));
    let impersonate = |worker: &str, phase: &str| {
        let (tasks, others) = (json!([{"topic": "blog.post"}]), json!(["shop.bill"]));
        send(&blog, json!({"app": "shop", "worker": worker, "phase": phase, "tasks": tasks, "other_tasks": others}))
            .expect(200);
    };
    for phase in ["start", "stop"] {
        declare(api, Some("shop"), "old", phase, &json!([{"topic": "shop.bill", "schedule": nightly()}]));
    }

    impersonate("other", "start");
    declare(api, Some("shop"), "new", "start", &json!([{"topic": "shop.mail"}]));
    bill.get("/schedules/task").expect(404);

    impersonate("new", "stop");
    assert!(api.get("/v1/workers").expect(200).text.contains("shop.mail"));
}

#[test]
fn an_operators_schedule_outlasts_a_restart_and_a_pause_a_rollback() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let (with, without) = (json!([{"topic": "mail", "schedule": nightly()}]), json!([{"topic": "mail"}]));
    declare(&mail.api, None, "a", "start", &with);
    let hourly = json!({"cron": "0 * * * *", "message": {"payload": {}}});
    mail.api.put("/v1/topics/mail/schedules/task", hourly).expect(200);
    assert!(declare(&mail.api, None, "a", "start", &with).contains("which an operator has set"));
    assert_eq!(mail.get("/schedules/task").json()["cron"], "0 * * * *");

    mail.post("/schedules/task/pause", "{}").expect(200);
    for (worker, phase, tasks) in [("a", "stop", &with), ("b", "start", &without), ("c", "start", &with)] {
        declare(&mail.api, None, worker, phase, tasks);
    }
    assert_fields(&mail.get("/schedules/task").json(), json!({"cron": "0 3 * * *", "paused": true}));
}

#[test]
fn a_worker_removes_only_the_tasks_of_its_own_entry_module() {
    let (_node, api) = Cluster::single();
    let [train, _] = ["shop.train", "shop.mail"].map(|name| api.create(name, json!({"preset": "jobs"})));
    let report = |origin: &str, phase: &str, task: Value| {
        send(&api, json!({"app": "shop", "origin": origin, "worker": origin, "phase": phase, "tasks": [task]}))
            .expect(200);
    };
    for phase in ["start", "stop"] {
        report("gpu", phase, json!({"topic": "shop.train", "schedule": nightly()}));
    }

    for (origin, status) in [("cpu", 200), ("gpu", 404)] {
        report(origin, "start", json!({"topic": "shop.mail"}));
        train.get("/schedules/task").expect(status);
    }
}

#[test]
fn a_task_of_an_unnamed_app_is_refused_to_another_directory() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    for (origin, statuses) in [("/billing", json!([])), ("/forum", json!([409])), ("", json!([]))] {
        let body = json!({"origin": origin, "worker": "a", "phase": "start", "tasks": [{"topic": "mail"}]});
        assert_eq!(column(&send(&mail.api, body).expect(200).json()["errors"], "status"), statuses, "{origin}");
    }
}

#[test]
fn both_apps_of_one_topic_get_a_warning() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let task = |source| json!([{"topic": "mail", "source": source}]);

    assert_eq!(declare(&mail.api, None, "a", "start", &task("shop.mail")), "[]");
    assert!(declare(&mail.api, None, "b", "start", &task("billing.mail")).contains("shop.mail also declares"));
    assert!(declare(&mail.api, None, "a", "run", &task("shop.mail")).contains("billing.mail also declares"));
}

#[test]
fn stopped_app_keeps_its_schedule_beside_another() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    for phase in ["start", "stop"] {
        declare(&mail.api, Some("shop"), "a", phase, &json!([{"topic": "mail", "schedule": nightly()}]));
    }

    assert!(
        declare(&mail.api, Some("billing"), "b", "start", &json!([{"topic": "mail"}])).contains("the app shop also")
    );
    mail.get("/schedules/task").expect(200);
}

#[test]
fn busy_worker_counts_as_a_consumer() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    work(&mail.api, json!({"receive": {"topics": ["mail"], "max": 1}}));
    let job = enqueue(&mail);

    for (phase, reason) in [("start", "not_polling"), ("stop", "no_consumer")] {
        declare(&mail.api, None, "a", phase, &json!([{"topic": "mail"}]));
        assert_eq!(mail.api.get(&job).json()["reason"], reason);
    }
}

#[test]
fn on_dead_sees_each_later_death_and_leaves_the_job_dead() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let kill = || {
        let dead = item(&receive(&mail.api, &["mail"], 1)[0], "dead", json!({"reason": "no address"}));
        work(&mail.api, json!({"settle": [dead]}));
    };
    enqueue(&mail);
    kill();
    declare(&mail.api, None, "a", "start", &json!([{"topic": "mail", "on_dead": true}]));

    // Each death is reported even if the job is retried, and the worker restarts beside an old version.
    let job = enqueue(&mail);
    kill();
    mail.api.post(&format!("{job}/retry"), json!({})).expect(200);
    kill();
    declare(&mail.api, None, "a", "stop", &json!([{"topic": "mail", "on_dead": true}]));
    assert!(declare(&mail.api, None, "old", "start", &json!([{"topic": "mail"}])).contains("2 waiting calls are kept"));

    let deaths = receive(&mail.api, &["mail", "$dlq.mail"], 5);
    let expected = json!({"job_id": job.rsplit('/').next(), "group": "default", "attempts": 1, "reason": "rejected", "error": "no address"});
    assert_eq!(column(&json!(deaths), "dead_letter"), json!([expected, expected]));

    let acks: Vec<_> = deaths.iter().map(|death| item(death, "ack", json!({}))).collect();
    assert_eq!(column(&work(&mail.api, json!({"settle": acks}))["results"], "status"), json!([204, 204]));
    assert_eq!(mail.api.get(&job).json()["state"], "dead");
    mail.api.post(&format!("{job}/retry"), json!({})).expect(200);
}

#[test]
fn invalid_declaration_changes_nothing() {
    let (_node, mail) = queue(json!({"preset": "jobs"}));
    let request = |task: Value| json!({"worker": "a", "phase": "start", "tasks": [task]});
    let bad_cron = json!({"cron": "0 25 * * *", "message": {"payload": {}}});

    for (task, status, cause) in [
        (json!({"topic": "mail", "settings": {"max_attempts": 1, "ttl_ms": 5}}), 400, "cannot declare ttl_ms"),
        (json!({"topic": "mail", "settings": {"max_attempts": 5000}}), 400, "max_attempts"),
        (json!({"topic": "mail", "settings": {"max_attempts": 1}, "schedule": bad_cron}), 400, "25"),
        (json!({"topic": "missing"}), 404, "missing"),
    ] {
        let response = send(&mail.api, request(task)).expect(200).json();
        assert_eq!(response["errors"][0]["status"], status, "{response}");
        assert!(response["errors"][0]["error"].as_str().unwrap().contains(cause), "{response}");
    }
    send(&mail.api, request(json!({"topic": "mail", "source": "a\nb"}))).expect_refused(400, "control character");
    assert_eq!(mail.get("").json()["settings"]["max_attempts"], 40);
}

#[test]
#[ignore = "slow"]
fn worker_changes_and_removes_only_what_its_grants_allow() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let [mail, stream] =
        [("mail", "jobs"), ("stream", "standard")].map(|(name, preset)| admin.create(name, json!({"preset": preset})));
    let user = |name, actions: &[&str]| {
        admin.create_user(name, actions.iter().map(|action| json!({"action": action, "patterns": ["*"]})).collect())
    };
    let (worker, consumer) = (user("worker", &["consume", "produce", "create"]), user("consumer", &["consume"]));
    let task = |topic, limit| json!([{"topic": topic, "settings": {"rate_limit": limit}, "schedule": nightly()}]);

    let notices = declare(&consumer, None, "c", "start", &task("mail", 1));
    assert!(notices.contains("runs without its settings") && notices.contains("needs the grant produce"), "{notices}");
    mail.get("/schedules/task").expect(404);

    for phase in ["start", "stop"] {
        declare(&worker, Some("shop"), "w", phase, &task("mail", 5));
    }
    declare(&consumer, Some("shop"), "c", "start", &json!([{"topic": "mail"}]));
    declare(&consumer, Some("shop"), "d", "start", &json!([{"topic": "stream"}]));
    assert_eq!(mail.get("").json()["settings"]["rate_limit"], 5);
    mail.get("/schedules/task").expect(200);

    let agreeing = json!([{"topic": "mail", "settings": {"lease_ms": 7000}}]);
    mail.patch(json!({"lease_ms": 7000})).expect(200);
    assert!(!declare(&consumer, Some("shop"), "c", "start", &agreeing).contains("lease_ms"));

    // The second of two credentials may not replace the first one's schedule, and must not remove it.
    for name in ["first", "second"] {
        declare(&user(name, &["consume", "produce"]), None, name, "start", &task("stream", 0));
        stream.get("/schedules/task").expect(200);
    }

    assert!(declare(&worker, None, "x", "start", &task("stream", 5)).contains("runs without its settings"));
    assert_eq!(stream.get("").json()["settings"]["rate_limit"], 0);
    let body = json!({"worker": "p", "phase": "start", "tasks": [{"topic": "mail"}]});
    assert_eq!(send(&user("producer", &["produce"]), body).expect(200).json()["errors"][0]["status"], 403);
}
