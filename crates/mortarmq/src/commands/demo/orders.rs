//! The part that both demos share: numbered orders, the clients' observations of them, and the final checks.

use std::path::Path;
use std::sync::Arc;

use mortarmq_admin_api::BalanceView;
use mortarmq_check::{AsText, Options, Verdict};
use mortarmq_client::{ClientOptions, ReconnectOptions};
use mortarmq_history::{Order, PathInfo};
use mortarmq_testbed::cluster::Node;
use mortarmq_testbed::workload::{Draft, History, Tally, Workload};

use super::failed;
use crate::errors::{Failure, chain};

/// The clients' observations.
pub(super) struct Orders {
    pub(super) history: History,
    pub(super) tally: Arc<Tally>,
}

impl Orders {
    /// Starts a history with a `run` record that describes the consumer groups.
    pub(super) fn new(folder: &Path, paths: Vec<PathInfo<'_>>) -> Result<Self, Failure> {
        let history = History::create(&folder.join("history.jsonl.zst")).map_err(|error| {
            let what = format!("cannot record the history: {}", chain(&error));
            Failure::local(what, "set TMPDIR to a directory with free space")
        })?;
        history.record_run("demo", paths);
        Ok(Self { history, tally: Arc::default() })
    }

    /// Returns an observed workload for these nodes. They are local, so its reconnect backoff is short.
    pub(super) fn workload<'a>(&self, nodes: impl IntoIterator<Item = &'a Node>) -> Workload {
        let servers = nodes.into_iter().map(|node| node.client_addr.clone()).collect();
        let reconnect = ReconnectOptions { initial_ms: 10, max_ms: 100, give_up_after: None };
        let options = self.history.attach(ClientOptions { servers, reconnect, ..ClientOptions::default() });
        Workload::new(TOPIC, options, self.tally.clone())
    }

    /// The number of confirmed orders.
    pub(super) fn confirmed(&self) -> u64 {
        self.tally.counts().publishes
    }

    /// The number of orders that a group has acked.
    pub(super) fn acked(&self, group: &str) -> u64 {
        self.tally.acked(&path(group))
    }

    /// Ends the history and runs the checker. Returns the number of rules that applied.
    ///
    /// # Errors
    /// If the verdict is not OK, or the caller has found `violations`.
    pub(super) fn check(
        &self,
        balance: &BalanceView,
        options: &Options,
        mut violations: Vec<String>,
    ) -> Result<usize, Failure> {
        self.history.record_end(&balance.paths);
        let report = self.history.check(options)?;
        if report.verdict != Verdict::Ok {
            violations.push(format!("the checker's verdict is not OK:\n{}", AsText(&report)));
        }

        if !violations.is_empty() {
            return Err(failed(&violations.join("; ")));
        }
        Ok(report.rules.iter().filter(|line| line.judged > 0).count())
    }
}

/// Returns a publish of one order, whose id is its number.
pub(super) fn order(number: u64) -> Vec<Draft> {
    vec![Draft { key: format!("customer-{}", number % KEYS), ..Draft::new(number.to_string(), 0) }]
}

/// Returns `TOPIC/GROUP`.
pub(super) fn path(group: &str) -> String {
    format!("{TOPIC}/{group}")
}

/// Describes a consumer group that has the default settings.
pub(super) fn path_info(group: &str) -> PathInfo<'static> {
    PathInfo {
        path: path(group).into(),
        topic: TOPIC.into(),
        lease_ms: Some(30_000),
        max_attempts: Some(5),
        order: Some(Order::Key),
        dlq: Some(DEAD_LETTERS.into()),
        source: None,
    }
}

pub(super) const TOPIC: &str = "orders";
pub(super) const DEAD_LETTERS: &str = "$dlq.orders";
pub(super) const BILLING: &str = "billing";
pub(super) const PARTITIONS: u16 = 4;
const KEYS: u64 = 50;
