//! Authentication, grants, ownership and the cross-site guard.

use std::assert_matches;
use std::io::Write;

use serde_json::json;

use super::client::{Api, column, handle, read_response};
use super::{LONG, in_parallel, let_requests_park};
use crate::support::{Cluster, wait_for};

#[test]
fn only_health_checks_work_without_credentials() {
    let node = Cluster::secured(1, &[]);
    let anonymous = node.apis[0].without("authorization").without("x-narad-client");
    assert_eq!(anonymous.get("/healthz").expect(200).json()["status"], "ok");
    assert_eq!(anonymous.get("/readyz").expect(200).json()["status"], "ready");
    let callers = [
        (anonymous.login("nobody", "x"), "authentication failed"),
        (anonymous.login("admin", "x"), "authentication failed"),
        (anonymous.with("authorization", "Bearer wrong"), "authentication failed"),
        (anonymous.clone(), "authentication required"),
    ];
    let responses = callers.map(|(api, text)| api.get("/v1/topics").expect_refused(401, text));
    for response in &responses {
        assert!(response.header("www-authenticate").is_some_and(|value| value.starts_with("Basic realm=")));
    }
    assert_eq!(responses[0].text, responses[1].text, "an unknown user looks like a wrong password");
    // Authentication precedes the guard, routing and the body.
    for path in ["/v1/topics", "/v1/topics/orders/produce", "/metrics", "/v1/unknown"] {
        anonymous.with("content-type", "text/plain").send("POST", path, "{").expect(401);
    }
}

#[test]
#[ignore = "slow"]
fn five_wrong_passwords_throttle_only_that_name_whether_or_not_it_exists() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let [_, bob] = ["anna", "bob"].map(|name| admin.create_user(name, json!([])));
    for name in ["anna", "nobody"] {
        let attempt = |number: u32| admin.login(name, &format!("wrong {number}")).get("/v1/topics");
        for number in 0..5 {
            attempt(number).expect(401);
        }
        let locked = attempt(5).expect_refused(429, "too many failed authentication attempts");
        assert_matches!(locked.header("retry-after").map(str::parse::<u32>), Some(Ok(1..=12)), "{locked}");
    }
    wait_for(LONG, || node.nodes[0].log_since_start().find("too many wrong passwords user=\"anna\""));
    bob.get("/v1/topics").expect(200);
    admin.get("/v1/topics").expect(200);
}

#[test]
fn old_passwords_do_not_lock_out_the_new_one() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    admin.create_user("shop", json!([]));
    admin.put("/v1/users/shop/password", json!({"new_password": "new"})).expect(204);

    for _ in 0..2 {
        in_parallel(12, |index| admin.login("shop", ["shop", "older"][index % 2]).get("/v1/whoami").expect(401));
        admin.login("shop", "new").get("/v1/whoami").expect(200);
    }
}

#[test]
fn without_credentials_only_loopback_and_listed_hosts_are_served() {
    let (node, api) = Cluster::single_with(&["--http-allowed-hosts", r#"["queue.example"]"#]);
    for api in [api, Api::new(&node.nodes[0].admin_addr)] {
        let foreign = api.with("host", "rebound.example:7190");
        for path in ["/v1/topics", "/metrics", "/unknown"] {
            foreign.get(path).expect_refused(403, "http_allowed_hosts");
        }
        foreign.post("/v1/topics", json!({"name": "orders"})).expect(403);
        foreign.get("/healthz").expect(200);
        foreign.get("/readyz").expect(200);
        for host in ["localhost:1", "[::1]", "queue.example:443"] {
            api.with("host", host).get("/v1/topics/orders").expect(404);
        }
    }
    Cluster::secured(1, &[]).apis[0].with("host", "any.example").get("/v1/topics").expect(200);
}

#[test]
fn a_trace_shows_error_text_only_to_callers_that_may_consume() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let orders = admin.create("orders", json!({"partitions": 1}));
    orders.fill(1);
    orders.settle(&orders.take(""), "extend=0&reason=card-4111").expect(204);
    orders.settle(&orders.take("wait=10s"), "settle=dead&reason=card:4222").expect(204);
    let details = |action: &str| {
        let user = admin.create_user(action, json!([{"action": action, "patterns": ["orders"]}]));
        let trace = user.topic("orders").get("/trace?partition=0&sequence=1").expect(200).json();
        column(&trace["events"], "detail").to_string()
    };
    let (full, redacted) = (details("consume"), details("produce"));
    assert!(full.contains("card-4111") && full.contains("of $dlq.orders: card:4222"), "{full}");
    assert_eq!(redacted, full.replace("card-4111", "").replace(": card:4222", ""));
}

#[test]
fn a_deleted_user_cannot_finish_a_waiting_consume_or_a_slow_produce() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let orders = admin.create("orders", json!({}));
    let grants = ["produce", "consume"].map(|action| json!({"action": action, "patterns": ["*"]}));
    let anna = admin.create_user("anna", json!(grants));
    anna.get("/v1/topics").expect(200);
    let consume = anna.open("GET", "/v1/topics/orders/consume?wait=10s", 0);
    let mut produce = anna.open("POST", "/v1/topics/orders/produce", 1);
    let_requests_park();
    admin.delete("/v1/users/anna").expect(204);
    produce.write_all(b"1").expect("the node waits for the body");
    orders.produce("", "2").expect(202);
    assert_eq!([consume, produce].map(|stream| read_response(stream).expect("a response").0), [401; 2]);
    assert_eq!((orders.stored(), &orders.take("wait=10s")["payload"]), (1, &json!(2)));
}

/// A method and path, a body, the status on success, the users other than `operator` who may call it, and a part of
/// the 403 message. `T` in a path abbreviates `/v1/topics/orders`.
type Permission = (&'static str, &'static str, u16, &'static [&'static str], &'static str);

const READERS: &[&str] = &["producer", "consumer", "creator", "owner"];
const EVERYONE: &[&str] = &["producer", "consumer", "creator", "owner", "stranger"];
const ADMIN_ONLY: &str = "admin privileges required";
const OWNER_ONLY: &str = "only the topic owner or an admin may modify this topic";

const PERMISSIONS: &[Permission] = &[
    ("POST /v1/topics", r#"{"name":"orders"}"#, 409, &["creator", "owner"], "create not allowed on this topic"),
    ("GET /v1/topics", "", 200, EVERYONE, ""),
    ("GET T", "", 200, READERS, "no grant on this topic"),
    ("GET T/schema", "", 200, READERS, "no grant on this topic"),
    ("GET T/groups", "", 200, READERS, "no grant on this topic"),
    ("GET T/children", "", 200, READERS, "no grant on this topic"),
    ("PATCH T", r#"{"retention_ms":0}"#, 200, &["owner"], OWNER_ONLY),
    ("GET T/consume?partition=1", "", 204, &["consumer"], "consume not allowed on this topic"),
    ("GET T/consume?partition=1&max=2&group=g", "", 204, &["consumer"], "consume not allowed on this topic"),
    ("POST T/produce?partition=0", "1", 202, &["producer"], "produce not allowed on this topic"),
    ("POST T/produce/batch", r#"{"messages":[{"payload":1}]}"#, 202, &["producer"], "produce not allowed"),
    ("GET T/consume?partition=0&offset=0", "", 200, &["consumer"], "consume not allowed on this topic"),
    ("GET T/peek", "", 200, &["consumer"], "consume not allowed on this topic"),
    ("GET T/dlq", "", 200, &["consumer"], "consume not allowed on this topic"),
    ("POST T/ack?receipt_handle=0:0:1", "", 410, &["consumer"], "consume not allowed on this topic"),
    ("POST T/ack?receipt_handle=0:0:1&extend=true", "", 410, &["consumer"], "consume not allowed on this topic"),
    ("POST T/ack?extend=0", r#"{"receipt_handles":["0:0:1"]}"#, 200, &["consumer"], "consume not allowed"),
    ("POST T/purge", "{}", 200, &["owner"], ADMIN_ONLY),
    ("PATCH T/groups/g", r#"{"order":"key"}"#, 200, &["owner"], ADMIN_ONLY),
    ("POST T/groups/g/pause", "", 200, &["owner"], ADMIN_ONLY),
    ("POST T/groups/g/resume", "", 200, &["owner"], ADMIN_ONLY),
    ("POST T/groups/g/seek", r#"{"to":"latest"}"#, 200, &["owner"], ADMIN_ONLY),
    ("POST T/groups/g/seek", r#"{"time_ms":1}"#, 200, &["owner"], ADMIN_ONLY),
    ("DELETE T/groups/missing", "", 404, &["owner"], ADMIN_ONLY),
    ("POST T/dlq", r#"{"action":"purge"}"#, 200, &["owner"], ADMIN_ONLY),
    ("PATCH T", r#"{"owner":"owner"}"#, 200, &[], ADMIN_ONLY),
    ("POST /v1/topics/orders-missing/produce", "1", 404, &["producer"], "produce not allowed on this topic"),
    ("GET /v1/topics/orders-missing/consume", "", 404, &["consumer"], "consume not allowed on this topic"),
    ("POST /v1/topics/Orders/produce", "1", 404, &[], "produce not allowed on this topic"),
    ("GET /v1/topics/orders-missing", "", 404, READERS, "no grant on this topic"),
    ("DELETE /v1/topics/orders-missing", "", 404, READERS, OWNER_ONLY),
    ("GET T/bindings", "", 200, READERS, "no grant on this topic"),
    ("GET /v1/findings", "", 200, EVERYONE, ""),
    ("GET /v1/tasks", "", 200, EVERYONE, ""),
    ("GET /v1/tasks/orders-missing", "", 404, READERS, "no grant on this topic"),
    ("GET /v1/workers", "", 200, EVERYONE, ""),
    ("GET /v1/jobs", "", 200, EVERYONE, ""),
    ("GET /v1/jobs?task=orders-missing", "", 404, READERS, "no grant on this topic"),
    ("GET /v1/connections", "", 200, &[], ADMIN_ONLY),
    ("GET /v1/connections/0-1", "", 404, &[], ADMIN_ONLY),
    ("DELETE /v1/connections/0-1", "", 404, &[], ADMIN_ONLY),
    ("GET /v1/users", "", 200, &[], ADMIN_ONLY),
    ("GET /v1/users/stranger", "", 200, &[], ADMIN_ONLY),
    ("POST /v1/users", r#"{"username":"new","password":"p"}"#, 201, &[], ADMIN_ONLY),
    ("PUT /v1/users/new/grants", r#"{"grants":[]}"#, 200, &[], ADMIN_ONLY),
    ("PUT /v1/users/new/password", r#"{"new_password":"q"}"#, 204, &[], ADMIN_ONLY),
    ("DELETE /v1/users/new", "", 204, &[], ADMIN_ONLY),
    ("GET /v1/cluster/members", "", 200, EVERYONE, ""),
    ("GET /v1/defaults", "", 200, &[], ADMIN_ONLY),
    ("GET /v1/remotes", "", 501, &[], ADMIN_ONLY),
    ("GET /metrics", "", 200, EVERYONE, ""),
];

#[test]
#[ignore = "slow"]
fn each_route_requires_its_grant_or_ownership() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    let grant = |action: &str, pattern: &str| json!({"action": action, "patterns": [pattern]});
    let users = [
        ("producer", json!([grant("produce", "orders*")])),
        ("consumer", json!([grant("consume", "orders*")])),
        ("creator", json!([grant("create", "orders*")])),
        ("owner", json!([grant("create", "orders*")])),
        ("stranger", json!([grant("produce", "order"), grant("consume", "other*"), grant("create", "ORDERS")])),
        ("operator", json!([{"action": "admin"}])),
    ]
    .map(|(name, grants)| (name, root.create_user(name, grants)));
    let owned = root.login("owner", "owner").create("orders", json!({"owner": "stranger"}));
    for (route, body, status, allowed, cause) in PERMISSIONS {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let path = path.replace('T', "/v1/topics/orders");
        for (name, api) in &users {
            let response = api.send(method, &path, body);
            let is_allowed = *name == "operator" || allowed.contains(name);
            assert_eq!(response.status, if is_allowed { *status } else { 403 }, "as {name}: {response}");
            assert!(is_allowed || response.text.contains(cause), "as {name}, expected {cause:?}: {response}");
        }
    }
    assert_eq!(owned.stored(), 4, "only the producer and the operator stored messages");
    for (_, api) in users.iter().filter(|(name, _)| !["owner", "operator"].contains(name)) {
        api.topic("orders").delete().expect_refused(403, OWNER_ONLY);
    }
    owned.delete().expect(204);
    // Ownership ends with the topic.
    root.login("creator", "creator").create("orders", json!({}));
    owned.delete().expect(403);
    root.login("operator", "operator").topic("orders").delete().expect(204);
}

#[test]
fn ownership_needs_a_grant() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    let anna = root.create_user("anna", json!([{"action": "create", "patterns": ["*"]}]));
    let owned = anna.create("orders", json!({}));

    let orders = root.topic("orders");
    orders.fill(1);
    orders.settle(&orders.take(""), "settle=dead").expect(204);

    for (pattern, status, deleted) in [("other", 403, 403), ("orders", 200, 204)] {
        root.put("/v1/users/anna/grants", json!({"grants": [{"action": "produce", "patterns": [pattern]}]}))
            .expect(200);

        for topic in [&owned, &anna.topic("$dlq.orders")] {
            topic.get("").expect(status);
            topic.patch(json!({"retention_ms": 0})).expect(status);
            topic.post("/purge", "{}").expect(status);
            topic.get("/peek").expect(403);
        }
        owned.delete().expect(deleted);
    }
}

#[test]
fn the_owner_of_a_task_needs_consume_and_a_new_user_inherits_nothing() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    let grants = |actions: &[&str]| Vec::from_iter(actions.iter().map(|it| json!({"action": it, "patterns": ["*"]})));
    let web = root.create_user("web", json!(grants(&["create", "produce"])));
    let task = web.create("mail", json!({"preset": "jobs"}));
    task.post("/purge", "{}").expect_refused(403, "consume");
    task.delete().expect(403);
    root.put("/v1/users/web/grants", json!({"grants": grants(&["consume"])})).expect(200);
    let outdated = json!({"grants": [], "expected": grants(&["produce"])});
    root.put("/v1/users/web/grants", outdated).expect_refused(409, "have changed");
    task.post("/purge", "{}").expect(200);

    root.delete("/v1/users/web").expect(204);
    let again = json!({"username": "web", "password": "another"});
    root.post("/v1/users", again.clone()).expect_refused(409, "topics set mail owner=");
    root.topic("mail").patch(json!({"owner": null})).expect(200);
    root.post("/v1/users", again).expect(201);
}

#[test]
fn admin_transfers_ownership() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    let users = ["anna", "bob"].map(|name| root.create_user(name, json!([{"action": "create", "patterns": ["*"]}])));
    users[0].create("orders", json!({}));

    let orders = root.topic("orders");
    for invalid in [json!({"owner": "Bob"}), json!({"owner": 7}), json!({"owner": "bob", "retention_ms": 0})] {
        orders.patch(invalid).expect_refused(400, "owner");
    }

    for (owner, statuses) in [(json!("bob"), [403, 200]), (json!(null), [403, 403])] {
        assert_eq!(orders.patch(json!({"owner": owner})).expect(200).json()["owner"], owner);
        assert_eq!(users.each_ref().map(|user| user.topic("orders").post("/purge", "{}").status), statuses);
    }
}

/// Headers, and whether a request with them passes in the modes `strict`, `standard` and `browser`: first without a
/// body, then with one.
type GuardCase = (&'static [(&'static str, &'static str)], [bool; 3], [bool; 3]);

const GUARD_CASES: &[GuardCase] = &[
    (&[], [false, true, true], [false, false, true]),
    (&[("sec-fetch-site", "none")], [false, true, true], [false, false, true]),
    (&[("content-type", "application/json")], [true; 3], [true; 3]),
    (&[("content-type", "Application/Octet-Stream; charset=utf-8")], [true; 3], [true; 3]),
    (&[("content-type", "text/plain"), ("origin", "https://a.example"), ("x-narad-client", "a")], [true; 3], [true; 3]),
    (&[("origin", "https://a.example")], [false; 3], [false; 3]),
    (&[("origin", "https://a.example"), ("x-narad-client", "")], [false; 3], [false; 3]),
    (&[("referer", "https://a.example/")], [false; 3], [false; 3]),
    (&[("sec-fetch-site", "cross-site")], [false; 3], [false; 3]),
    (&[("content-type", "text/plain")], [false; 3], [false; 3]),
    (&[("content-type", "application/x-www-form-urlencoded")], [false; 3], [false; 3]),
];

#[test]
#[ignore = "slow"]
fn the_cross_site_guard_refuses_what_a_web_page_could_send() {
    let modes: [&[&str]; 3] = [&["--http-cross-site-guard", "strict"], &[], &["--http-cross-site-guard", "browser"]];
    for (mode, flags) in modes.into_iter().enumerate() {
        let (_node, api) = Cluster::single_with(flags);
        let orders = api.create("orders", json!({}));
        orders.fill(GUARD_CASES.len() as u64);
        let bare = api.without("x-narad-client");
        for (headers, without_body, with_body) in GUARD_CASES {
            let caller = headers.iter().fold(bare.clone(), |api: Api, (name, value)| api.with(name, value));
            let message = bare.topic("orders").take("");
            let ack = caller.topic("orders").post(&format!("/ack?receipt_handle={}", handle(&message)), "");
            assert_eq!(ack.status, if without_body[mode] { 204 } else { 415 }, "{flags:?} {headers:?}: {ack}");
            let produce = caller.topic("orders").produce("", "1");
            assert_eq!(produce.status, if with_body[mode] { 202 } else { 415 }, "{flags:?} {headers:?}: {produce}");
        }
        let passed = GUARD_CASES.iter().filter(|(_, _, with_body)| with_body[mode]).count();
        assert_eq!(orders.stored(), (GUARD_CASES.len() + passed) as u64);
        for (method, path) in [("PATCH", "/v1/topics/orders"), ("PUT", "/v1/users/a/grants"), ("POST", "/unknown")] {
            let response = bare.with("content-type", "text/plain").send(method, path, "{}");
            response.expect_refused(415, "application/json").expect_refused(415, "X-Narad-Client");
        }
    }
}
