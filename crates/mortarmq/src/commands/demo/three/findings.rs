//! Results of the three-node demo: each guarantee, the observed behavior, and any violations.

use std::time::Duration;

use mortarmq_admin_api::BalanceView;

use super::{AUDIT, SHIPPING};
use crate::commands::demo::orders::{BILLING, Orders, path};
use crate::output::grouped;

/// The observations at the end of the demo.
pub(super) struct Findings<'a> {
    pub(super) orders: &'a Orders,
    pub(super) balance: &'a BalanceView,
    /// Time from the kill until the first order sent after it was confirmed.
    pub(super) silence: Duration,
}

/// A guarantee and its observed result.
pub(super) type Line = (&'static str, String);

impl Findings<'_> {
    /// Returns one line per guarantee.
    pub(super) fn lines(&self) -> Vec<Line> {
        let confirmed = grouped(self.orders.confirmed());
        let again = |group: &str| {
            let causes = self.orders.tally.causes(&path(group)).into_iter();
            let told: Vec<String> = causes.map(|(cause, count)| format!("{} {cause}", grouped(count))).collect();
            if told.is_empty() { "none".to_owned() } else { told.join(", ") }
        };
        vec![
            ("P1  a confirmed message survives the loss of a node", format!("{confirmed} confirmed, none lost")),
            (
                "P4  each group gets every message, or dead-letters it",
                format!(
                    "{BILLING} {} + 1 dead letter, {SHIPPING} {}, {AUDIT} {}",
                    grouped(self.orders.acked(BILLING)),
                    grouped(self.orders.acked(SHIPPING)),
                    grouped(self.orders.acked(AUDIT))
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
    pub(super) fn violations(&self) -> Vec<String> {
        let dead_letters = [(path(BILLING), 1), (path(SHIPPING), 0), (path(AUDIT), 0)];
        let mut violations = self.orders.tally.violations(self.balance, &dead_letters);
        violations.extend(check_failover(self.silence).err());
        violations
    }
}

fn check_failover(silence: Duration) -> Result<(), String> {
    if silence <= SILENCE_MAX {
        return Ok(());
    }
    let seconds = silence.as_secs_f64();
    Err(format!("the first order was confirmed {seconds:.2} s after the kill, which exceeds the failover limit (P12)"))
}

/// The failover time that P12 guarantees.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::{Duration, SILENCE_MAX, check_failover};

    #[test]
    fn p12_slow_failover_is_a_violation() {
        assert_eq!(check_failover(SILENCE_MAX), Ok(()));
        let late = check_failover(SILENCE_MAX + Duration::from_millis(1));
        assert!(late.is_err_and(|why| why.contains("exceeds the failover limit")));
    }
}
