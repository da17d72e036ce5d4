//! Tests that each alert rule fires on its test series, and not earlier. The series are in ops/alerts.test.yaml and `promtool`
//! evaluates them. Without `promtool`, that test is skipped (it fails in CI) and the only check is that every rule has series.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use mortarmq_util::testing::skip_test;
use serde_json::{Value, json};

use crate::support::{Broker, Cluster, wait_for};

const OPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ops");

fn read(name: &str) -> String {
    let path = Path::new(OPS).join(name);
    std::fs::read_to_string(path).expect("it is there")
}

#[test]
fn every_alert_has_series_on_which_it_fires_and_some_on_which_it_does_not() {
    let (rules, series) = (read("alerts.yaml"), read("alerts.test.yaml"));
    let alerts: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alerts.len() > 10, "{alerts:?}");
    for alert in alerts {
        // Flow-style cases expect no alert; block-style cases list the expected alerts below.
        let quiet = format!("alertname: {alert}}}");
        let fires = series.split(&format!("alertname: {alert}\n")).nth(1);
        let fires = fires.is_some_and(|rest| rest.trim_start().starts_with("exp_alerts:"));
        assert!(series.contains(&quiet) && fires, "{alert} has no series");
    }
}

#[test]
#[ignore = "slow"]
fn promtool_plays_the_series_as_they_are_expected() {
    promtool(["check", "rules", "alerts.yaml"]);
    promtool(["test", "rules", "alerts.test.yaml"]);
}

#[test]
#[ignore = "slow"]
fn p9_real_scrapes_balance() {
    let (cluster, api) = Cluster::single();
    let broker = &cluster.nodes[0];
    let orders = api.create("orders", json!({"partitions": 2, "max_attempts": 1}));
    orders.fill(30);
    broker.rows(&["groups", "create", "orders/late", "--tail"]);
    orders.fill(10);
    for _ in 0..3 {
        orders.settle(&orders.take(""), "extend=0").expect(204);
    }
    assert_eq!(orders.drain("").len(), 37);

    let mut scrapes = Scrapes::default();
    for (command, requeued, before_start) in [
        ("balance", 0, 30),
        ("dlq redrive orders", 3, 30),
        ("groups seek orders/default --to earliest", 40, 30),
        ("groups seek orders/late --to earliest", 40, 0),
        ("groups seek orders/late --to latest", 40, 0),
        ("topics purge orders", 40, 0),
    ] {
        broker.rows(&command.split(' ').collect::<Vec<_>>());
        scrapes.add(broker);
        scrapes.expect("sum(mortarmq_topic_messages_requeued_total)", requeued);
        scrapes.expect("sum(mortarmq_topic_messages_before_start)", before_start);
        scrapes.expect("count(mortarmq:topic_balance:difference == 0)", 3);
        scrapes.expect_alerts(".*Balance|.*Fell", 0);
    }
    scrapes.check();
}

#[test]
#[ignore = "slow"]
fn p10_lost_data_raises_alerts() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut broker = Broker::start(&dir.path().join("data"));
    let mut scrapes = Scrapes::default();
    let create = ["topics", "create", "orders", "--partitions", "1"];

    for count in ["9", "5"] {
        broker.restart();
        broker.rows(&create);
        broker.rows(&["pub", "orders", "x", "--count", count]);
        scrapes.add(&broker);
        scrapes.expect_alerts(".*Fell", 0);
        broker.rows(&["topics", "delete", "orders"]);
    }

    let wiped = Broker::start(&dir.path().join("wiped"));
    wiped.rows(&create);
    scrapes.add(&wiped);
    scrapes.expect_alerts("EpochFell|SequenceFell", 2);
    scrapes.check();
}

#[test]
fn only_dead_letters_that_stay_raise_an_alert() {
    let (cluster, api) = Cluster::single();
    let broker = &cluster.nodes[0];
    let work = api.create("work", json!({}));
    let retry =
        api.create("retry", json!({"ttl_ms": 1, "dead_letter_exchange": "", "dead_letter_routing_key": "work"}));
    let mut scrapes = Scrapes::default();
    scrapes.add(broker);

    retry.fill(3);
    wait_for(Duration::from_secs(30), || (work.stored() == 3).then_some(()));
    scrapes.add(broker);
    scrapes.expect("sum(mortarmq_topic_messages_dlq_total)", 3);
    scrapes.expect_alerts("DeadLetters", 0);

    work.delete().expect(204);
    retry.fill(2);
    let kept = r#"mortarmq_topic_dead_letters_unforwarded{topic="retry"}"#;
    wait_for(Duration::from_secs(30), || (broker.metric(kept) == Some(2)).then_some(()));
    scrapes.add(broker);
    scrapes.expect_alerts("DeadLetters", 1);
    scrapes.check();
}

/// Real scrapes, which `promtool` replays one per minute against the rules.
#[derive(Default)]
pub(crate) struct Scrapes {
    series: BTreeMap<String, Vec<String>>,
    count: usize,
    expectations: Vec<Value>,
}

impl Scrapes {
    pub(crate) fn add(&mut self, broker: &Broker) {
        let (_, text) = broker.get("/metrics").expect("a scrape");
        for line in text.lines().filter(|line| line.starts_with("mortarmq_")) {
            let (name, value) = line.rsplit_once(' ').expect("a sample");
            let values = self.series.entry(name.to_owned()).or_default();
            values.resize(self.count, "stale".to_owned());
            values.push(value.to_owned());
        }

        self.count += 1;
        for values in self.series.values_mut() {
            values.resize(self.count, "stale".to_owned());
        }
    }

    /// Expects this many pending or firing alerts after the last scrape. `names` is a regular expression.
    pub(crate) fn expect_alerts(&mut self, names: &str, count: u64) {
        self.expect(&format!(r#"count(ALERTS{{alertname=~"MortarMQ({names})"}}) or vector(0)"#), count);
    }

    fn expect(&mut self, query: &str, value: u64) {
        let time = format!("{}m", self.count - 1);
        let samples = json!([{"labels": "{}", "value": value}]);
        self.expectations.push(json!({"expr": query, "eval_time": time, "exp_samples": samples}));
    }

    pub(crate) fn check(self) {
        let series: Vec<Value> =
            self.series.iter().map(|(name, values)| json!({"series": name, "values": values.join(" ")})).collect();
        let test = json!({"interval": "1m", "input_series": series, "promql_expr_test": self.expectations});
        let tests = json!({"rule_files": [Path::new(OPS).join("alerts.yaml")], "tests": [test]});

        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, tests.to_string()).expect("it is writable");
        promtool(["test", "rules", file.path().to_str().expect("UTF-8")]);
    }
}

fn promtool(args: [&str; 3]) {
    let output = match Command::new("promtool").args(args).current_dir(OPS).output() {
        Ok(output) => output,
        Err(error) => return skip_test(format_args!("promtool cannot be run: {error}")),
    };

    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "promtool {args:?}: {text}");
}
