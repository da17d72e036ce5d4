//! Output formatting: one line per run, the final results table, and the list of scenarios.

use std::fmt::Write as _;
use std::time::Duration;

use mortarmq_util::grouped;

use crate::Counts;
use crate::scenario::Scenario;

/// The result of one run.
#[derive(Clone, Debug)]
pub struct Ended {
    /// The scenario.
    pub name: &'static str,
    /// Number of faults injected.
    pub faults: u64,
    /// The clients' counts.
    pub counts: Counts,
    /// The longest time without a confirmed publish.
    pub silence: Duration,
    /// Duration of the run.
    pub took: Duration,
    pub verdict: Verdict,
}

/// The verdict on a run.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "UPPERCASE")]
pub enum Verdict {
    /// All checks passed.
    Ok,
    /// A check failed, with the reason.
    Failed(String),
    /// A check failed in a scenario with a known defect. Holds the defect and the observed failure.
    #[strum(serialize = "KNOWN FAILURE")]
    KnownFailure(&'static str, String),
    /// The run was skipped. Holds the requirement that this machine lacks.
    #[strum(serialize = "skipped")]
    Skipped(String),
}

impl Verdict {
    /// The verdict's name in the table.
    #[must_use]
    pub fn word(&self) -> &'static str {
        self.into()
    }

    /// The reason for the verdict, if any.
    #[must_use]
    pub fn why(&self) -> Option<String> {
        match self {
            Self::Ok => None,
            Self::Failed(why) | Self::Skipped(why) => Some(why.clone()),
            Self::KnownFailure(known, why) => Some(format!("{known}; seen: {why}")),
        }
    }
}

/// Formats the result line of one run.
#[must_use]
pub fn line(ended: &Ended, round: u32, rounds: u32) -> String {
    let mut line = format!("{} {round}/{rounds}: {}", ended.name, ended.verdict.word());
    if !matches!(ended.verdict, Verdict::Skipped(_)) {
        let Counts { publishes, deliveries, acks } = ended.counts;
        let _ = write!(
            line,
            ", {} faults, {} published, {} delivered, {} acked, longest silence {}, {:.0} s",
            ended.faults,
            grouped(publishes),
            grouped(deliveries),
            grouped(acks),
            seconds(ended.silence),
            ended.took.as_secs_f64()
        );
    }
    if let Some(why) = ended.verdict.why() {
        let _ = write!(line, ": {why}");
    }
    line
}

/// The table of all runs, a row for each scenario: counts are sums, the silence is the longest, the verdict is the worst.
#[must_use]
pub fn table(runs: &[Ended]) -> String {
    let mut rows = vec![COLUMNS.map(str::to_owned)];
    let mut names: Vec<&str> = runs.iter().map(|run| run.name).collect();
    names.dedup();
    for name in names {
        let runs: Vec<&Ended> = runs.iter().filter(|run| run.name == name).collect();
        let sum = |of: fn(&Ended) -> u64| grouped(runs.iter().map(|run| of(run)).sum());
        let silence = runs.iter().map(|run| run.silence).max().unwrap_or_default();
        let worst = runs.iter().map(|run| &run.verdict).max_by_key(|verdict| rank(verdict));
        rows.push([
            name.to_owned(),
            runs.len().to_string(),
            sum(|run| run.faults),
            sum(|run| run.counts.publishes),
            sum(|run| run.counts.deliveries),
            sum(|run| run.counts.acks),
            seconds(silence),
            worst.map_or("", Verdict::word).to_owned(),
        ]);
    }
    aligned(&rows)
}

/// The scenarios as a Markdown table.
#[must_use]
pub fn markdown(scenarios: &[Scenario]) -> String {
    let mut text = "| scenario | class | what happens | what must hold |\n|---|---|---|---|\n".to_owned();
    for Scenario { name, class, what, holds, .. } in scenarios {
        let _ = writeln!(text, "| `{name}` | {} | {what} | {holds} |", class.word());
    }
    text
}

/// Formats the scenarios for a terminal.
#[must_use]
pub fn list(scenarios: &[Scenario]) -> String {
    let mut text = String::new();
    for Scenario { name, class, what, holds, is_short, known, ground, .. } in scenarios {
        let short = if *is_short { ", in --short" } else { "" };
        let _ = writeln!(text, "{name} ({}{short})\n    {what}\n    expected: {holds}", class.word());
        if let Some(known) = known {
            let _ = writeln!(text, "    known failure: {known}");
        }
        if let Some(missing) = ground.missing() {
            let _ = writeln!(text, "    cannot run here: {missing}");
        }
    }
    text
}

fn rank(verdict: &Verdict) -> u8 {
    match verdict {
        Verdict::Ok => 0,
        Verdict::Skipped(_) => 1,
        Verdict::KnownFailure(_, _) => 2,
        Verdict::Failed(_) => 3,
    }
}

/// Left-aligns the first column and right-aligns the numbers.
fn aligned(rows: &[[String; COLUMNS.len()]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut text = String::new();
    for row in rows {
        let last = row.len() - 1;
        for (column, cell) in row.iter().enumerate() {
            let width = width(column);
            let _ = match column {
                0 => write!(text, "{cell:<width$}"),
                _ if column == last => write!(text, "  {cell}"),
                _ => write!(text, "  {cell:>width$}"),
            };
        }
        text.push('\n');
    }
    text
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// The columns of the table.
pub const COLUMNS: [&str; 8] =
    ["scenario", "rounds", "faults", "published", "delivered", "acked", "longest silence", "verdict"];

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Ended, Verdict, line, table};
    use crate::Counts;

    fn ended(name: &'static str, publishes: u64, verdict: Verdict) -> Ended {
        let counts = Counts { publishes, deliveries: 2 * publishes, acks: 1 };
        let (silence, took) = (Duration::from_millis(1_240), Duration::from_secs(9));
        Ended { name, faults: 3, counts, silence, took, verdict }
    }

    #[test]
    fn a_row_sums_its_rounds_and_shows_the_worst_verdict() {
        let runs = [
            ended("kill-leader", 1_000, Verdict::Ok),
            ended("kill-leader", 234, Verdict::Failed("lost".to_owned())),
            ended("net-ring", 5, Verdict::Ok),
        ];
        let expected = "\
scenario     rounds  faults  published  delivered  acked  longest silence  verdict
kill-leader       2       6      1,234      2,468      2            1.2 s  FAILED
net-ring          1       3          5         10      1            1.2 s  OK
";
        assert_eq!(table(&runs), expected);
    }

    #[test]
    fn a_line_says_why_a_run_is_not_ok() {
        let failed = ended("kill-leader", 1_000, Verdict::Failed("P1: lost".to_owned()));
        assert_eq!(
            line(&failed, 2, 3),
            "kill-leader 2/3: FAILED, 3 faults, 1,000 published, 2,000 delivered, 1 acked, longest silence 1.2 s, 9 s: P1: lost"
        );
        let skipped = ended("net-ring", 0, Verdict::Skipped("needs nft".to_owned()));
        assert_eq!(line(&skipped, 1, 1), "net-ring 1/1: skipped: needs nft");
    }
}
