//! Drops, pages and partial reads of saved values, and the cost of reading them.

use serde_json::{Value, json};

use super::steps::{save, saved, send_save};
use super::{enqueue, queue, trace};
use crate::http::client::{Topic, assert_fields};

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
fn pages_and_drops_have_limits() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let message = mail.take("");
    let largest = json!("x".repeat((512 << 10) - 2));

    for (body, code, cause) in [
        (json!({"values": {}, "pages": {}, "drop": []}), 400, "values required"),
        (json!({"values": {"a": 1}, "drop": vec!["b"; 1000]}), 400, "1 to 1000"),
        (json!({"values": {"a": 1}, "drop": [""]}), 400, "invalid name"),
        (json!({"values": {"a": 1}, "pages": {"b": [largest]}}), 413, "the limit is 524288"),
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

    save_thousands(100..140);
    send_save(&mail, &message, &json!({"drop": ["000001"]})).expect(204);
    mail.get("/jobs/0/0/saved?max_bytes=1").expect_refused(413, "too many names");
    for (name, count) in [("000000", 1), ("000001", 0), ("139999", 1)] {
        assert_eq!(read(&mail, &format!("name={name}"))["values"].as_object().unwrap().len(), count, "{name}");
    }
}
