//! Goal: the rules know the settles of visibility timeouts, and stay strict without their marks. Method: each test has a legal
//! history that is a violation once its marks are removed, or a violation and its nearest legal history.

use mortarmq_check::Options;
use serde_json::{Value, json};

use crate::support::{expect, found, judge, without};

/// Records of a group with leases of 1,000 ms. Times are in ms, and each call takes 1 ms.
#[derive(Clone)]
struct History(Vec<Value>);

impl History {
    /// Publishes `a` and `b` with one key, and delivers `a` at 10 ms as delivery 1.
    fn new() -> Self {
        let paths = json!([
            {"path": "q/g", "topic": "q", "lease_ms": 1000, "max_attempts": 2, "order": "key", "dlq": "dead"},
            {"path": "dead/g", "topic": "dead"},
        ]);
        let publish = |msg, seq| json!({"op": "publish", "topic": "q", "msg": msg, "key": "k", "seq": seq});
        let run = Self(vec![json!({"op": "run", "v": 1, "paths": paths})]);
        // With an `operate` record, every cause is checked.
        let other = json!({"op": "operate", "kind": "leave", "path": "other/g"});
        run.at(0, other).at(1, publish("a", 1)).at(3, publish("b", 2)).deliver(10, "a", 1, None)
    }

    fn at(mut self, ms: u64, fields: Value) -> Self {
        let mut record = json!({"path": "q/g", "call": ms * MS, "ret": (ms + 1) * MS, "outcome": "ok"});
        let Value::Object(fields) = fields else { unreachable!("a record is an object") };
        fields.into_iter().for_each(|(name, value)| record[name] = value);
        self.0.push(record);
        self
    }

    /// A delivery, with the cause and id of the one before it.
    fn deliver(self, ms: u64, msg: &str, id: u64, after: Option<(&str, u64)>) -> Self {
        let (cause, seq) = (after.map_or("first", |(cause, _)| cause), 1 + u64::from(msg == "b"));
        let attempt = 1 + u64::from(matches!(cause, "lease_expired" | "nacked"));
        let record = json!({"op": "deliver", "client": "c", "msg": msg, "key": "k", "seq": seq, "delivery_id": id,
            "attempt": attempt, "cause": cause, "prev": after.map(|(_, id)| id)});
        self.at(ms, record)
    }

    /// The second delivery of `a`.
    fn again(self, ms: u64, cause: &str) -> Self {
        self.deliver(ms, "a", 5, Some((cause, 1)))
    }

    fn ack(self, ms: u64, id: u64, mark: &str) -> Self {
        self.at(ms, json!({"op": "ack", "msg": "a", "delivery_id": id, "visibility": mark}))
    }

    fn extend(self, ms: u64, lease_ms: u64, mark: &str) -> Self {
        self.at(ms, json!({"op": "extend", "msg": "a", "delivery_id": 1, "lease_ms": lease_ms, "visibility": mark}))
    }

    fn nack(self, ms: u64) -> Self {
        self.at(ms, json!({"op": "nack", "msg": "a", "delivery_id": 1}))
    }

    fn dead_letter(self, ms: u64) -> Self {
        self.at(ms, json!({"op": "deliver", "path": "dead/g", "msg": "a", "seq": 1, "origin": "q/g"}))
    }

    fn scrape(self, ms: u64, delivered: u64, dropped: u64) -> Self {
        let record = json!({"op": "scrape", "produced": 2, "delivered": delivered, "dropped": dropped, "dlq": 0,
            "depth": 2 - delivered - dropped});
        self.at(ms, record)
    }

    /// Changes the outcome of the last record.
    fn outcome(mut self, outcome: &str) -> Self {
        self.0.last_mut().expect("it has records")["outcome"] = json!(outcome);
        self
    }

    #[track_caller]
    fn breaks(&self, rules: &[&str]) {
        for keep_finished in [usize::MAX, 0] {
            let report = judge(&self.0, &Options { keep_finished, ..Options::default() });
            expect(found(&report) == rules, &format!("expected {rules:?}"), &report, &self.0);
        }
    }

    #[track_caller]
    fn is_legal(&self) {
        self.breaks(&[]);
    }

    #[track_caller]
    fn needs_its_marks_for(&self, rules: &[&str]) {
        self.is_legal();
        Self(without(&self.0, &["visibility"])).breaks(rules);
    }
}

#[test]
fn only_an_ack_of_the_message_may_follow_a_later_delivery() {
    let twice = History::new().again(1100, "lease_expired");
    twice.clone().ack(1200, 1, "ack_message").needs_its_marks_for(&["stale-ack"]);
    twice.clone().ack(1200, 1, "ack_hidden").breaks(&["stale-ack"]);
    twice.clone().extend(1200, 5000, "hide").breaks(&["stale-ack"]);
    twice.extend(1200, 5000, "hide").outcome("refused").is_legal();
}

#[test]
fn p6_a_marked_ack_is_final() {
    for mark in ["ack_message", "ack_hidden"] {
        let late = History::new().ack(1100, 1, mark);
        late.clone().again(1200, "lease_expired").breaks(&["redelivered-after-ack"]);
        late.outcome("unknown").again(1200, "lease_expired").is_legal();
    }
}

#[test]
fn p6_an_ack_of_the_message_misses_one_that_was_replayed_since_its_delivery() {
    let replay = json!({"op": "operate", "kind": "replay"});
    let unseen =
        |history: History| history.ack(1100, 1, "ack_message").deliver(3000, "a", 5, Some(("lease_expired", 4)));
    unseen(History::new().at(1050, replay.clone())).needs_its_marks_for(&["redelivered-after-ack"]);
    unseen(History::new().at(5, replay)).breaks(&["redelivered-after-ack"]);
}

#[test]
fn p5_an_ack_of_the_message_ends_a_later_lease() {
    let replayed = |outcome| {
        let acked = History::new().again(1100, "lease_expired").ack(1200, 1, "ack_message").outcome(outcome);
        acked.at(1300, json!({"op": "operate", "kind": "replay"})).deliver(1400, "a", 6, Some(("replayed", 5)))
    };
    replayed("ok").is_legal();
    replayed("refused").breaks(&["double-lease"]);
}

#[test]
fn p5_a_hide_or_repeat_may_shorten_a_lease() {
    for mark in ["hide", "repeat"] {
        for outcome in ["ok", "unknown"] {
            let short = History::new().extend(100, 200, mark).outcome(outcome);
            short.clone().again(400, "lease_expired").needs_its_marks_for(&["double-lease", "false-cause"]);
            short.again(200, "lease_expired").breaks(&["double-lease", "false-cause"]);
        }
    }
}

#[test]
fn p5_the_last_confirmed_hide_or_repeat_holds() {
    for mark in ["hide", "repeat"] {
        let long = History::new().extend(100, 200, mark).extend(200, 2000, mark);
        long.clone().again(2100, "lease_expired").breaks(&["double-lease", "false-cause"]);
        long.clone().again(2300, "lease_expired").is_legal();
        long.outcome("unknown").again(400, "lease_expired").is_legal();
    }
}

#[test]
fn p5_a_hide_after_the_lease_delays_the_next_delivery() {
    let hidden = History::new().extend(1500, 1000, "hide");
    hidden.clone().again(2000, "lease_expired").breaks(&["double-lease"]);
    hidden.again(2600, "lease_expired").is_legal();
}

#[test]
fn p7_a_hide_for_0_ms_is_a_nack_of_a_live_lease() {
    let shown = History::new().extend(100, 0, "hide");
    shown.clone().again(200, "nacked").needs_its_marks_for(&["double-lease", "false-cause"]);
    shown.again(200, "lease_expired").breaks(&["false-cause"]);
    History::new().extend(100, 1, "hide").again(200, "nacked").breaks(&["false-cause"]);
    History::new().extend(1100, 0, "hide").again(1200, "lease_expired").is_legal();
}

#[test]
fn a_hide_for_0_ms_counts_as_one_attempt() {
    let mut history = History::new().extend(100, 0, "hide").again(200, "nacked");
    history.0.last_mut().expect("it has records")["attempt"] = json!(1);
    history.breaks(&["attempts"]);
}

#[test]
fn p7_a_late_ack_does_not_show_that_the_followers_kept_their_leases() {
    let released = |ack_ms| {
        let both = History::new().deliver(10, "b", 2, None).ack(ack_ms, 1, "ack_message");
        both.deliver(1200, "b", 6, Some(("released", 2)))
    };
    released(1100).needs_its_marks_for(&["false-cause"]);
    released(500).breaks(&["false-cause"]);
}

#[test]
fn marked_settles_may_follow_a_nack_but_only_an_ack_of_the_message_may_follow_an_ack() {
    let nacked = History::new().nack(100);
    nacked.clone().ack(200, 1, "ack_message").needs_its_marks_for(&["no-linearization"]);
    nacked.clone().extend(150, 500, "hide").ack(200, 1, "ack_hidden").needs_its_marks_for(&["no-linearization"]);
    nacked.extend(200, 500, "repeat").breaks(&["no-linearization"]);
    History::new().extend(100, 0, "hide").extend(200, 500, "repeat").breaks(&["no-linearization"]);
    let acked = History::new().extend(50, 0, "hide").ack(100, 1, "ack_message");
    acked.clone().ack(200, 1, "ack_message").is_legal();
    acked.extend(200, 0, "hide").breaks(&["no-linearization"]);
}

#[test]
fn p8_an_ack_of_the_message_does_not_show_that_it_was_unsettled() {
    let passed = History::new().again(1100, "lease_expired").deliver(2200, "b", 6, None);
    passed.clone().ack(2300, 5, "ack_message").needs_its_marks_for(&["order"]);
    passed.ack(2300, 5, "ack_hidden").breaks(&["order"]);
}

#[test]
fn p4_an_ack_of_the_message_may_follow_its_dead_letter() {
    let last = History::new().again(1100, "lease_expired");
    last.clone().ack(2200, 5, "ack_message").dead_letter(2300).needs_its_marks_for(&["dead-letter"]);
    last.ack(1200, 5, "ack_message").dead_letter(2300).breaks(&["dead-letter"]);
}

#[test]
fn p9_an_ack_of_the_message_counts_unless_the_message_was_gone() {
    let acked = History::new().ack(1100, 1, "ack_message");
    acked.clone().scrape(1200, 0, 1).needs_its_marks_for(&["balance"]);
    acked.clone().scrape(1200, 0, 0).breaks(&["balance"]);
    acked.ack(1150, 1, "ack_message").scrape(1200, 2, 0).breaks(&["balance"]);
}

const MS: u64 = 1_000_000;
