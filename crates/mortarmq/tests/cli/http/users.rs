//! Users in the replicated catalog.

use serde_json::{Value, json};

use super::SOON;
use super::client::{Api, assert_fields, column};
use crate::support::{ADMIN_PASSWORD, Cluster, wait_for};

fn produce_grant() -> Value {
    json!([{"action": "produce", "patterns": ["orders*"]}])
}

#[test]
fn users_are_created_listed_changed_and_deleted() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    admin.create("orders", json!({}));
    let body = json!({"username": "zoe", "password": "hunter2", "grants": produce_grant()});
    let created = admin.post("/v1/users", body.clone()).expect(201).json();
    assert_fields(&created, json!({"username": "zoe", "grants": produce_grant(), "root": null}));
    assert!(created["created_at_ms"].as_u64() > Some(1_600_000_000_000), "not in Unix milliseconds: {created}");
    assert_eq!(admin.get("/v1/users/zoe").expect(200).json()["created_at_ms"], created["created_at_ms"]);
    admin.post("/v1/users", body).expect_refused(409, "exists");
    admin.post("/v1/users", json!({"username": "bob", "password": "hunter2"})).expect(201);
    let list = admin.get("/v1/users").expect(200);
    assert!(!["hunter2", "argon2", "password"].iter().any(|secret| list.text.contains(secret)), "{list}");
    assert_eq!(column(&list.json(), "username"), json!(["admin", "bob", "zoe"]));
    assert_eq!(column(&list.json(), "root"), json!([true, null, null]));

    let zoe = admin.login("zoe", "hunter2");
    zoe.topic("orders").produce("", "1").expect(202);
    let changed = admin.put("/v1/users/zoe/grants", json!({"grants": []})).expect(200).json();
    assert_fields(&changed, json!({"grants": null, "created_at_ms": created["created_at_ms"]}));
    assert!(changed["updated_at_ms"].as_u64() > created["updated_at_ms"].as_u64(), "{changed}");
    zoe.topic("orders").produce("", "1").expect(403);
    admin.delete("/v1/users/zoe").expect(204);
    zoe.get("/v1/topics").expect(401);
    admin.get("/v1/users/zoe").expect_refused(404, "user");
    admin.delete("/v1/users/zoe").expect_refused(404, "user");
    admin.put("/v1/users/zoe/grants", json!({"grants": []})).expect_refused(404, "user");
    admin.put("/v1/users/zoe/password", json!({"new_password": "x"})).expect_refused(404, "user");
}

#[test]
fn an_invalid_name_password_or_grant_is_refused() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let longest = "u".repeat(64);
    admin.post("/v1/users", json!({"username": longest, "password": "p".repeat(72)})).expect(201);
    for name in ["", ".", "..", "a b", "a:b", &"u".repeat(65)] {
        admin.post("/v1/users", json!({"username": name, "password": "p"})).expect_refused(400, "name");
    }
    for password in ["", &"p".repeat(73), &"é".repeat(37)] {
        admin.post("/v1/users", json!({"username": "anna", "password": password})).expect_refused(400, "password");
        let change = json!({"new_password": password});
        admin.put(&format!("/v1/users/{longest}/password"), change).expect_refused(400, "password");
    }
    for (grant, cause) in [
        (json!({"action": "fly", "patterns": ["*"]}), "fly"),
        (json!({"action": "produce"}), "pattern"),
        (json!({"action": "produce", "patterns": [""]}), "pattern"),
        (json!({"action": "produce", "patterns": ["a*b"]}), "pattern"),
        (json!({"action": "produce", "patterns": ["a".repeat(256)]}), "pattern"),
        (json!({"action": "admin", "patterns": ["*"]}), "pattern"),
    ] {
        let user = json!({"username": "anna", "password": "p", "grants": [grant]});
        admin.post("/v1/users", user).expect_refused(400, cause);
        admin.put(&format!("/v1/users/{longest}/grants"), json!({"grants": [grant]})).expect_refused(400, cause);
    }
    let oversized = r#"{"username":"anna","password":"p"}"#.to_owned() + &" ".repeat(super::MIB);
    admin.send("POST", "/v1/users", oversized).expect(400);
    let users = admin.get("/v1/users").json();
    assert_eq!(column(&users, "username"), json!(["admin", longest]));
    assert_fields(&users[1], json!({"grants": null}));
}

#[test]
fn only_root_grants_admin_and_nobody_changes_root_or_their_own_grants() {
    let node = Cluster::secured(1, &[]);
    let root = &node.apis[0];
    let admin_grant = json!([{"action": "admin"}]);
    let operator = root.create_user("operator", admin_grant.clone());
    assert_eq!(root.get("/v1/users/operator").json()["grants"], admin_grant);
    operator.create_user("anna", produce_grant());
    operator
        .post("/v1/users", json!({"username": "b", "password": "b", "grants": admin_grant}))
        .expect_refused(403, "root");
    operator.put("/v1/users/anna/grants", json!({"grants": admin_grant})).expect_refused(403, "root");
    let no_grants = json!({"grants": []});
    operator.put("/v1/users/operator/grants", no_grants.clone()).expect_refused(403, "cannot modify your own grants");
    operator.delete("/v1/users/operator").expect_refused(403, "own");
    for api in [root, &operator] {
        api.put("/v1/users/admin/grants", no_grants.clone()).expect(403);
        api.delete("/v1/users/admin").expect(403);
    }
    operator.put("/v1/users/admin/password", json!({"new_password": "x"})).expect_refused(403, "root");
    // The configuration defines root, so not even root can change it through the API.
    let change = json!({"new_password": "x", "current_password": ADMIN_PASSWORD});
    root.put("/v1/users/admin/password", change).expect_refused(409, "configuration");
    root.post("/v1/users", json!({"username": "admin", "password": "x"})).expect(409);
    root.put("/v1/users/anna/grants", json!({"grants": admin_grant})).expect(200);
    root.login("anna", "anna").get("/v1/users").expect(200);
}

#[test]
#[ignore = "slow"]
fn a_user_changes_only_its_own_password_and_must_know_the_current_one() {
    let node = Cluster::secured(1, &[]);
    let admin = &node.apis[0];
    let anna = admin.create_user("anna", json!([]));
    admin.create_user("bob", json!([]));
    let change = |current: &str| json!({"new_password": "a:new pässword", "current_password": current});
    anna.put("/v1/users/bob/password", change("bob")).expect(403);
    anna.put("/v1/users/anna/password", change("wrong")).expect_refused(403, "current password is incorrect");
    anna.put("/v1/users/anna/password", json!({"new_password": "x"})).expect(403);
    anna.put("/v1/users/anna/password", change("anna")).expect(204);
    anna.get("/v1/topics").expect(401);
    admin.login("anna", "a:new pässword").get("/v1/topics").expect(200);
    admin.put("/v1/users/bob/password", json!({"new_password": "reset"})).expect(204);
    admin.login("bob", "reset").get("/v1/topics").expect(200);
}

#[test]
#[ignore = "slow"]
fn users_and_owners_survive_a_crash_and_a_restart() {
    let mut node = Cluster::secured(1, &[]);
    let admin = node.apis[0].clone();
    let anna = admin.create_user("anna", json!([{"action": "create", "patterns": ["*"]}]));
    anna.create("orders", json!({}));
    admin.put("/v1/users/anna/grants", json!({"grants": produce_grant()})).expect(200);
    admin.put("/v1/users/anna/password", json!({"new_password": "new"})).expect(204);
    let deleted = admin.create_user("deleted", json!([]));
    admin.delete("/v1/users/deleted").expect(204);
    let users = admin.get("/v1/users/anna").json();
    // A crash recovers from the journal, and a graceful stop from a checkpoint.
    for signal in [rustix::process::Signal::KILL, rustix::process::Signal::TERM] {
        node.nodes[0].signal(signal);
        node.nodes[0].wait_for_end();
        node.serve(&[0]);
        assert_eq!(admin.get("/v1/users/anna").json(), users);
        assert_eq!(admin.get("/v1/topics/orders").json()["owner"], "anna");
        admin.login("anna", "new").topic("orders").produce("", "1").expect(202);
        anna.get("/v1/topics").expect(401);
        deleted.get("/v1/topics").expect(401);
    }
}

#[test]
#[ignore = "slow"]
fn a_change_to_a_user_reaches_every_node_within_a_moment() {
    let cluster = Cluster::secured(3, &[]);
    let [_, follower, _] = cluster.leader_and_followers();
    let admin = &cluster.apis[follower];
    admin.create("orders", json!({}));
    let everywhere = |password: &str, status: u16| {
        let returns = |api: &Api| api.login("anna", password).topic("orders").produce("", "1").status == status;
        wait_for(SOON, || cluster.apis.iter().all(returns).then_some(()));
    };
    admin.create_user("anna", produce_grant());
    everywhere("anna", 202);
    admin.put("/v1/users/anna/password", json!({"new_password": "new"})).expect(204);
    everywhere("anna", 401);
    everywhere("new", 202);
    admin.put("/v1/users/anna/grants", json!({"grants": []})).expect(200);
    everywhere("new", 403);
    admin.delete("/v1/users/anna").expect(204);
    everywhere("new", 401);
}

#[test]
fn an_open_node_creates_no_user() {
    let (_node, api) = Cluster::single();
    api.post("/v1/users", json!({"username": "anna", "password": "a password"})).expect_refused(403, "mortarmq init");
    let orders = api.login("anna", "wrong").create("orders", json!({}));
    assert_fields(&orders.get("").json(), json!({"owner": null}));
}
