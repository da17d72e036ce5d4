//! Mutation tests: each mutator breaks one rule in a valid history, and that rule must report it.
//!
//! A mutator lists the other rules that may also report it; most list none.

use mortarmq_check::Options;
use mortarmq_util::Rng;
use serde_json::{Value, json};

use crate::support::broker::{Shape, history};
use crate::support::{expect, found, judge, without};

const BILLING: &str = "orders/billing";
const AUDIT: &str = "orders/audit";
const LETTERS: &str = "$dlq.orders/default";

/// The number of histories that each mutator must break and the checker must flag.
const CASES: usize = 5;

/// Introduces a violation of one rule. Returns `None` if the history has nothing suitable to mutate.
type Mutator = fn(&mut Vec<Value>, &mut Rng) -> Option<()>;

/// Fields that a broker may not report, in order of removal. Each entry is a mode in which every history is checked.
const FEWER: [&[&str]; 6] = [
    &[],
    &["commit", "epoch"],
    &["cause"],
    &["commit", "epoch", "cause", "delivery_id"],
    &["commit", "epoch", "cause", "delivery_id", "prev", "attempt"],
    &["commit", "epoch", "cause", "delivery_id", "prev", "attempt", "partition", "seq", "lease_ms", "hash"],
];

/// Asserts that `rule` flags the mutation in every mode with the fields it `needs`, and that only `others` may also fire.
fn breaks(rule: &str, others: &[&str], needs: &[&str], mutate: Mutator) {
    let mut cases = 0;
    for seed in 0..4_000 {
        let shape = Shape { steps: 200, has_events: false, has_deaths: false };
        let mut records = history(seed, shape);
        let mut random = Rng::new(seed);
        if mutate(&mut records, &mut random).is_none() {
            continue;
        }
        for fields in FEWER {
            let records = without(&records, fields);
            let must_be_found = !needs.iter().any(|need| fields.contains(need));
            for options in [Options::default(), Options { keep_finished: 0, ..Options::default() }] {
                let report = judge(&records, &options);
                let rules = found(&report);
                let is_right = (rules.contains(&rule) || !must_be_found)
                    && rules.iter().all(|name| *name == rule || others.contains(name));
                let what = format!("seed {seed} without {fields:?}: {rule} expected, {rules:?} found");
                expect(is_right, &what, &report, &records);
            }
        }
        cases += 1;
        if cases == CASES {
            return;
        }
    }
    panic!("{rule}: only {cases} histories could be broken");
}

fn is(record: &Value, op: &str, path: &str) -> bool {
    record["op"] == op && record["path"] == path
}

fn number(record: &Value, field: &str) -> u64 {
    record[field].as_u64().unwrap_or(0)
}

fn text(record: &Value, field: &str) -> String {
    record[field].as_str().unwrap_or("").to_owned()
}

/// The positions of a message's records in a group.
fn places(records: &[Value], msg: &str, path: &str, op: &str) -> Vec<usize> {
    (0..records.len()).filter(|at| is(&records[*at], op, path) && records[*at]["msg"] == msg).collect()
}

/// Picks a message that was delivered once in a group and successfully acked once.
fn simple(records: &[Value], random: &mut Rng, path: &str) -> Option<(usize, usize)> {
    let all: Vec<(usize, usize)> = (0..records.len())
        .filter(|at| is(&records[*at], "deliver", path))
        .filter_map(|at| {
            let msg = text(&records[at], "msg");
            let delivered = places(records, &msg, path, "deliver");
            let acked = places(records, &msg, path, "ack");
            let others = places(records, &msg, path, "nack").len() + places(records, &msg, path, "extend").len();
            let is_simple =
                delivered.len() == 1 && acked.len() == 1 && others == 0 && records[acked[0]]["outcome"] == "ok";
            (is_simple && records[at]["attempt"] == 1 && records[at]["cause"] == "first").then(|| (at, acked[0]))
        })
        .collect();
    random.choose(&all).copied()
}

fn remove_books(records: &mut Vec<Value>) {
    records.retain(|record| record["op"] != "scrape");
    for record in records {
        if record["op"] == "end" {
            record["balance"] = json!([]);
        }
    }
}

fn publishes(records: &[Value], msg: &str) -> Vec<usize> {
    (0..records.len()).filter(|at| records[*at]["op"] == "publish" && records[*at]["msg"] == msg).collect()
}

fn last_moment(records: &[Value]) -> u64 {
    records.iter().map(|record| number(record, "ret").max(number(record, "call"))).max().unwrap_or(0)
}

fn before_end(records: &mut Vec<Value>, record: Value) {
    let end = records.len() - 1;
    records.insert(end, record);
}

#[test]
#[ignore = "slow"]
fn loss_is_found_when_a_delivery_is_taken_out() {
    breaks("loss", &[], &[], |records, random| {
        let (delivery, _) = simple(records, random, AUDIT)?;
        let msg = text(&records[delivery], "msg");
        publishes(records, &msg).into_iter().find(|at| records[*at]["outcome"] == "ok")?;
        records.retain(|record| !(record["path"] == AUDIT && record["msg"] == msg.as_str()));
        remove_books(records);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn phantom_is_found_when_a_publish_is_taken_out() {
    breaks("phantom", &[], &[], |records, random| {
        let (delivery, _) = simple(records, random, AUDIT)?;
        let msg = text(&records[delivery], "msg");
        records.retain(|record| !(record["op"] == "publish" && record["msg"] == msg.as_str()));
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn refused_delivered_is_found_when_an_answer_is_turned() {
    breaks("refused-delivered", &[], &[], |records, random| {
        let (delivery, _) = simple(records, random, AUDIT)?;
        let msg = text(&records[delivery], "msg");
        for at in publishes(records, &msg) {
            records[at]["outcome"] = json!("refused");
            records[at]["ret"] = json!(number(&records[at], "ret").max(number(&records[at], "call")));
        }
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn misroute_is_found_when_a_publish_names_another_topic() {
    breaks("misroute", &[], &[], |records, random| {
        let (delivery, _) = simple(records, random, AUDIT)?;
        let msg = text(&records[delivery], "msg");
        publishes(records, &msg).into_iter().for_each(|at| records[at]["topic"] = json!("other"));
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn corrupt_is_found_when_a_hash_is_changed() {
    breaks("corrupt", &[], &["hash"], |records, random| {
        let (delivery, _) = simple(records, random, AUDIT)?;
        records[delivery]["hash"] = json!("changed");
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn stored_twice_is_found_when_a_delivery_names_another_place() {
    breaks("stored-twice", &[], &["seq"], |records, random| {
        let (delivery, _) = simple(records, random, AUDIT)?;
        records[delivery]["seq"] = json!(77_777);
        Some(())
    });
}

/// Redelivers an acked message in the unordered group.
fn deliver_again(records: &[Value], random: &mut Rng) -> Option<Value> {
    let (delivery, _) = simple(records, random, AUDIT)?;
    let at = last_moment(records);
    let mut again = records[delivery].clone();
    again["call"] = json!(at + 10);
    again["ret"] = json!(at + 20);
    again["prev"] = again["delivery_id"].clone();
    again["delivery_id"] = json!(999_999);
    again["attempt"] = json!(2);
    again["cause"] = json!("lease_expired");
    again["commit"] = json!(999_999);
    Some(again)
}

#[test]
#[ignore = "slow"]
fn redelivered_after_ack_is_found_when_a_delivery_comes_again() {
    breaks("redelivered-after-ack", &[], &[], |records, random| {
        let again = deliver_again(records, random)?;
        before_end(records, again);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn double_lease_is_found_when_a_delivery_comes_in_the_lease_of_another() {
    breaks("double-lease", &["false-cause"], &[], |records, random| {
        let (delivery, ack) = simple(records, random, AUDIT)?;
        let (ret, settled) = (number(&records[delivery], "ret"), number(&records[ack], "call"));
        if settled < ret + 10 {
            return None;
        }
        let mut second = records[delivery].clone();
        second["call"] = json!(ret + 2);
        second["ret"] = json!(ret + 5);
        second["client"] = json!("c9");
        second["prev"] = second["delivery_id"].clone();
        second["delivery_id"] = json!(number(&second, "delivery_id") + 1);
        second["attempt"] = json!(2);
        second["cause"] = json!("lease_expired");
        second.as_object_mut()?.remove("commit");
        records.insert(delivery + 1, second);
        Some(())
    });
}

/// Picks a redelivery after an expired lease in the unordered group.
fn expired(records: &[Value], random: &mut Rng) -> Option<usize> {
    let all: Vec<usize> = (0..records.len())
        .filter(|at| is(&records[*at], "deliver", AUDIT) && records[*at]["cause"] == "lease_expired")
        .collect();
    random.choose(&all).copied()
}

#[test]
#[ignore = "slow"]
fn unexplained_is_found_when_a_redelivery_says_first() {
    breaks("unexplained", &[], &["cause"], |records, random| {
        let at = expired(records, random)?;
        records[at]["cause"] = json!("first");
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn false_cause_is_found_when_a_redelivery_blames_a_nack_that_was_not() {
    breaks("false-cause", &[], &["cause", "delivery_id"], |records, random| {
        let at = expired(records, random)?;
        let (msg, prev) = (text(&records[at], "msg"), records[at]["prev"].clone());
        let nacks = places(records, &msg, AUDIT, "nack");
        if nacks.into_iter().any(|nack| records[nack]["delivery_id"] == prev) {
            return None;
        }
        records[at]["cause"] = json!("nacked");
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn order_is_found_when_a_later_message_of_a_key_is_moved_to_the_front() {
    breaks("order", &[], &["seq"], |records, random| {
        *records = without(records, &["commit", "epoch"]);
        remove_books(records);
        let (first, _) = simple(records, random, BILLING)?;
        let (second, ack) = simple(records, random, BILLING)?;
        let (one, two) = (records[first].clone(), records[second].clone());
        let is_behind = one["key"].is_string()
            && one["key"] == two["key"]
            && one["partition"] == two["partition"]
            && number(&one, "seq") < number(&two, "seq")
            && number(&one, "call") != number(&two, "call");
        let msg = text(&two, "msg");
        let start = number(&one, "call").checked_sub(100)?;
        let sent = publishes(records, &msg).into_iter().all(|at| number(&records[at], "call") < start);
        let has_delay = [text(&one, "msg"), msg]
            .iter()
            .any(|msg| publishes(records, msg).into_iter().any(|at| number(&records[at], "delay_ms") > 0));
        if !is_behind || !sent || has_delay {
            return None;
        }
        for (at, offset) in [(second, 0), (ack, 20)] {
            records[at]["call"] = json!(start + offset);
            records[at]["ret"] = json!(start + offset + 10);
        }
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn attempts_is_found_when_an_attempt_is_skipped() {
    breaks("attempts", &[], &["attempt", "cause", "prev", "delivery_id"], |records, random| {
        let at = expired(records, random)?;
        let msg = text(&records[at], "msg");
        let later = places(records, &msg, AUDIT, "deliver").into_iter().max()?;
        let prev = records[later]["prev"].clone();
        places(records, &msg, AUDIT, "deliver").into_iter().find(|known| records[*known]["delivery_id"] == prev)?;
        records[later]["attempt"] = json!(number(&records[later], "attempt") + 1);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn delivery_id_is_found_when_two_messages_have_one() {
    breaks("delivery-id", &[], &["delivery_id"], |records, random| {
        let (one, _) = simple(records, random, AUDIT)?;
        let (two, ack) = simple(records, random, AUDIT)?;
        if one == two {
            return None;
        }
        let id = records[one]["delivery_id"].clone();
        records[two]["delivery_id"] = id.clone();
        records[ack]["delivery_id"] = id;
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn sequence_is_found_when_two_messages_share_a_place() {
    breaks("sequence", &[], &["seq"], |records, random| {
        let (one, _) = simple(records, random, AUDIT)?;
        let (two, _) = simple(records, random, AUDIT)?;
        let is_keyless = records[two]["key"].is_null();
        if one == two || !is_keyless || records[one]["partition"] != records[two]["partition"] {
            return None;
        }
        let (seq, msg) = (records[one]["seq"].clone(), text(&records[two], "msg"));
        for record in records.iter_mut() {
            let has_place = record["op"] == "publish" || (record["op"] == "deliver" && record["path"] != LETTERS);
            if has_place && record["msg"] == msg.as_str() && record["seq"].is_u64() {
                record["seq"] = seq.clone();
            }
        }
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn balance_is_found_when_a_counter_is_off_by_one() {
    breaks("balance", &[], &[], |records, random| {
        let scrapes: Vec<usize> = (0..records.len()).filter(|at| records[*at]["op"] == "scrape").collect();
        let at = *random.choose(&scrapes)?;
        records[at]["depth"] = json!(number(&records[at], "depth") + 1);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn balance_is_found_when_more_was_delivered_than_acked() {
    breaks("balance", &["going-back"], &[], |records, random| {
        let scrapes: Vec<usize> = (0..records.len())
            .filter(|at| records[*at]["op"] == "scrape" && number(&records[*at], "depth") > 8)
            .collect();
        let at = *random.choose(&scrapes)?;
        records[at]["depth"] = json!(number(&records[at], "depth") - 8);
        records[at]["delivered"] = json!(number(&records[at], "delivered") + 8);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn going_back_is_found_when_a_counter_falls() {
    breaks("going-back", &[], &[], |records, random| {
        let scrapes: Vec<Value> =
            records.iter().filter(|record| record["op"] == "scrape" && number(record, "depth") > 0).cloned().collect();
        let mut later = random.choose(&scrapes)?.clone();
        let ret = number(&later, "ret");
        later["call"] = json!(ret + 1);
        later["ret"] = json!(ret + 2);
        later["produced"] = json!(number(&later, "produced") - 1);
        later["depth"] = json!(number(&later, "depth") - 1);
        later["delivered"] = later["delivered"].clone();
        later["stale"] = json!(false);
        later.as_object_mut()?.remove("commit");
        let lower = number(&later, "delivered");
        // An ack in the meantime would make `delivered` too low as well.
        let acked = records.iter().any(|record| {
            record["op"] == "ack"
                && record["path"] == later["path"]
                && number(record, "ret") > number(&later, "call") - 60_000_000
                && number(record, "call") < ret + 2
        });
        if acked || lower == 0 {
            return None;
        }
        before_end(records, later);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn commit_order_is_found_when_an_index_falls() {
    breaks("commit-order", &["balance", "no-linearization", "going-back"], &["commit"], |records, random| {
        let settles: Vec<usize> =
            (0..records.len()).filter(|at| records[*at]["op"] == "ack" && records[*at]["commit"].is_u64()).collect();
        let at = *random.choose(&settles)?;
        let call = number(&records[at], "call");
        let told = records
            .iter()
            .filter(|record| number(record, "ret") < call)
            .map(|record| number(record, "commit"))
            .max()?;
        if told < 3 {
            return None;
        }
        records[at]["commit"] = json!(told - 1);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn dead_letter_is_found_when_it_is_taken_out() {
    breaks("dead-letter", &[], &["attempt"], |records, random| {
        let dead: Vec<String> = records
            .iter()
            .filter(|record| is(record, "deliver", LETTERS))
            .map(|record| text(record, "msg"))
            .filter(|msg| {
                let last = places(records, msg, BILLING, "deliver").into_iter().max();
                let is_told = places(records, msg, BILLING, "nack").into_iter().any(|at| records[at]["to"] == "dead");
                let is_open = !places(records, msg, BILLING, "ack").is_empty();
                last.is_some_and(|last| records[last]["attempt"] == 3) && !is_told && !is_open
            })
            .collect();
        let msg = random.choose(&dead)?.clone();
        records.retain(|record| !(record["path"] == LETTERS && record["msg"] == msg.as_str()));
        remove_books(records);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn stale_ack_is_found_when_an_ack_names_the_delivery_before() {
    breaks("stale-ack", &[], &["delivery_id"], |records, random| {
        let at = expired(records, random)?;
        let msg = text(&records[at], "msg");
        let later = places(records, &msg, AUDIT, "deliver").into_iter().max()?;
        let acks = places(records, &msg, AUDIT, "ack");
        let [ack] = acks.as_slice() else { return None };
        let is_right = at == later
            && records[*ack]["outcome"] == "ok"
            && records[*ack]["delivery_id"] == records[at]["delivery_id"];
        let first = records[at]["prev"].clone();
        places(records, &msg, AUDIT, "deliver").into_iter().find(|known| records[*known]["delivery_id"] == first)?;
        if !is_right {
            return None;
        }
        records[*ack]["delivery_id"] = first;
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn torn_transaction_is_found_when_a_part_was_refused() {
    breaks("torn-transaction", &[], &[], |records, random| {
        let of = |outcome: &str| -> Vec<usize> {
            (0..records.len())
                .filter(|at| records[*at]["op"] == "publish" && records[*at]["outcome"] == outcome)
                .collect()
        };
        let (done, undone) = (*random.choose(&of("ok"))?, *random.choose(&of("refused"))?);
        records[done]["txn"] = json!("t-1");
        records[undone]["txn"] = json!("t-1");
        Some(())
    });
}

#[test]
fn torn_transaction_is_found_when_a_group_of_the_target_never_gets_the_confirmed_output() {
    let rules = |reader: Value| -> Vec<String> {
        let balance = |path, count| json!({"path": path, "produced": count, "delivered": count, "dropped": 0, "dlq": 0, "depth": 0});
        let records = [
            json!({"op": "run", "v": 1, "paths": [{"path": "in/g", "topic": "in"}, reader]}),
            json!({"op": "publish", "client": "p", "topic": "in", "msg": "1", "call": 1, "ret": 2, "outcome": "ok"}),
            json!({"op": "deliver", "client": "w", "path": "in/g", "msg": "1", "call": 3, "ret": 4}),
            json!({"op": "ack", "client": "w", "path": "in/g", "msg": "1", "call": 5, "ret": 6, "outcome": "ok", "txn": "t"}),
            json!({"op": "publish", "client": "w", "topic": "out", "msg": "2", "call": 5, "ret": 6, "outcome": "ok", "txn": "t"}),
            json!({"op": "end", "at": 9, "drained": true, "balance": [balance("in/g", 1), balance("last/g", 0)]}),
        ];
        found(&judge(&records, &Options::default())).into_iter().map(str::to_owned).collect()
    };
    let is_torn = |reader| rules(reader).iter().any(|rule| rule == "torn-transaction");
    assert!(is_torn(json!({"path": "last/g", "topic": "out"})));
    assert!(!is_torn(json!({"path": "last/g", "topic": "child", "source": "out"})), "the link may be younger");
}

#[test]
fn torn_transaction_is_found_unless_the_counters_of_every_group_can_account_for_the_output() {
    // Both groups of `out` dead-letter message 3, and neither receives the transaction's output.
    let is_torn = |outcome: &str, ret: u64, dropped: [u64; 2]| {
        let paths = json!([{"path": "in/g", "topic": "in"}, {"path": "out/a", "topic": "out"}, {"path": "out/b", "topic": "out"}]);
        let mut balance =
            vec![json!({"path": "in/g", "produced": 1, "delivered": 1, "dropped": 0, "dlq": 0, "depth": 0})];
        let mut records = vec![
            json!({"op": "run", "v": 1, "paths": paths}),
            json!({"op": "publish", "client": "p", "topic": "in", "msg": "1", "call": 1, "ret": 2, "outcome": "ok"}),
            json!({"op": "deliver", "client": "w", "path": "in/g", "msg": "1", "call": 3, "ret": 4}),
            json!({"op": "ack", "client": "w", "path": "in/g", "msg": "1", "call": 5, "ret": 6, "outcome": "ok", "txn": "t"}),
            json!({"op": "publish", "client": "w", "topic": "out", "msg": "2", "call": 5, "ret": ret, "outcome": outcome, "txn": "t"}),
            json!({"op": "publish", "client": "p", "topic": "out", "msg": "3", "call": 7, "ret": 8, "outcome": "ok"}),
        ];
        for (path, at, dropped) in [("out/a", 10, dropped[0]), ("out/b", 20, dropped[1])] {
            records.extend([
                json!({"op": "deliver", "client": path, "path": path, "msg": "3", "call": at, "ret": at + 1}),
                json!({"op": "nack", "client": path, "path": path, "msg": "3", "call": at + 2, "ret": at + 3, "outcome": "ok", "to": "dead"}),
            ]);
            balance.push(json!({"path": path, "produced": 1 + dropped, "delivered": 0, "dropped": dropped, "dlq": 1, "depth": 0}));
        }
        records.push(json!({"op": "end", "at": 30, "drained": true, "balance": balance}));
        records[1..].sort_by_key(|record| record["ret"].as_u64().or(record["at"].as_u64()));
        found(&judge(&records, &Options::default())).contains(&"torn-transaction")
    };
    assert!(is_torn("ok", 6, [0, 0]), "the dead letters are another message");
    assert!(is_torn("ok", 6, [1, 0]), "one group is proof enough");
    assert!(!is_torn("ok", 6, [1, 1]), "both groups may have dropped it");
    assert!(!is_torn("ok", 31, [0, 0]), "it may have been stored after the counters were read");
    assert!(!is_torn("unknown", 6, [1, 0]), "the second group may be younger than the message");
}

#[test]
#[ignore = "slow"]
fn no_linearization_is_found_when_a_nack_of_the_delivery_before_was_taken() {
    breaks("no-linearization", &[], &["delivery_id"], |records, random| {
        let at = expired(records, random)?;
        let delivery = records[at].clone();
        let msg = text(&delivery, "msg");
        let acks = places(records, &msg, AUDIT, "ack");
        let [ack] = acks.as_slice() else { return None };
        let room = number(&records[*ack], "call").checked_sub(number(&delivery, "ret"))?;
        let is_last = places(records, &msg, AUDIT, "deliver").into_iter().max() == Some(at);
        if room < 10 || !is_last || records[*ack]["outcome"] != "ok" {
            return None;
        }
        let prev = delivery["prev"].clone();
        places(records, &msg, AUDIT, "deliver").into_iter().find(|known| records[*known]["delivery_id"] == prev)?;
        let is_nacked =
            places(records, &msg, AUDIT, "nack").into_iter().any(|nack| records[nack]["delivery_id"] == prev);
        if is_nacked {
            return None;
        }
        let ret = number(&delivery, "ret");
        let nack = json!({"op":"nack","client":"c0","path":AUDIT,"msg":msg,"delivery_id":prev,"call":ret + 2,
            "ret":ret + 4,"outcome":"ok","to":"retry"});
        records.insert(at + 1, nack);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn no_linearization_is_found_when_a_nack_was_taken_before_any_delivery() {
    breaks("no-linearization", &[], &[], |records, random| {
        let (delivery, _) = simple(records, random, AUDIT)?;
        let msg = text(&records[delivery], "msg");
        let call = number(&records[delivery], "call");
        let stored = publishes(records, &msg).into_iter().filter_map(|at| records[at]["ret"].as_u64()).max()?;
        let nack = json!({"op":"nack","client":"c0","path":AUDIT,"msg":msg,"call":call.checked_sub(2)?,
            "ret":call - 1,"outcome":"ok","to":"retry"});
        if stored + 2 >= call {
            return None;
        }
        records.insert(delivery, nack);
        Some(())
    });
}

/// The new delivery follows a lost one, but falls within the previous lease, which nothing could have ended.
#[test]
#[ignore = "slow"]
fn double_lease_is_found_when_only_a_delivery_that_never_arrived_lies_between() {
    breaks("double-lease", &["false-cause"], &[], |records, random| {
        let (delivery, ack) = simple(records, random, AUDIT)?;
        let (ret, settled) = (number(&records[delivery], "ret"), number(&records[ack], "call"));
        if settled < ret + 10 {
            return None;
        }
        let mut second = records[delivery].clone();
        second["call"] = json!(ret + 2);
        second["ret"] = json!(ret + 5);
        second["client"] = json!("c9");
        second["prev"] = json!(number(&second, "delivery_id") + 1);
        second["delivery_id"] = json!(number(&second, "delivery_id") + 2);
        second["cause"] = json!("released");
        second.as_object_mut()?.remove("commit");
        records.insert(delivery + 1, second);
        Some(())
    });
}

/// A redriven delivery within the previous lease. No attempt had ended, so none can have been the last.
#[test]
#[ignore = "slow"]
fn double_lease_is_found_when_a_message_is_redriven_in_a_lease() {
    breaks("double-lease", &["false-cause"], &[], |records, random| {
        let (delivery, ack) = simple(records, random, AUDIT)?;
        let (ret, settled) = (number(&records[delivery], "ret"), number(&records[ack], "call"));
        if settled < ret + 10 {
            return None;
        }
        let mut second = records[delivery].clone();
        second["call"] = json!(ret + 2);
        second["ret"] = json!(ret + 5);
        second["client"] = json!("c9");
        second["prev"] = second["delivery_id"].clone();
        second["delivery_id"] = json!(number(&second, "delivery_id") + 1);
        second["cause"] = json!("redriven");
        second.as_object_mut()?.remove("commit");
        records.insert(delivery + 1, second);
        Some(())
    });
}

/// A rejected publish stores nothing (P2), so it cannot explain a second copy of the message.
#[test]
#[ignore = "slow"]
fn redelivered_after_ack_is_found_though_an_earlier_publish_was_refused() {
    breaks("redelivered-after-ack", &[], &[], |records, random| {
        let again = deliver_again(records, random)?;
        let msg = text(&again, "msg");
        let mut refused = records[*publishes(records, &msg).first()?].clone();
        let call = number(&refused, "call").checked_sub(10)?;
        refused["call"] = json!(call);
        refused["ret"] = json!(call + 5);
        refused["outcome"] = json!("refused");
        for field in ["producer_id", "producer_seq", "partition", "seq", "commit", "dedup"] {
            refused.as_object_mut()?.remove(field);
        }
        records.insert(1, refused);
        before_end(records, again);
        Some(())
    });
}
