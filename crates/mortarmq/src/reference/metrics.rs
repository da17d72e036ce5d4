//! docs/reference/metrics.md: every exported metric. Also checks that the ops files and docs name only real metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use mortarmq_admin_api::{
    BrokerStatus, ForwardingStats, GroupPartitionStats, GroupStats, LinkBalance, PartitionStats, PeerStatus,
    Replication, StatsView, TopicStats,
};
use mortarmq_node::ErrorCode;
use mortarmq_server::metrics::{Metrics, Scrape};
use mortarmq_types::NodeId;
use mortarmq_wire::Op;

const HEAD: &str = "# Metrics

`GET /metrics` on `listen_admin` returns these metrics in the Prometheus text format. For health checks, alerts and the
dashboard, see [monitoring](../operating/monitoring.md).

- Series with a `shard`, `topic`, `child` or `exchange` label come from one state snapshot, and their counters survive restarts. The
  leader exports them; a node that knows of no leader exports its possibly stale local state. Other counters reset on restart.
- The balance holds in every scrape: `mortarmq_path_obliged_total` equals delivered + dropped (all reasons) + dlq +
  `mortarmq_group_lag`, and `mortarmq_link_enqueued_total` equals copied + dropped + lag.
- For each group, `mortarmq_path_obliged_total` equals the topic's produced + requeued - before_start.
- For each exchange, received equals routed + unroutable + rejected.
- An ended link keeps its final counters until its child is attached again or deleted.
- Only the leader exports the `mortarmq_replication_*` series. For a shard other than 0, they also have the label `shard`.
- The two `oldest` ages are sampled. They can be low by a quarter or three seconds, and lower after a restart.
- `metrics_per_partition = false` omits the series with a `partition` label.
- The queues of AMQP's direct reply-to have no series.

This page is generated from a scrape.

| name | type | labels | description |
|---|---|---|---|
";

/// A scrape that contains every metric.
fn scrape() -> String {
    let metrics = Metrics::new();
    metrics.count_request(Op::Publish, Some(ErrorCode::Backpressure));
    metrics.count_http_request("GET", "/v1/topics", 200);
    metrics.count_sqs_request("SendMessage", "OK");
    metrics.listener("http");

    let follower = Replication { state: "current".to_owned(), lag_entries: 0, lag_bytes: Some(0), silent_ms: Some(0) };
    let peers = vec![PeerStatus { id: 1, link: None, replication: Some(follower) }];
    let broker = BrokerStatus { peers, certificates: vec![Default::default()], ..BrokerStatus::single(0, "0.1.0") };
    metrics.render(Scrape {
        shard_peers: &[],
        stats: vec![stats()],
        moves: &[Default::default()],
        led_shards: &[Default::default()],
        shard_leaders: &[(0.into(), None), (1.into(), None)],
        broker: &broker,
        pending_bytes: 0,
        unwritten_bytes: 0,
        repairing: 0,
        repaired: 0,
        is_rejoining: false,
        sent_to_peers: &[(NodeId::new(1), 0)],
        journal_bytes: 0,
        checkpoint_age: Some(Duration::ZERO),
        reserve_bytes: 0,
        is_disk_low: false,
        disk_free_bytes: Some(0),
        file_system: Some("ext4"),
        open_files_limit: Some(0),
        memory_bytes: Some(0),
        per_partition: true,
    })
}

/// Statistics with one row of each kind.
fn stats() -> StatsView {
    let group = GroupStats {
        group: "g".to_owned(),
        produced: 1,
        requeued: 0,
        stopping: 0,
        before_start: 0,
        delivered: 0,
        dropped: 0,
        dlq: 0,
        depth: 1,
        dropped_by: BTreeMap::new(),
        in_flight: 0,
        unreadable: 0,
        oldest_ready_s: 0,
        oldest_leased_s: 0,
        scheduled: 0,
        retrying: 0,
        paused: false,
        resumes_in_ms: None,
        full: false,
        waiting_by: BTreeMap::from([("no_credit".to_owned(), 1)]),
        retries_by: BTreeMap::new(),
        consumers: 0,
        demand: 0,
        state: "active".to_owned(),
        partitions: vec![GroupPartitionStats { partition: 0, floor: 1, depth: 1 }],
    };
    let partition =
        PartitionStats { partition: 0, leader: Some(0), first_seq: 1, last_seq: 1, bytes: 1, stored_bytes: 1 };
    let topic = TopicStats {
        topic: "t".to_owned(),
        id: "0000000000000001".to_owned(),
        produced: 1,
        partitions: vec![partition],
        unread: 0,
        groups: vec![group],
        retention_holds: vec![Default::default()],
        schedules: vec![Default::default()],
        shard: None,
        forwarding: Some(ForwardingStats { ttl_ms: 1, unforwarded: 0 }),
        task: Some(Box::default()),
    };
    let (parent, child) = ("t".to_owned(), "c".to_owned());
    let link = LinkBalance { parent, child, attached: true, enqueued: 1, copied: 1, dropped: 0, lag: 0, due: 0 };

    StatsView {
        node: 0,
        shard: 0,
        epoch: 1,
        commit_index: 1,
        quorum_state: 0,
        stale: false,
        groups_expired: 0,
        topics: vec![topic],
        links: vec![link],
        exchanges: vec![Default::default()],
        default_exchange: Default::default(),
        shards: Vec::new(),
    }
}

/// The type, labels and description of each metric, by name. Histogram names have no `_bucket` suffix.
fn metrics() -> BTreeMap<String, (String, BTreeSet<String>, String)> {
    let scrape = scrape();
    let mut found = BTreeMap::new();
    let (mut name, mut help) = ("", "");
    for line in scrape.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            (name, help) = rest.split_once(' ').expect("a help text");
        } else if let Some(kind) = line.strip_prefix(&format!("# TYPE {name} ")) {
            found.insert(name.to_owned(), (kind.to_owned(), BTreeSet::new(), help.trim_end_matches('.').to_owned()));
        } else if let Some((row, labels)) = line.split_once('{') {
            let labels = labels.split("=\"").map(|part| part.rsplit(['"', ',']).next().unwrap_or(part).to_owned());
            let labels: Vec<String> =
                labels.filter(|label| !label.is_empty() && label != "le" && !label.contains('}')).collect();
            let row = found.keys().find(|known| row == *known || row.strip_suffix("_bucket") == Some(known)).cloned();
            let row = row.unwrap_or_else(|| name.to_owned());
            found.get_mut(&row).unwrap_or_else(|| panic!("{line}")).1.extend(labels);
        }
    }
    found
}

#[test]
fn every_metric_is_on_the_page_and_nothing_else() {
    let mut page = HEAD.to_owned();
    for (name, (kind, labels, help)) in metrics() {
        let labels: Vec<String> = labels.into_iter().collect();
        let _ = writeln!(page, "| `{name}` | {kind} | {} | {} |", labels.join(", "), super::cell(&help));
    }
    super::holds("docs/reference/metrics.md", &page);
}

#[test]
fn ops_files_and_docs_name_only_metrics_that_exist() {
    let known = metrics();
    let files = ["ops/grafana.json", "ops/alerts.yaml", "ops/alerts.test.yaml", "docs/concepts.md"].map(str::to_owned);
    for path in files.into_iter().chain(super::pages_under("docs/operating")).chain(super::pages_under("docs/guides")) {
        let text = super::read(&path);
        let is_ops = path.starts_with("ops/");
        let words = text.split(|character: char| !(character.is_ascii_alphanumeric() || character == '_'));
        let pytest_fixture = "mortarmq_broker";
        let named: BTreeSet<&str> =
            words.filter(|word| word.starts_with("mortarmq_") && *word != pytest_fixture).collect();
        for &name in &named {
            let stem = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
            let is_histogram = |name: &str| known.get(name).is_some_and(|(kind, ..)| kind == "histogram");
            let is_metric = known.contains_key(name) || stem.is_some_and(is_histogram);
            assert!(is_metric, "{path} names an unknown metric: {name}");
        }
        assert!(!is_ops || named.len() > 8, "{path} names only {} metrics", named.len());
    }
    let dashboard: serde_json::Value = serde_json::from_str(&super::read("ops/grafana.json")).expect("JSON");
    assert!(dashboard["panels"].as_array().is_some_and(|panels| panels.len() > 8));
}
