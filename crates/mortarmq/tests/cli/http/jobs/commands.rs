//! Job ids on the command line, and the errors that point a newcomer to the right word.

use serde_json::{Value, json};

use super::{ack_with, queue};

#[test]
#[ignore = "slow"]
fn commands_take_the_id_that_pub_prints() {
    let (cluster, mail) = queue(json!({}));
    let node = &cluster.nodes[0];
    let printed = node.rows(&["pub", "mail", "x", "--count", "3", "--show-id"]);
    let ids: Vec<_> = printed.lines().map(|row| row.rsplit('\t').next().unwrap()).collect();
    assert_eq!(node.rows(&["pub", "mail", "x", "--delay", "1h"]), "0\t4\n");

    let taken = mail.take_batch("max=3");
    assert_eq!(taken[0]["id"], ids[0]);
    assert!(node.run(&["jobs", "result", ids[0], "--timeout", "100ms"]).stderr.contains("still running"));
    ack_with(&mail, &taken[0], r#"{"result": [1]}"#).expect(204);
    assert_eq!(node.rows(&["jobs", "result", ids[0]]), "[1]\n");

    for message in &taken[1..] {
        mail.settle(message, "settle=dead&reason=Boom%0Aat+line+1").expect(204);
    }
    assert!(node.run(&["jobs", "result", ids[1]]).stderr.contains("the job is dead: Boom\n"));
    let dead = node.rows(&["jobs", "list", "mail", "--state", "dead"]);
    assert_eq!(dead, format!("{}\tdead\t-\t1\tBoom\n{}\tdead\t-\t1\tBoom\n", ids[1], ids[2]));
    assert_eq!(node.rows(&["jobs", "list", "mail"]).lines().count(), 3);

    let letter: Value =
        serde_json::from_str(node.rows(&["dlq", "list", "mail", "--json"]).lines().next().unwrap()).unwrap();
    assert_eq!(letter["job_id"], ids[1]);

    assert_eq!(node.rows(&["jobs", "retry", ids[1], ids[2]]).matches("pending").count(), 2);
    assert!(node.rows(&["jobs", "cancel", ids[1]]).contains("canceled"));
    let partial = node.run(&["jobs", "cancel", ids[0], ids[1], ids[2]]);
    assert_eq!(partial.stdout.matches("default\tcanceled").count(), 2);
    assert!(partial.stderr.contains("failed for 1 of 3"), "{}", partial.stderr);
}

#[test]
fn errors_name_the_right_word() {
    let (cluster, mail) = queue(json!({"default_group": false}));
    let node = &cluster.nodes[0];
    assert_eq!(node.rows(&["groups", "set", "mail/default", "rate_limit=100"]), "rate_limit\t100\n");
    assert_eq!(mail.get("/groups/default").json()["settings"]["rate_limit"], 100);

    mail.api.post("/v1/topics", json!({"name": "t", "max_retries": 3})).expect_refused(400, "\"max_attempts\"?");
    assert!(node.run(&["pub", "events", "hi"]).stderr.contains("--exchange"));
    assert!(node.run_with_stdin(&["pub", "mail", "--lines"], b"a\n\nb\n").stderr.contains("line 2 is empty"));

    let export = json!({"policies": [{"name": "ttl", "pattern": "", "priority": "1", "definition": {}}]});
    std::fs::write(cluster.path("export.json"), export.to_string()).unwrap();
    let imported = crate::support::run(&["topology", "import", &cluster.path("export.json")]);
    assert!(imported.stderr.contains(r#"policy "ttl", key "priority""#), "{}", imported.stderr);
}

#[test]
fn pending_jobs_are_listed_with_ids_and_values() {
    let (cluster, mail) = queue(json!({}));
    let node = &cluster.nodes[0];
    let stored = mail.produce("key=acme", "a\x1b[2J\n").expect(202);
    let id = stored.header("mortar-id").unwrap();
    mail.fill(2);

    let first = node.rows(&["jobs", "list", "mail", "--state", "pending", "--count", "1"]);
    assert_eq!(first, format!("{id}\tpending\t-\t0\t-\tacme\ta\\x1b[2J\\n\n"));
    assert_eq!(node.rows(&["peek", "mail", "--show-id", "-n", "1"]), format!("0\t1\tacme\ta\\x1b[2J\\n\t{id}\n"));

    mail.with("Mortar-Delay-Ms", "3600000").produce("", "secret").expect(202);
    let listed = node.rows(&["jobs", "list", "mail", "--json"]);
    assert!(listed.contains("acme") && listed.contains("delayed") && !listed.contains("secret"), "{listed}");
    assert!(!listed.contains(r#""value":null"#), "a value that was not read is left out: {listed}");
    let delayed = node.rows(&["jobs", "list", "mail", "--state", "delayed"]);
    node.rows(&["jobs", "cancel", delayed.split('\t').next().unwrap()]);

    mail.fill(100);
    let piped = node.run(&["jobs", "list", "mail"]);
    assert!(piped.stdout.starts_with(&format!("{id}\tpending\t-\t0\t-\n")), "the released columns: {piped:?}");
    assert!(piped.stdout.lines().count() == 100 && piped.stderr.contains("--state pending"), "{piped:?}");
    let table = node.run_on_terminal(&["jobs", "list", "mail", "--count", "2"]).stdout;
    assert!(table.contains(id) && table.contains("a\\x1b[2J"), "{table}");
}
