//! Compares the broker's counters with the clients' observations.

use mortarmq_admin_api::BalanceView;
use mortarmq_client::Recording;
use mortarmq_testbed::workload::History;

use crate::kill_rounds::record::{Job, Record};
use crate::support::Broker;

/// Asserts that the counters agree with what the clients saw, and records them for the checker's rule `balance`.
pub(crate) fn check(broker: &Broker, record: &Record, history: &History) {
    // The response includes everything confirmed before the query, but may miss anything sent after it.
    let before = record.counts();
    let call_ns = Recording::now_ns();
    let balance = balance(broker);
    let after = record.counts();
    history.record_scrape(&balance, None, call_ns);

    for row in balance.paths {
        let acks = before.acks.get(&row.path()).copied().unwrap_or(0);
        assert_eq!(row.dropped + row.dlq, 0, "P4: nothing was dropped: {row:?}");
        assert!(row.produced >= before.publishes, "P1: {} confirmed, {row:?}", before.publishes);
        assert!(row.produced <= after.sent, "P3: {} sent, {row:?}", after.sent);
        assert!(row.delivered >= acks, "P6: {acks} acked, {row:?}");
    }
}

/// The number of unsettled messages across all groups.
pub(crate) fn depth(broker: &Broker) -> u64 {
    balance(broker).paths.iter().map(|row| row.depth).sum()
}

/// Asserts that every group counts each message once and that traces explain redeliveries, and ends the history.
pub(crate) fn check_final(broker: &Broker, record: &Record, history: &History) {
    check(broker, record, history);
    let rows = balance(broker).paths;
    history.record_end(&rows);

    let counts = record.counts();
    assert_eq!(counts.publishes, counts.sent, "P1: every publish is confirmed");
    for row in rows {
        assert_eq!(row.produced, counts.publishes, "P3: each number is stored once: {row:?}");
        assert_eq!(row.delivered, counts.publishes, "P4: {row:?}");
    }

    for (Job { group, partition, seq }, cause) in record.some_repeated(5) {
        let cause = cause.word();
        let trace = broker.rows(&["trace", "orders", &partition.to_string(), &seq.to_string()]);
        let ended = trace.lines().any(|row| row.contains(&group) && row.contains("lease_ended") && row.contains(cause));
        assert!(ended, "P7: the trace of {partition}:{seq} tells no lease of {group} ended as {cause}:\n{trace}");
    }
}

fn balance(broker: &Broker) -> BalanceView {
    let (status, body) = broker.get("/v1/balance").expect("the broker runs");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).expect("a balance")
}
