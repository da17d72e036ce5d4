//! The data directory and the backup of release 0.3.0, as `0.3.0.sh` wrote them on a node with two shards.
//!
//! The data holds everything twice, with the shards swapped. Names with the prefix `checkpoint` are in the checkpoints and the
//! backup. Names with the prefix `journal` were created after both.

use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::{LONG, payloads, receipt, restored_backup, start, verified_data};
use crate::http::client::{Api, Topic, assert_fields, column};
use crate::support::{Broker, wait_for};

#[test]
fn data_opens_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&verified_data("0.3.0", directory.path()), &[("checkpoint", 1), ("journal", 0)]);
}

#[test]
#[ignore = "slow"]
fn backup_restores() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_contents(&restored_backup("0.3.0", directory.path()), &[("checkpoint", 1)]);
}

/// Starts a node on `data`, and continues the work of each prefix, which comes with the shard that its topic has moved to.
fn assert_contents(data: &Path, prefixes: &[(&str, u32)]) {
    let (broker, api) = start(data);
    assert_eq!(column(&api.get("/v1/cluster/shards").expect(200).json()["shards"], "id"), json!([0, 1]));

    for &(prefix, shard) in prefixes {
        let moved = format!("{prefix}-moved");
        let jobs = format!("{prefix}-jobs");
        assert_moved_topic(&broker, &moved, shard, &receipt(data, &moved));
        assert_exchanges(&broker, prefix);
        assert_priorities(&api.topic(&format!("{prefix}-urgent")));
        assert_job_control(&api.topic(&jobs), &receipt(data, &jobs));
        assert_schedules(&api.topic(&format!("{prefix}-reports")));
    }
}

fn assert_moved_topic(broker: &Broker, name: &str, shard: u32, leased: &Value) {
    let topic = Api::new(&broker.http_addr).topic(name);
    assert_eq!(topic.get("").expect(200).json()["shard"], shard);
    assert_eq!(broker.rows(&["peek", name]), "0\t1\t\t1\n0\t2\t\t2\n0\t3\t\t3\n0\t4\t\t4\n");
    assert_eq!(broker.rows(&["balance", name]), format!("{name}\tdefault\t4\t1\t0\t1\t2\t0\n"));
    assert_eq!(broker.rows(&["dlq", "list", name]), format!("0\t1\trejected\t1\t{name}/default 0:2\tunpaid\n"));
    assert_eq!(broker.rows(&["pub", name, "4", "--idempotency-key", "key-4"]), "0\t4\n", "a repeat");

    // The state also survives the export that this build writes.
    broker.rows(&["topics", "move", name, "--shard", &(1 - shard).to_string()]);
    assert_eq!(broker.rows(&["pub", name, "5"]), "0\t5\n");
    assert_eq!(payloads(topic.drain("")), json!([4, 5]), "the others are acked, dead or leased");
    topic.settle(leased, "").expect(204);
}

fn assert_exchanges(broker: &Broker, prefix: &str) {
    let events = format!("{prefix}-events");
    let regions = format!("{prefix}-regions");
    assert_eq!(broker.rows(&["exchanges", "bindings", &events]), format!("exchange\t{regions}\torder.*\t-\n"));
    let by_header = format!("topic\t{prefix}-paid\t\tany {{\"region\":\"eu\",\"vip\":null}}\n");
    assert_eq!(broker.rows(&["exchanges", "bindings", &regions]), by_header);
    assert!(broker.rows(&["exchanges", "show", &regions]).contains("internal\ttrue\n"));

    // The first publish repeats one that the release routed, and the last goes to the alternate exchange.
    for flags in [
        &["1", "--routing-key", "order.paid", "--header", "region=eu", "--idempotency-key", "one"][..],
        &["3", "--routing-key", "order.sent", "--header", "vip=yes"],
        &["4", "--routing-key", "user.deleted"],
    ] {
        assert_eq!(broker.rows(&[&["pub", "--exchange", &events], flags].concat()), "1\n");
    }

    let api = Api::new(&broker.http_addr);
    assert_eq!(payloads(api.topic(&format!("{prefix}-paid")).drain("")), json!([1, 3]));
    assert_eq!(payloads(api.topic(&format!("{prefix}-rest")).drain("")), json!([2, 4]));
    let counters = broker.rows(&["balance", "--exchanges"]);
    assert!(counters.contains(&format!("{events}\t4\t4\t0\t0\t4\t0\n")), "{counters}");
}

fn assert_priorities(urgent: &Topic) {
    urgent.with("mortar-priority", "1").produce("", "5").expect(202);

    let messages = Value::from(urgent.drain(""));
    assert_eq!(column(&messages, "payload"), json!([4, 3, 5, 1]));
    assert_eq!(column(&messages, "priority"), json!([2, 1, 1, 0]));
}

fn assert_job_control(jobs: &Topic, leased: &Value) {
    let group = jobs.get("/groups/default").expect(200).json();
    assert_fields(&group, json!({"paused": true, "in_flight": 1, "scheduled": 1, "dropped_by": {"canceled": 1}}));
    assert_fields(&group["settings"], json!({"rate_limit": 3, "rate_interval_ms": 2_678_400_000_u64, "max_leases": 1}));
    let states = [0, 1, 2, 3].map(|offset| jobs.get(&format!("/jobs/0/{offset}")).expect(200).json()["state"].take());
    assert_eq!(states, ["leased", "canceled", "scheduled", "pending"]);

    assert_blocked(jobs, "paused");
    jobs.post("/groups/default/resume", "").expect(200);
    assert_blocked(jobs, "max_leases");
    jobs.settle(leased, "").expect(204);

    // The lease that the release granted is still in the window, so two of the three deliveries remain.
    assert_eq!(payloads(jobs.drain("")), json!([4, 5]));
    assert_blocked(jobs, "rate_limit");
}

#[track_caller]
fn assert_blocked(jobs: &Topic, reason: &str) {
    jobs.consume("").expect(204);
    assert_eq!(jobs.get("/jobs/0/5").expect(200).json()["reason"], reason);
}

fn assert_schedules(reports: &Topic) {
    let message =
        json!({"payload": 29, "key": "anna", "partition": 1, "headers": {"source": "fixture"}, "ttl_ms": 3_600_000});
    let leap = reports.get("/schedules/leap").expect(200).json();
    assert_fields(&leap, json!({"cron": "0 9 29 2 *", "time_zone": "Europe/Berlin", "message": message}));

    // The schedule catches up with the clock. If that is behind the date of the archive, it already has.
    let now_ms = UNIX_EPOCH.elapsed().expect("after 1970").as_millis();
    let tick = wait_for(LONG, || {
        let tick = reports.get("/schedules/tick").expect(200).json();
        (u128::from(number(&tick, "next_at_ms")) > now_ms).then_some(tick)
    });

    // Every second since the schedule was set is covered exactly once, by the release or by this build.
    let covered_ms = 1000 * (number(&tick, "published") + number(&tick, "missed"));
    assert_eq!(number(&tick, "last_at_ms"), number(&tick, "updated_at_ms") + covered_ms, "{tick}");
    assert_eq!(number(&tick, "last_offset") + 1, number(&tick, "published"), "{tick}");
    assert_fields(&reports.take("partition=0"), json!({"offset": 0, "payload": 1}));
}

fn number(object: &Value, field: &str) -> u64 {
    object[field].as_u64().unwrap_or_else(|| panic!("no number `{field}` in {object}"))
}
