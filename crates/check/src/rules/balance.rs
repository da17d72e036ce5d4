//! `balance`: the counters of a scrape or of the end record do not add up, or `delivered` is outside the range that acks allow.
//!
//! Minimum: pairs with an ok ack certainly before the scrape. Maximum: pairs with an ok or unknown ack not certainly after it.
//! An ack of the message also succeeds once it is dead-lettered or dropped, so those counters may account for such a pair instead.
//!
//! # Source
//! P9: `produced = delivered + dropped + dlq + depth`, at every scrape.

use mortarmq_history::Counters;

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::{Context, Scrape};
use crate::model::location::Location;
use crate::model::operation::Name;
use crate::model::span::{NEVER, Span};
use crate::passes::counts::{Acked, Acks, PairCounts};

/// Checks every scrape and the end record.
pub(crate) fn judge(context: &Context, books: &PairCounts, sink: &mut Sink) {
    let none = Acks::default();
    let mut scrapes: Vec<&Scrape> = context.scrapes.iter().collect();
    scrapes.sort_by_key(|scrape| (scrape.path, scrape.at));
    for of_path in scrapes.chunk_by(|one, two| one.path == two.path) {
        let path = of_path[0].path;
        let acks = books.paths.get(&path).map_or(&none, |book| &book.acks);
        let counts = Counts::new(acks);
        for scrape in of_path {
            judge_sum(path, &scrape.counters, scrape.at, sink);
            judge_scrape(&counts, acks, scrape, sink);
        }
    }
    let Some(end) = &context.end else { return };
    for (path, counters) in &end.balance {
        judge_sum(*path, counters, end.location, sink);
        let acks = books.paths.get(path).map_or(&none, |book| &book.acks);
        let acked = least(acks.iter().filter(|acked| acked.ok().is_some()), counters);
        judge_range(*path, counters.delivered, (acked, acks.iter().count() as u64), end.location, sink);
    }
}

fn judge_sum(path: Name, counters: &Counters, at: Location, sink: &mut Sink) {
    sink.judged(Rule::Balance);
    if !counters.balances() {
        let Counters { produced, delivered, dropped, dlq, depth } = counters;
        let text = format!(
            "produced {produced} does not equal delivered {delivered} + dropped {dropped} + dlq {dlq} + depth {depth}."
        );
        sink.found(Found::new(Rule::Balance, text).on(path).by([at]));
    }
}

fn judge_scrape(counts: &Counts, acks: &Acks, scrape: &Scrape, sink: &mut Sink) {
    // A stale response can be ordered by its index, but not by its time.
    let span = if scrape.is_stale { Span { call: 0, ret: NEVER, ..scrape.span } } else { scrape.span };
    let delivered = scrape.counters.delivered;
    let quick = counts.range(&span);
    if (quick.0..=quick.1).contains(&delivered) {
        return;
    }
    judge_range(scrape.path, delivered, exact_range(acks, &span, &scrape.counters), scrape.at, sink);
}

fn judge_range(path: Name, delivered: u64, (least, most): (u64, u64), at: Location, sink: &mut Sink) {
    if (least..=most).contains(&delivered) {
        return;
    }
    let text = if delivered < least {
        format!("The delivered counter is {delivered}, but at least {least} messages had already been acked.")
    } else {
        format!("The delivered counter is {delivered}, but at most {most} messages could have been acked by then.")
    };
    sink.found(Found::new(Rule::Balance, text).on(path).by([at]));
}

fn exact_range(acks: &Acks, span: &Span, counters: &Counters) -> (u64, u64) {
    let before = acks.iter().filter(|acked| acked.ok().is_some_and(|ok| ok.certainly_before(span)));
    let may_count = |acked: &&Acked| acked.open_call <= span.ret || acked.ok().is_some_and(|ok| ok.may_precede(span));
    (least(before, counters), acks.iter().filter(may_count).count() as u64)
}

/// The lowest `delivered` that these confirmed acks allow.
fn least<'a>(confirmed: impl Iterator<Item = &'a Acked>, counters: &Counters) -> u64 {
    let (all, void) = confirmed.fold((0, 0), |(all, void), acked| (all + 1, void + u64::from(acked.may_be_void)));
    all - counters.dlq.saturating_add(counters.dropped).min(void)
}

/// A group's acks, sorted for fast lookup per scrape.
///
/// The quick range is never wider than the exact one. A value inside it is correct; any other is checked exactly.
struct Counts {
    /// Commit indexes of ok acks that have one.
    commits: Vec<u64>,
    /// Response times and call times of the ok acks without an index.
    rets: Vec<u64>,
    calls: Vec<u64>,
}

impl Counts {
    fn new(acks: &Acks) -> Self {
        let mut counts = Self { commits: Vec::new(), rets: Vec::new(), calls: Vec::new() };
        for ok in acks.iter().filter_map(Acked::ok) {
            match ok.commit {
                Some(commit) => counts.commits.push(commit),
                None => {
                    counts.rets.push(ok.ret);
                    counts.calls.push(ok.call);
                }
            }
        }
        counts.commits.sort_unstable();
        counts.rets.sort_unstable();
        counts.calls.sort_unstable();
        counts
    }

    /// Quickly computes a range inside the exact one. Returns an empty range if that is not possible.
    fn range(&self, span: &Span) -> (u64, u64) {
        let Some(commit) = span.commit else {
            return if self.commits.is_empty() { self.by_time(span) } else { (1, 0) };
        };
        let before = below(&self.commits, commit);
        let not_after = below(&self.commits, commit.saturating_add(1));
        let (least, most) = self.by_time(span);
        (before + least, not_after + most)
    }

    fn by_time(&self, span: &Span) -> (u64, u64) {
        (below(&self.rets, span.call), below(&self.calls, span.ret.saturating_add(1)))
    }
}

/// Counts the sorted numbers that are below `bound`.
fn below(sorted: &[u64], bound: u64) -> u64 {
    sorted.partition_point(|number| *number < bound) as u64
}
