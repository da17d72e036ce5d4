//! Drops, pages and partial reads of saved values, and the retry from a step.

use serde_json::{Value, json};

use super::steps::{save, saved, send_save};
use super::{enqueue, queue, status, trace};
use crate::http::LONG;
use crate::http::client::{Topic, assert_fields, handle};
use crate::support::{Cluster, wait_for};

#[track_caller]
fn read(topic: &Topic, query: &str) -> Value {
    topic.get(&format!("/jobs/0/0/saved?{query}")).expect(200).json()
}

#[test]
fn drop_hides_earlier_values_and_pages_with_its_prefix() {
    let (mut node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let message = mail.take("");
    let round = json!({"values": {"$a": 1, "$a/x": 1, "$a/y": 1, "$b/x": 1}, "pages": {"$a/p": 1, "$b/p": 1}});
    send_save(&mail, &message, &round).expect(204);
    send_save(&mail, &message, &json!({"values": {"$a/y": 2}, "pages": {"$a/q": 2}, "drop": ["$a/"]})).expect(204);

    node.nodes[0].kill();
    node.serve(&[0]);
    assert_eq!(saved(&mail, &job), json!({"$a": 1, "$b/x": 1, "$a/y": 2}));
    for (name, values) in [("$a/x", json!({})), ("$a/p", json!({})), ("$a/q", json!({"$a/q": 2}))] {
        let expected = json!({"values": values, "complete": true, "names": 3, "bytes": 13});
        assert_fields(&read(&mail, &format!("name={name}")), expected);
    }

    send_save(&mail, &message, &json!({"drop": ["$"]})).expect(204);
    assert_fields(&read(&mail, ""), json!({"values": {}, "names": 0, "bytes": 0}));
    let details = trace(&mail).to_string();
    assert!(details.contains("dropped the names that start with $a/"), "{details}");
    assert!(details.contains("$a/q, a page of 1 bytes"), "{details}");
}

#[test]
fn delayed_save_undoes_no_later_drop_and_delayed_drop_no_later_save() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let first = mail.take("");
    let end_of_round = json!({"values": {"loop": 1}, "drop": ["$loop/"], "number": 2});
    let delayed = json!({"values": {"$loop/a": 1, "$loop/b": 1}, "pages": {"$loop/p": 1}, "number": 1});
    for body in [&end_of_round, &delayed, &json!({"values": {"$loop/a": 3}, "number": 3}), &end_of_round, &delayed] {
        send_save(&mail, &first, body).expect(204);
    }
    assert_eq!(saved(&mail, &job), json!({"$loop/a": 3, "loop": 1}));
    assert_eq!(read(&mail, "name=$loop/a")["values"], json!({"$loop/a": 3}));
    assert_eq!(read(&mail, "name=$loop/p")["values"], json!({}));

    mail.settle(&first, "settle=release").expect(204);
    let renumbered = json!({"values": {"$loop/b": 4}, "drop": ["$loop/a"], "number": 1});
    send_save(&mail, &mail.take("wait=5s"), &renumbered).expect(204);
    assert_eq!(saved(&mail, &job), json!({"loop": 1, "$loop/b": 4}), "numbers start again with each lease");
}

#[test]
fn max_bytes_selects_the_newest_values() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let message = mail.take("");
    for values in [json!({"a": 1}), json!({"b": 1}), json!({"c": "x".repeat(1997)}), json!({"a": 22})] {
        save(&mail, &message, values).expect(204);
    }

    for (max_bytes, names, partial) in [(0, "", true), (2002, "a", true), (2003, "ca", true), (2005, "bca", false)] {
        let response = mail.get(&format!("/jobs/0/0/saved?max_bytes={max_bytes}")).expect(200);
        let mut found =
            Vec::from_iter(["a", "b", "c"].into_iter().filter(|name| response.json()["values"].get(name).is_some()));
        found.sort_by_key(|name| response.text.find(&format!("\"{name}\":")));
        assert_eq!(found.concat(), names, "{max_bytes}");
        assert_fields(&response.json(), json!({"partial": partial, "complete": true, "names": 3, "bytes": 2005}));
    }
    mail.get("/jobs/0/0/saved?max_bytes=1&name=a").expect_refused(400, "takes no max_bytes");
}

#[test]
#[ignore = "slow"]
fn values_beyond_one_response_are_read_in_pages() {
    let (_node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let message = mail.take("lease_ms=600000");
    let start = json!({"receipt_handle": handle(&message), "name": "child", "topic": "mail", "number": 1, "messages": [{"payload": 1}]});
    mail.post("/start", start.to_string()).expect(202);
    for number in 0..24 {
        save(&mail, &message, json!({format!("{number:02}"): "x".repeat(1 << 20)})).expect(204);
    }
    mail.get("/jobs/0/0/saved").expect_refused(413, "in pages");

    let mut names = Vec::new();
    let mut page = read(&mail, "max_bytes=8MiB");
    while let Some(before) = page["before"].as_u64() {
        names.extend(page["values"].as_object().unwrap().keys().cloned());
        page = read(&mail, &format!("max_bytes=8MiB&before={before}"));
    }
    names.extend(page["values"].as_object().unwrap().keys().cloned());
    names.sort();
    assert_eq!(names, Vec::from_iter((0..24).map(|number| format!("{number:02}")).chain(["child".to_owned()])));

    let too_small = read(&mail, "max_bytes=1");
    assert_eq!(
        read(&mail, &format!("max_bytes=1&before={}", too_small["before"]))["values"].as_object().unwrap().len(),
        1
    );

    let canceled = mail.api.post(&format!("{job}/cancel"), json!({"running": true})).expect(200).json();
    assert_eq!(canceled["children"], json!({"canceled": 1, "left": 0}), "a cancel reads the oldest page too");
}

#[test]
fn pages_and_drops_have_limits() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let message = mail.take("");
    let largest = json!("x".repeat((1088 << 10) - 2));

    for (body, code, cause) in [
        (json!({"values": {}, "pages": {}, "drop": []}), 400, "values required"),
        (json!({"values": {"a": 1}, "drop": vec!["b"; 1000]}), 400, "1 to 1000"),
        (json!({"values": {"a": 1}, "drop": [""]}), 400, "invalid name"),
        (json!({"values": {"a": 1}, "pages": {"b": [largest]}}), 413, "the limit is 1114112"),
    ] {
        send_save(&mail, &message, &body).expect_refused(code, cause);
    }

    send_save(&mail, &message, &json!({"pages": {"b": largest}})).expect(204);
    assert_fields(&read(&mail, ""), json!({"values": {}, "partial": false, "names": 0, "bytes": 0}));
    assert_eq!(read(&mail, "name=b")["values"]["b"], largest);
}

#[test]
#[ignore = "slow"]
fn job_may_have_100_000_names_and_more_are_read_by_name() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let message = mail.take("lease_ms=600000");
    let value = "x".repeat(159);
    let save_thousands = |thousands: std::ops::Range<u32>| {
        for thousand in thousands {
            let values = (0..1000).map(|name| (format!("{thousand:03}{name:03}"), &*value));
            save(&mail, &message, values.collect()).expect(204);
        }
    };

    save_thousands(0..100);
    let all = read(&mail, "");
    assert_eq!(all["values"].as_object().unwrap().len(), 100_000);
    assert_fields(&all, json!({"names": 100_000, "bytes": 16_700_000}));

    save_thousands(100..190);
    send_save(&mail, &message, &json!({"drop": ["000001"]})).expect(204);
    mail.get("/jobs/0/0/saved?max_bytes=1").expect_refused(413, "too many names");
    for (name, count) in [("000000", 1), ("000001", 0), ("189999", 1)] {
        assert_eq!(read(&mail, &format!("name={name}"))["values"].as_object().unwrap().len(), count, "{name}");
    }
}

/// Saves each body under one lease, and lets the job die.
fn save_and_die(topic: &Topic, bodies: &[Value]) {
    let message = topic.take("wait=20s");
    for body in bodies {
        send_save(topic, &message, body).expect(204);
    }
    topic.settle(&message, "settle=dead").expect(204);
}

#[test]
fn retry_from_step_restores_the_values_before_it() {
    let (mut node, mail) = queue(json!({}));
    let job = enqueue(&mail);
    let before = json!({"values": {"reserve": 1, "$a/x": 1}, "pages": {"kept": 1}});
    let after = json!({"values": {"cursor": 2, "ship": 1}, "pages": {"hidden": 1}, "drop": ["$a/"]});
    let charge = json!({"values": {"charge": 1}});
    save_and_die(&mail, &[json!({"values": {"cursor": 1}}), before, charge.clone(), after, charge]);

    mail.api.post(&format!("{job}/retry?from_step=charge"), json!({})).expect(200);
    assert_eq!(saved(&mail, &job), json!({"cursor": 1, "reserve": 1, "$a/x": 1}));
    assert_eq!(read(&mail, "name=hidden")["values"], json!({}));
    assert_eq!(read(&mail, "name=kept")["values"], json!({"kept": 1}));
    assert!(trace(&mail).to_string().contains("retried from step charge"));

    save_and_die(&mail, &[json!({"values": {"charge": 2}}), json!({"values": {"ship": 2}})]);
    let output = node.run(&["jobs", "retry", "mail", "0", "1", "--from-step", "ship"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    node.nodes[0].kill();
    node.serve(&[0]);
    assert_eq!(saved(&mail, &job), json!({"cursor": 1, "reserve": 1, "$a/x": 1, "charge": 2}));

    save_and_die(&mail, &[]);
    let many = json!({"ids": [job.trim_start_matches("/v1/jobs/")], "from_step": "cursor"});
    assert_eq!(mail.api.post("/v1/jobs/retry", many.clone()).expect(200).json()["results"][0]["status"], 200);
    assert_eq!(saved(&mail, &job), json!({}));
    mail.api.post("/v1/jobs/cancel", many).expect_refused(400, "only a retry");
}

#[test]
fn refused_retry_from_step_hides_nothing() {
    let (_node, mail) = queue(json!({"max_ready": 1}));
    let job = enqueue(&mail);
    let retry = |step: &str| mail.api.post(&format!("{job}/retry?from_step={step}"), json!({}));
    save_and_die(&mail, &[json!({"values": {"reserve": 1}}), json!({"values": {"charge": 1}})]);

    retry("chrage").expect_refused(400, "its saved names are");
    assert!(retry("").expect(400).json()["error"].as_str().unwrap().contains(r#"are "reserve", "charge""#));
    enqueue(&mail);
    retry("charge").expect_refused(429, "full");
    assert_eq!(status(&mail, 0)["state"], "dead");
    assert_eq!(saved(&mail, &job), json!({"reserve": 1, "charge": 1}));

    mail.settle(&mail.take(""), "").expect(204);
    retry("charge").expect(200);
    save(&mail, &mail.take("wait=5s"), json!({"charge": 2})).expect(204);
    retry("charge").expect_refused(409, "only a dead job");
    assert_eq!(saved(&mail, &job), json!({"reserve": 1, "charge": 2}));
}

#[test]
#[ignore = "slow"]
fn drops_pages_and_retries_cross_nodes_and_moves() {
    let mut cluster = Cluster::start_with(&[]);
    let [leader, origin, _] = cluster.leader_and_followers();
    let api = cluster.apis[origin].clone();
    let mail = api.create("mail", json!({"partitions": 1}));
    let job = enqueue(&mail);
    let page = json!("x".repeat(500_000));
    let steps = [json!({"values": {"a": 1, "b": 1}, "pages": {"p": page}}), json!({"values": {"c": 1}, "drop": ["a"]})];
    save_and_die(&mail, &[&steps[..], &[json!({"values": {"d": 1}}), json!({"values": {"b": 2}})]].concat());
    api.post(&format!("{job}/retry?from_step=d"), json!({})).expect(200);

    let assert_values = || {
        let get = |query: &str| {
            wait_for(LONG, || Some(api.get(&format!("{job}/saved?{query}"))).filter(|it| it.status == 200)).json()
        };
        assert_fields(&get("max_bytes=4"), json!({"values": {"b": 1, "c": 1}, "names": 2, "complete": true}));
        assert_eq!(get("name=p")["values"]["p"], page);
    };
    cluster.rows(&["shards", "add"]);
    for shard in ["1", "0"] {
        assert_values();
        cluster.rows(&["topics", "move", "mail", "--shard", shard]);
    }
    assert_values();
    cluster.nodes[leader].kill();
    assert_values();
}
