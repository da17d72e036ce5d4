//! Final phase of a run: heals all faults, drains every consumer group, compares the counters and runs the checker.

use std::path::Path;

use mortarmq_admin_api::BalanceView;
use mortarmq_check::{AsText, Options, Verdict, check};
use mortarmq_client::Recording;
use mortarmq_history::{Limits, Operate, OperateKind, Reader, Record};
use mortarmq_testbed::workload;

use crate::cluster::Cluster;
use crate::copies;
use crate::failure::{Failure, Outcome, ensure};
use crate::ground::Ground;
use crate::load::{Load, check_links};
use crate::run::Run;
use crate::wait::wait_for;

/// Heals all faults, drains the groups and compares the counters. Afterward the history is complete and all nodes are
/// stopped.
///
/// # Errors
/// If the cluster does not recover, messages remain, or the counters do not balance.
pub(crate) fn conclude(run: &mut Run) -> Outcome {
    run.heal_all()?;
    run.goes_on()?;
    let standing = run.standing();
    let (cluster, load) = run.parts();
    load.stop_producers()?;
    wait_for("every message is settled", DRAIN_LIMIT, || {
        cluster.check_alive()?;
        load.check_alive()?;
        let (_, counters) = cluster.counters()?;
        Ok((load.unsettled(&counters) == 0).then_some(()))
    })?;
    load.drain()?;
    let call_ns = Recording::now_ns();
    let (leader, counters) = cluster.counters()?;
    load.finish(&counters, leader, call_ns)?;
    compare(load, &counters)?;
    copies::compare(cluster, leader, &counters)?;
    stop_all(cluster, leader, &counters, &standing)
}

/// Checks that the counters balance and that no message is unsettled.
pub(crate) fn check_settled(counters: &BalanceView) -> Outcome {
    counters.paths.iter().try_for_each(|path| {
        let counters = workload::counters(path);
        ensure(counters.balances() && counters.depth == 0, || format!("P9: {}: {counters:?}", path.path()))
    })
}

/// Checks that the next leader reports the same counters, then stops all nodes and verifies their data.
pub(crate) fn stop_all(cluster: &mut Cluster, leader: usize, counters: &BalanceView, standing: &[usize]) -> Outcome {
    transfer(cluster, leader, counters, standing)?;
    for node in standing {
        if cluster.up().contains(node) {
            cluster.stop(*node)?;
        }
        cluster.verify(*node)?;
    }
    Ok(())
}

/// Checks that the counters balance, that every confirmed message was delivered, and that AMQP clients acked none twice.
fn compare(load: &Load, counters: &BalanceView) -> Outcome {
    check_settled(counters)?;
    check_links(counters)?;
    for path in load.paths() {
        let missing = load.tally().missing(&path);
        let first = &missing[..missing.len().min(5)];
        ensure(missing.is_empty(), || {
            format!("P1, P4: {} confirmed messages were never delivered to {path}: {first:?} …", missing.len())
        })?;
    }

    // Without delivery ids, the checker takes a second ack for a retry. AMQP clients ack each delivery only once.
    let twice = load.tally().acked_twice(&load.queue());
    ensure(twice == 0, || format!("P3, P6: {twice} AMQP acks were confirmed for messages that were already acked"))
}

/// Stops the leader gracefully and checks that the next leader reports the same counters.
fn transfer(cluster: &mut Cluster, leader: usize, counters: &BalanceView, standing: &[usize]) -> Outcome {
    cluster.stop(leader)?;
    if standing.len() < 3 {
        // A single remaining node has no majority.
        return Ok(());
    }
    let (transferee, told) = cluster.counters()?;
    for (before, after) in counters.paths.iter().zip(&told.paths) {
        ensure(before.path() == after.path() && workload::counters(before) == workload::counters(after), || {
            format!("P9: node {leader} reported {before:?}, but node {transferee} reports {after:?}")
        })?;
    }
    ensure(counters.links == told.links, || {
        format!("P9: node {leader} reported {:?}, but node {transferee} reports {:?}", counters.links, told.links)
    })?;
    ensure(counters.paths.len() == told.paths.len(), || format!("node {transferee} reports different groups: {told:?}"))
}

/// Runs the checker on a history in strict mode, where faults excuse nothing.
///
/// # Errors
/// Any verdict other than OK, with the path of the full report.
pub(crate) fn judge(history: &Path, ground: Ground) -> Outcome {
    let files = [history.to_path_buf()];
    let open = || Reader::open(&files, Limits::default());
    let options = Options { is_strict: true, is_sharded: ground.is_sharded, ..Options::default() };
    let report = check(&open, &options, &mut |_| {}).map_err(|error| Failure::History(error.to_string()))?;
    let aside = history.with_file_name("report.txt");
    std::fs::write(&aside, AsText(&report).to_string()).map_err(crate::failure::machine("cannot write the report"))?;
    ensure(report.verdict == Verdict::Ok && report.read.publishes > 0, || {
        format!("the checker's verdict is {}: {} ({})", report.verdict.word(), report.reason, aside.display())
    })?;
    let lost = lost_sessions(open().map_err(|error| Failure::History(error.to_string()))?)?;
    ensure(lost.is_empty(), || format!("P7: live consumers lost their sessions: {lost:?}"))
}

/// Returns the live consumers that lost a session, although it outlasts every failover and client stall. The checker
/// accepts such records, because it does not know which consumers are alive.
fn lost_sessions(mut reader: Reader) -> Outcome<Vec<String>> {
    let mut lost = Vec::new();
    while let Some(line) = reader.next_line().map_err(|error| Failure::History(error.to_string()))? {
        if let Ok(Record::Operate(Operate { client: Some(client), kind: OperateKind::Leave, ret: None, .. })) =
            line.content
            && client.starts_with(Load::LASTING)
        {
            lost.push(client.into_owned());
        }
    }
    Ok(lost)
}

/// Longer than leases, sessions and all backoffs combined, on a busy machine.
const DRAIN_LIMIT: std::time::Duration = std::time::Duration::from_secs(90);

#[cfg(test)]
mod tests {
    use super::{Ground, judge};

    /// Checks a history of one published and acked message, followed by the records in `more`.
    fn judged(more: &str) -> Result<(), String> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let history = folder.path().join("history.jsonl");
        let whole = r#"{"op":"run","v":1,"paths":[{"path":"orders/billing","topic":"orders","lease_ms":2000}]}
{"op":"publish","topic":"orders","msg":"a","call":1,"ret":2,"outcome":"ok","commit":1,"epoch":1}
{"op":"deliver","client":"billing-1","path":"orders/billing","msg":"a","call":1,"ret":3,"delivery_id":1,"attempt":1,"cause":"first","commit":2,"epoch":1}
{"op":"ack","client":"billing-1","path":"orders/billing","msg":"a","delivery_id":1,"call":4,"ret":5,"outcome":"ok","commit":3,"epoch":1}
{"op":"end","at":100,"drained":true}
"#;
        std::fs::write(&history, format!("{whole}{more}")).expect("there is room");
        judge(&history, Ground::PLAIN).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_whole_history_is_ok_and_what_is_missing_or_comes_again_is_not() {
        assert_eq!(judged(""), Ok(()));
        let lost =
            r#"{"op":"publish","topic":"orders","msg":"b","call":1,"ret":2,"outcome":"ok","commit":4,"epoch":1}"#;
        assert!(judged(&format!("{lost}\n")).is_err_and(|why| why.contains("found: loss")));
        // A fault does not excuse an anomaly.
        let again = r#"{"op":"fault","kind":"kill","node":0,"call":6,"ret":7}
{"op":"deliver","client":"billing-1","path":"orders/billing","msg":"a","call":1,"ret":9,"delivery_id":2,"attempt":2,"cause":"lease_expired","prev":1,"commit":5,"epoch":1}"#;
        let told = judged(&format!("{again}\n"));
        assert!(told.as_ref().is_err_and(|why| why.contains("ANOMALY")), "{told:?}");
    }

    #[test]
    fn p7_a_session_that_outlives_every_failover_may_not_be_lost() {
        let leave = |client: &str, end: &str| {
            let head = r#"{"op":"operate","kind":"leave","path":"orders/billing","call":6"#;
            judged(&format!("{head},\"client\":\"{client}\",{end}}}\n"))
        };
        assert!(leave("billing-1", r#""outcome":"unknown""#).is_err_and(|why| why.contains("P7")));
        assert_eq!(leave("mortal-1", r#""outcome":"unknown""#), Ok(()), "it died");
        assert_eq!(leave("billing-1", r#""outcome":"ok","ret":7"#), Ok(()), "it left");
    }
}
