//! The result of a check, independent of the output format.

pub(crate) mod html;
pub(crate) mod json;
pub(crate) mod text;

use serde::Serialize;

use crate::finding::{Found, Tally};
use crate::model::context::nanoseconds;
use crate::model::names::Names;
use crate::passes::evidence::Evidence;
use crate::rules::Rule;
use crate::verdict::{Verdict, VerdictInputs};

/// How the checker determined the order of operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Every successful response has a commit index, so the order is known and only verified.
    Witnessed,
    /// The checker searches for a valid order, per pair and per key.
    Searched,
}

impl Mode {
    /// Returns the description shown in reports.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Witnessed => "witnessed: every successful response has a commit index",
            Self::Searched => "searched: some responses have no commit index, so the order is inferred",
        }
    }
}

/// The result of a check.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The overall verdict.
    pub verdict: Verdict,
    /// A short reason for the verdict.
    pub reason: String,
    /// How the order of operations was determined.
    pub mode: Mode,
    /// Counts of the input.
    pub read: Read,
    /// The first unreadable lines.
    pub unreadable: Vec<UnreadableLine>,
    /// The counts of each rule.
    pub rules: Vec<RuleLine>,
    /// The findings with their evidence, explained ones last.
    pub findings: Vec<Finding>,
    /// The injected faults and their times.
    #[serde(skip)]
    pub faults: Vec<FaultWindow>,
}

/// Counts of the input.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Read {
    /// Lines parsed as records.
    pub records: u64,
    /// Lines that could not be parsed.
    pub unreadable: u64,
    /// Publishes.
    pub publishes: u64,
    /// Deliveries.
    pub deliveries: u64,
    /// Acks, nacks and extends.
    pub settles: u64,
    /// (message, group) pairs published ok or delivered.
    pub pairs: u64,
    /// Pairs that are neither finished nor accounted for.
    pub backlog: u64,
}

/// The counts of one rule.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct RuleLine {
    pub rule: Rule,
    /// Number of checks made.
    pub judged: u64,
    /// Number of violations.
    pub found: u64,
    /// Number of apparent violations that have an explanation.
    pub explained: u64,
    /// Number of checks skipped for lack of information.
    pub not_judged: u64,
}

/// A violation, or an apparent one with an explanation.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    pub rule: Rule,
    /// The consumer group.
    pub path: Option<String>,
    /// The message, or the later one if there are two.
    pub msg: Option<String>,
    /// The other message, if there are two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other: Option<String>,
    /// The explanation, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explained: Option<String>,
    /// A one-sentence description.
    pub text: String,
    /// The records that prove it.
    pub records: Vec<RecordLine>,
    /// All retained records of the messages.
    #[serde(skip)]
    pub life: Vec<RecordLine>,
    /// The group's lease duration in nanoseconds.
    #[serde(skip)]
    pub lease_ns: Option<u64>,
}

/// A record, verbatim from its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecordLine {
    /// `FILE:LINE`
    pub place: String,
    /// The line.
    #[serde(rename = "record", serialize_with = "json::verbatim")]
    pub text: String,
}

/// A line that could not be parsed as a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnreadableLine {
    /// `FILE:LINE`
    pub place: String,
    /// The parse error.
    pub reason: String,
}

/// The time window of an injected fault.
#[derive(Debug, Clone)]
pub struct FaultWindow {
    /// The kind of fault.
    pub kind: String,
    /// Start time.
    pub call: u64,
    /// End time, or [`u64::MAX`] if none was recorded.
    pub ret: u64,
}

impl Report {
    pub(crate) fn new(
        facts: &VerdictInputs<'_>,
        names: &Names,
        evidence: Evidence,
        unreadable: Vec<UnreadableLine>,
    ) -> Self {
        let (verdict, reason) = facts.verdict();
        let counts = facts.counts;
        let is_witnessed = counts.without_index == 0 && counts.operations() > 0;
        let rules = Rule::ALL.iter().map(|&rule| {
            let Tally { judged, found, explained, not_judged } = facts.sink.tally(rule);
            RuleLine { rule, judged, found, explained, not_judged }
        });
        let mut findings: Vec<&Found> = facts.sink.findings.iter().collect();
        findings.sort_by_key(|found| (found.explained.is_some(), found.rule, found.records.first().copied()));
        let findings = findings.into_iter().map(|found| finding(found, facts, names, &evidence)).collect();
        let faults = facts.context.faults.iter();
        Self {
            verdict,
            reason,
            mode: if is_witnessed { Mode::Witnessed } else { Mode::Searched },
            rules: rules.collect(),
            findings,
            read: Read {
                records: facts.read.records,
                unreadable: facts.read.unreadable,
                publishes: counts.publishes,
                deliveries: counts.deliveries,
                settles: counts.settles,
                pairs: facts.pairs,
                backlog: facts.backlog,
            },
            unreadable,
            faults: faults
                .map(|fault| FaultWindow { kind: fault.kind.to_string(), call: fault.call, ret: fault.ret })
                .collect(),
        }
    }

    /// Returns the number of violations of a rule.
    #[must_use]
    pub fn found(&self, rule: Rule) -> u64 {
        self.rules.iter().find(|line| line.rule == rule).map_or(0, |line| line.found)
    }
}

fn finding(found: &Found, facts: &VerdictInputs<'_>, names: &Names, evidence: &Evidence) -> Finding {
    let line = |(place, text): (&str, &str)| RecordLine { place: place.to_owned(), text: text.to_owned() };
    let mut places = found.records.clone();
    places.dedup();
    let life = found.msg.into_iter().chain(found.other).flat_map(|msg| evidence.life(msg));
    Finding {
        rule: found.rule,
        path: found.path.map(|path| names.text(path).to_owned()),
        msg: found.msg.map(|msg| evidence.msg(msg)),
        other: found.other.map(|other| evidence.msg(other)),
        explained: found.explained.clone(),
        text: found.text.clone(),
        records: places.into_iter().filter_map(|at| evidence.line(at)).map(line).collect(),
        life: life.map(line).collect(),
        lease_ns: found.path.and_then(|path| facts.context.path(path).lease_ms).map(nanoseconds),
    }
}
