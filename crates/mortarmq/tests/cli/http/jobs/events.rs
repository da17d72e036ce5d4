//! Output and events: a reader sees each once, and is left with the text of the saved steps.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::steps::{save, send_save};
use super::{enqueue, queue, trace};
use crate::http::client::{Response, Topic, assert_fields};

/// Follows the first job of a topic.
#[derive(Default)]
struct Reader {
    events: Vec<Value>,
    has_ended: bool,
}

impl Reader {
    /// Reads one page, and returns a summary of its events.
    fn page(&mut self, topic: &Topic, wait: &str) -> Vec<String> {
        let after = self.events.last().map_or("", |last| last["id"].as_str().unwrap());
        let page = topic.get(&format!("/jobs/0/0/events?after={after}&wait={wait}")).expect(200).json();
        let events = page["events"].as_array().unwrap();
        self.events.extend_from_slice(events);
        self.has_ended = page["ended"] == true;

        let fields = |event: &Value| {
            let present = ["type", "step", "value", "state_name"].into_iter().filter_map(|name| event.get(name));
            Vec::from_iter(present.map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned))).join(" ")
        };
        events.iter().map(fields).collect()
    }

    /// The text of each step that has any, after reading all that is stored.
    fn texts(&mut self, topic: &Topic) -> Value {
        while !self.page(topic, "0s").is_empty() {}

        let mut texts = BTreeMap::<String, String>::new();
        for event in &self.events {
            let step = event["step"].as_str().unwrap_or_default().to_owned();
            match event["type"].as_str().unwrap() {
                "output" => *texts.entry(step).or_default() += event["value"].as_str().unwrap(),
                "reset" => assert!(texts.remove(&step).is_some(), "{event} voids nothing"),
                _ => {}
            }
        }
        json!(texts)
    }
}

fn output(first: u32, step: Option<&str>, values: &[&str]) -> Value {
    json!({"first": first, "parts": [{"step": step, "values": values}]})
}

fn emit(topic: &Topic, message: &Value, first: u32, step: Option<&str>, values: &[&str]) -> Response {
    send_save(topic, message, &json!({"output": output(first, step, values)}))
}

#[test]
fn reader_sees_each_event_once_through_repeats_and_a_restart() {
    let (mut node, mail) = queue(json!({}));
    enqueue(&mail);
    let mut reader = Reader::default();
    assert_eq!(reader.page(&mail, "10ms"), [""; 0]);

    let first = mail.take("");
    for (first_value, values) in [(0, &["a", "b"][..]), (0, &["a", "b", "c"]), (0, &["a"])] {
        emit(&mail, &first, first_value, None, values).expect(204);
    }
    for (number, progress) in [(2, 20), (2, 20), (1, 10)] {
        send_save(&mail, &first, &json!({"values": {"progress": progress}, "number": number})).expect(204);
    }
    assert_eq!(
        reader.page(&mail, "0s"),
        ["state running", "output null a", "output null b", "output null c", "progress 20"]
    );
    assert!(!trace(&mail).to_string().contains("output"));

    node.nodes[0].kill();
    node.serve(&[0]);
    reader.events.truncate(2);
    assert_eq!(reader.page(&mail, "5s")[..3], ["output null b", "output null c", "progress 20"]);

    mail.settle(&first, "settle=postpone&delay_ms=1h").expect(204);
    mail.post("/jobs/0/0/reschedule?delay_ms=0", "").expect(200);
    let second = mail.take("wait=5s");
    emit(&mail, &first, 3, None, &["stale"]).expect(410);
    emit(&mail, &second, 0, None, &["d"]).expect(204);
    mail.settle(&second, "").expect(204);
    let rest = ["state delayed", "state pending", "reset null", "state running", "output null d", "end done"];
    assert_eq!(reader.page(&mail, "0s"), rest);

    let started = Instant::now();
    assert!(reader.page(&mail, "10s").is_empty() && reader.has_ended && started.elapsed() < Duration::from_secs(9));
}

#[test]
fn only_the_text_of_saved_steps_remains() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let mut reader = Reader::default();

    let first = mail.take("");
    let round = |number, first, word| json!({"output": output(first, Some("$chat/say"), &[word]), "number": number});
    let saved = json!({"values": {"intro": 1}, "output": output(0, Some("intro"), &["hi"]), "number": 1});
    let end_of_round = json!({"values": {"$chat/say": 1}, "number": 3});
    let drop = json!({"drop": ["$chat/"], "values": {"chat": 1}, "number": 4});
    for body in [&saved, &round(2, 1, "one"), &end_of_round, &drop, &round(5, 2, "tw"), &end_of_round, &drop] {
        send_save(&mail, &first, body).expect(204);
    }
    send_save(&mail, &first, &json!({"values": {"$chat/say": {"$step": "open"}}, "number": 6})).expect(204);
    assert_eq!(reader.texts(&mail), json!({"intro": "hi", "$chat/say": "one", "$chat/say#2": "tw"}));

    mail.settle(&first, "settle=release").expect(204);
    let second = mail.take("wait=5s");
    assert_eq!(reader.texts(&mail), json!({"intro": "hi", "$chat/say": "one"}), "the rerun may emit nothing");

    let failed = json!([{"step": "fails", "values": ["x"]}, {"step": "fails", "mark": "reset"}]);
    send_save(&mail, &second, &round(1, 0, "two")).expect(204);
    send_save(&mail, &second, &json!({"output": {"first": 1, "parts": failed}, "number": 2})).expect(204);
    send_save(&mail, &second, &json!({"values": {"$chat/say": 2, "fails": 1}, "number": 3})).expect(204);
    mail.settle(&second, "settle=dead").expect(204);
    assert_eq!(reader.texts(&mail), json!({"intro": "hi", "$chat/say": "one", "$chat/say#2": "two"}));
    assert!(reader.has_ended);

    mail.post("/jobs/0/0/retry?from_step=$chat/say", "").expect(200);
    mail.settle(&mail.take("wait=5s"), "settle=dead").expect(204);
    assert_eq!(reader.texts(&mail), json!({"intro": "hi", "$chat/say": "one"}));

    mail.post("/jobs/0/0/retry?from_step=chat", "").expect(200);
    let third = mail.take("wait=5s");
    emit(&mail, &third, 0, Some("loser"), &["y"]).expect(204);
    mail.settle(&third, "").expect(204);
    assert_eq!(reader.texts(&mail), json!({"intro": "hi"}), "a loop's first round precedes its own first save");
    let from_start = Reader::default().page(&mail, "0s");
    assert!(from_start.contains(&"state dead".to_owned()) && from_start.ends_with(&["end done".to_owned()]));

    mail.post("/groups/default/seek", json!({"to": "earliest"}).to_string()).expect(200);
    assert_eq!(reader.texts(&mail), json!({}));
}

#[test]
fn waiting_reader_gets_the_next_event_and_nothing_after_a_cancel() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let message = mail.take("");
    let mut reader = Reader::default();
    reader.page(&mail, "0s");

    let started = Instant::now();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| reader.page(&mail, "10s"));
        std::thread::sleep(Duration::from_millis(100));
        save(&mail, &message, json!({"step": 1})).expect(204);
        emit(&mail, &message, 0, Some("next"), &["a"]).expect(204);
        assert_eq!(waiting.join().unwrap(), ["output next a"]);
    });
    assert!(started.elapsed() < Duration::from_secs(9), "only the end of its wait woke the reader");

    mail.post("/jobs/0/0/cancel?running=true", "").expect(200);
    assert_eq!(reader.page(&mail, "0s"), ["end canceled"], "the worker may be silent for long");
    emit(&mail, &message, 1, Some("next"), &["b"]).expect(410);
    assert!(reader.page(&mail, "0s").is_empty() && reader.has_ended);
}

#[test]
fn invalid_output_and_ids_are_refused() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let message = mail.take("");

    for (part, code) in [
        (json!({}), 400),
        (json!({"values": 1}), 400),
        (json!({"values": [], "mark": "reset"}), 400),
        (json!({"mark": "end"}), 400),
        (json!({"step": "a\nb", "values": [1]}), 400),
        (json!({"values": ["x".repeat(1088 << 10)]}), 413),
    ] {
        send_save(&mail, &message, &json!({"output": {"first": 0, "parts": [part]}})).expect(code);
    }
    assert_eq!(Reader::default().page(&mail, "0s"), ["state running"]);

    for (after, code) in [("nonsense", 400), ("0-1", 410), ("ffffffffffffffff-1", 410)] {
        mail.get(&format!("/jobs/0/0/events?after={after}&wait=10s")).expect(code);
    }
}

#[test]
#[ignore = "slow"]
fn long_output_is_paged_and_then_truncated_once() {
    let (_node, mail) = queue(json!({}));
    enqueue(&mail);
    let message = mail.take("lease_ms=600000");
    let words = Vec::from_iter((0..25_000).map(|number| format!("{number},")));
    emit(&mail, &message, 0, Some("small"), &Vec::from_iter(words.iter().map(String::as_str))).expect(204);
    let large = "x".repeat(1_000_000);
    (0..20).for_each(|number| _ = emit(&mail, &message, 25_000 + number, Some("large"), &[&large]).expect(204));

    let mut reader = Reader::default();
    assert!(reader.texts(&mail) == json!({"small": words.concat(), "large": large.repeat(16)}));
    assert_fields(reader.events.last().unwrap(), json!({"type": "truncated", "step": "large"}));
    assert_eq!(reader.events.len(), 1 + 25_000 + 16 + 1);
    assert!(mail.get("/jobs/0/0/saved").json()["output_bytes"].as_u64() > Some(20_000_000));
}
