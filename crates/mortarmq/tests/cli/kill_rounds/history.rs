//! The history of a run, and the checker's verdict on it.

use std::path::Path;

use mortarmq_check::{AsText, Options, Rule, Verdict};
use mortarmq_history::{Order, PathInfo};
use mortarmq_testbed::workload::History;

/// Starts the history of a run, next to its data directory.
pub(crate) fn create(data_dir: &Path) -> History {
    let groups = ["orders/billing", "orders/audit"].map(|group| PathInfo {
        path: group.into(),
        topic: "orders".into(),
        max_attempts: Some(0),
        order: Some(Order::Key),
        ..PathInfo::default()
    });

    let history = History::create(&data_dir.with_extension("jsonl")).expect("the directory is writable");
    history.record_run("kill-rounds", groups.into());
    history
}

/// Asserts that a finished history violates no rule. A kill excuses nothing.
pub(crate) fn check(history: &History) {
    let report = history.check(&Options { is_strict: true, ..Options::default() }).expect("the history is readable");
    println!("{}", AsText(&report));
    assert_eq!(report.verdict, Verdict::Ok, "{}", report.reason);

    for line in report.rules.iter().filter(|line| REQUIRED_RULES.contains(&line.rule)) {
        assert!(line.judged > 0, "the rule {} checked no case", line.rule.name());
    }
}

/// The rules that the test relies on. A rule also passes if the history lacks the fields that it needs.
const REQUIRED_RULES: [Rule; 13] = [
    Rule::Loss,
    Rule::Phantom,
    Rule::Corrupt,
    Rule::StoredTwice,
    Rule::RedeliveredAfterAck,
    Rule::DoubleLease,
    Rule::Unexplained,
    Rule::FalseCause,
    Rule::Attempts,
    Rule::DeliveryId,
    Rule::Sequence,
    Rule::Balance,
    Rule::StaleAck,
];
