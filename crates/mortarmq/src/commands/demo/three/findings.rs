//! Results of the three-node demo: each guarantee, the observed behavior, and any violations.

use std::time::Duration;

use mortarmq_admin_api::{BalanceView, PathBalance};

use super::tally::Counts;
use super::{AUDIT, BILLING, SHIPPING};
use crate::commands::balance;
use crate::output::grouped;

/// The observations at the end of the demo.
pub(super) struct Findings<'a> {
    pub(super) counts: &'a Counts,
    pub(super) balance: &'a BalanceView,
    /// Time from the kill until the first order sent after it was confirmed.
    pub(super) silence: Duration,
}

/// A guarantee and its observed result.
pub(super) type Line = (&'static str, String);

impl Findings<'_> {
    /// Returns one line per guarantee.
    pub(super) fn lines(&self) -> Vec<Line> {
        let confirmed = grouped(self.counts.confirmed.len() as u64);
        let again = |group: &str| {
            let causes = self.counts.groups.get(group).map(|seen| &seen.again).into_iter().flatten();
            let told: Vec<String> = causes.map(|(cause, count)| format!("{} {cause}", grouped(*count))).collect();
            if told.is_empty() { "none".to_owned() } else { told.join(", ") }
        };
        vec![
            ("P1  a confirmed message survives the loss of a node", format!("{confirmed} confirmed, none lost")),
            (
                "P4  each group gets every message, or dead-letters it",
                format!(
                    "{BILLING} {} + 1 dead letter, {SHIPPING} {}, {AUDIT} {}",
                    grouped(self.counts.acked(BILLING)),
                    grouped(self.counts.acked(SHIPPING)),
                    grouped(self.counts.acked(AUDIT))
                ),
            ),
            ("P6  a confirmed ack is final, even after a crash", "no message was redelivered after its ack".to_owned()),
            (
                "P7  every redelivery states its cause",
                format!("{BILLING}: {}; {SHIPPING}: {}; {AUDIT}: {}", again(BILLING), again(SHIPPING), again(AUDIT)),
            ),
            ("P9  the counters balance", format!("{} groups, each with difference 0", self.balance.paths.len())),
            (
                "P12 a majority fails over automatically within 2 s",
                format!("the next order was confirmed {:.2} s after the kill", self.silence.as_secs_f64()),
            ),
        ]
    }

    /// Returns a description of each violation.
    pub(super) fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let confirmed = self.counts.confirmed.len() as u64;
        let mut check = |holds: bool, what: String| {
            if !holds {
                faults.push(what);
            }
        };
        let missing = self.counts.sent.saturating_sub(confirmed);
        check(missing == 0, format!("{missing} orders were sent and never confirmed (P12)"));
        check(
            self.silence <= SILENCE_MAX,
            format!(
                "the first order was confirmed {:.2} s after the kill, which exceeds the failover limit (P12)",
                self.silence.as_secs_f64()
            ),
        );
        for (group, dead) in [(BILLING, 1), (SHIPPING, 0), (AUDIT, 0)] {
            let acked = self.counts.groups.get(group).map(|seen| &seen.acked);
            let once = acked.map_or(0, |acked| acked.len() as u64);
            let twice = acked.map_or(0, |acked| acked.values().filter(|count| **count > 1).count());
            check(once + dead == confirmed, format!("{group} acked {once} of {confirmed} orders (P1, P4)"));
            check(twice == 0, format!("{twice} orders were acked twice by {group} (P6)"));
            let counters = self.balance.paths.iter().find(|counters| counters.group == group);
            let agree = |counters: &PathBalance| (counters.produced, counters.delivered, counters.dlq, counters.depth);
            let wanted = (confirmed, confirmed - dead.min(confirmed), dead, 0);
            check(
                counters.map(agree) == Some(wanted),
                format!("the counters of {group} differ from the clients' counts (P9)"),
            );
        }
        let unbalanced = balance::unbalanced(self.balance);
        check(unbalanced == 0, format!("{unbalanced} groups do not balance (P9)"));
        let left: u64 = self.balance.paths.iter().map(|counters| counters.depth).sum();
        check(left == 0, format!("{left} messages are still unsettled (P4)"));
        faults
    }
}

/// The failover time that P12 guarantees.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Findings, SILENCE_MAX};
    use crate::commands::demo::three::tally::Counts;
    use crate::commands::demo::three::{AUDIT, BILLING, SHIPPING};
    use mortarmq_admin_api::BalanceView;

    fn counts() -> Counts {
        let now = Instant::now();
        let mut counts = Counts { sent: 3, confirmed: vec![(now, now); 3], ..Counts::default() };
        for (group, orders) in [(BILLING, &[0, 1][..]), (SHIPPING, &[0, 1, 2]), (AUDIT, &[0, 1, 2])] {
            counts.groups.entry(group).or_default().acked = orders.iter().map(|order| (*order, 1)).collect();
        }
        counts
    }

    fn balance(billing: [u64; 4]) -> BalanceView {
        let path = |topic: &str, group: &str, [produced, delivered, dlq, depth]: [u64; 4]| {
            serde_json::json!({"topic": topic, "group": group, "produced": produced, "delivered": delivered,
                "dropped": 0, "dlq": dlq, "depth": depth})
        };
        let paths = [
            path("orders", BILLING, billing),
            path("orders", SHIPPING, [3, 3, 0, 0]),
            path("orders", AUDIT, [3, 3, 0, 0]),
            path("$dlq", "d", [1, 1, 0, 0]),
        ];
        serde_json::from_value(serde_json::json!({"commit_index": 1, "epoch": 1, "paths": paths})).expect("whole")
    }

    fn faults(counts: &Counts, balance: &BalanceView, silence: Duration) -> Vec<String> {
        Findings { counts, balance, silence }.faults()
    }

    #[test]
    fn what_is_as_promised_has_no_fault() {
        assert_eq!(faults(&counts(), &balance([3, 2, 1, 0]), SILENCE_MAX), Vec::<String>::new());
    }

    #[test]
    fn every_fault_is_found() {
        let good = balance([3, 2, 1, 0]);
        let mut unconfirmed = counts();
        unconfirmed.sent += 1;
        let mut lost = counts();
        lost.groups.get_mut(AUDIT).expect("it is there").acked.remove(&1);
        let mut twice = counts();
        *lost_entry(&mut twice) += 1;
        let short = Duration::from_secs(1);
        for (found, word) in [
            (faults(&unconfirmed, &good, short), "never confirmed"),
            (faults(&lost, &good, short), "acked 2 of 3"),
            (faults(&twice, &good, short), "acked twice"),
            (faults(&counts(), &good, SILENCE_MAX + Duration::from_millis(1)), "exceeds the failover limit"),
            (faults(&counts(), &balance([3, 3, 0, 0]), short), "differ from the clients' counts"),
        ] {
            assert!(found.len() == 1 && found[0].contains(word), "{word}: {found:?}");
        }
        let broken = faults(&counts(), &balance([3, 2, 1, 1]), short);
        assert!(broken.iter().any(|fault| fault.contains("do not balance")), "{broken:?}");
        assert!(broken.iter().any(|fault| fault.contains("still unsettled")), "{broken:?}");
    }

    fn lost_entry(counts: &mut Counts) -> &mut u32 {
        let acked = &mut counts.groups.get_mut(BILLING).expect("it is there").acked;
        acked.get_mut(&0).expect("it was acked")
    }
}
