//! Records the work completed in a measurement interval: message count, throughput per second, and latency per request.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::{Latency, median};
use crate::errors::Failure;

/// The measurement interval. Work that completes before it is warm-up, and work that completes after it is ignored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    /// The start, inclusive.
    pub(crate) begin: Instant,
    /// The end, exclusive.
    pub(crate) end: Instant,
}

impl Span {
    /// Creates an interval that begins after `warm_up`.
    pub(crate) fn after(warm_up: Duration, length: Duration) -> Self {
        let begin = Instant::now() + warm_up;
        Self { begin, end: begin + length }
    }

    /// Whether the interval has ended.
    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.end
    }
}

/// Records completed work.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    span: Span,
    latency: Latency,
    messages: u64,
    /// Messages completed in each tenth of a second.
    tenths: Vec<u64>,
    last: Option<Instant>,
}

impl Recorder {
    /// Creates an empty recorder.
    pub(crate) fn new(span: Span) -> Self {
        Self { span, latency: Latency::new(), messages: 0, tenths: Vec::new(), last: None }
    }

    /// Waits for all tasks and merges their recordings. Returns the first error at once.
    pub(crate) async fn merge(span: Span, mut tasks: JoinSet<Result<Self, Failure>>) -> Result<Self, Failure> {
        let mut all = Self::new(span);
        while let Some(ended) = tasks.join_next().await {
            all.add(&ended.expect("a load task panicked")?);
        }
        Ok(all)
    }

    /// Records a request for `messages` messages that started at `begun` and completed now.
    pub(crate) fn record(&mut self, begun: Instant, messages: u64) {
        self.record_at(begun, Instant::now(), messages);
    }

    /// Like [`Self::record`], for a request that completed at `done`.
    pub(crate) fn record_at(&mut self, begun: Instant, done: Instant, messages: u64) {
        if done < self.span.begin || done >= self.span.end {
            return;
        }
        let tenth = usize::try_from((done - self.span.begin).as_millis() / TENTH_MS).expect("spans are short");
        if tenth >= self.tenths.len() {
            self.tenths.resize(tenth + 1, 0);
        }
        self.tenths[tenth] += messages;
        self.messages += messages;
        self.latency.record(done.saturating_duration_since(begun));
        self.last = self.last.max(Some(done));
    }

    /// Merges another recorder of the same interval.
    pub(crate) fn add(&mut self, other: &Self) {
        if other.tenths.len() > self.tenths.len() {
            self.tenths.resize(other.tenths.len(), 0);
        }
        self.tenths.iter_mut().zip(&other.tenths).for_each(|(sum, more)| *sum += more);
        self.messages += other.messages;
        self.latency.add(&other.latency);
        self.last = self.last.max(other.last);
    }

    /// The number of completed messages.
    pub(crate) const fn messages(&self) -> u64 {
        self.messages
    }

    /// The request latencies.
    pub(crate) const fn latency(&self) -> &Latency {
        &self.latency
    }

    /// The length of the interval.
    pub(crate) fn span(&self) -> Duration {
        self.span.end - self.span.begin
    }

    /// The time from the start of the interval to the last completion.
    pub(crate) fn until_last(&self) -> Duration {
        self.last.map_or(Duration::ZERO, |last| last - self.span.begin)
    }

    /// The time that a backlog took to drain, or the whole interval if it outlasted that.
    pub(crate) fn drain_time(&self, backlog: u64) -> Duration {
        if self.messages >= backlog { self.until_last() } else { self.span() }
    }

    /// Returns the slowest second's throughput divided by the median, so 1 is a steady rate. The one-second windows start every
    /// 100 ms. Returns `None` if `elapsed` is under two seconds.
    pub(crate) fn slowest_second(&self, elapsed: Duration) -> Option<f64> {
        let whole = usize::try_from(elapsed.as_millis() / TENTH_MS).expect("spans are short");
        let mut tenths = self.tenths.clone();
        tenths.resize(whole, 0);
        if whole < 2 * TENTHS {
            return None;
        }
        let seconds: Vec<f64> = tenths.windows(TENTHS).map(|second| second.iter().sum::<u64>() as f64).collect();
        let slowest = seconds.iter().copied().fold(f64::INFINITY, f64::min);
        median(seconds).filter(|median| *median > 0.0).map(|median| slowest / median)
    }
}

const TENTH_MS: u128 = 100;
/// Tenths per second.
const TENTHS: usize = 10;

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Recorder, Span};

    const LATENCY: Duration = Duration::from_millis(2);

    fn span() -> Span {
        let begin = Instant::now();
        Span { begin, end: begin + Duration::from_secs(4) }
    }

    fn record(recorder: &mut Recorder, at_ms: u64, messages: u64) {
        let done = recorder.span.begin + Duration::from_millis(at_ms);
        recorder.record_at(done.checked_sub(LATENCY).expect("the machine is up for longer"), done, messages);
    }

    #[test]
    fn only_what_is_done_in_the_span_counts() {
        let mut recorder = Recorder::new(span());
        let before = recorder.span.begin.checked_sub(LATENCY).expect("the machine is up for longer");
        recorder.record_at(before, before, 100);
        record(&mut recorder, 4000, 100);
        assert_eq!((recorder.messages(), recorder.until_last()), (0, Duration::ZERO));
        record(&mut recorder, 0, 1);
        record(&mut recorder, 3999, 2);
        assert_eq!((recorder.messages(), recorder.until_last()), (3, Duration::from_millis(3999)));
        assert_eq!((recorder.latency().count(), recorder.latency().quantile_us(0.5) / 1000), (2, 2));
    }

    #[test]
    fn a_second_without_progress_is_seen_also_when_it_begins_between_two_seconds() {
        let (mut left, mut right) = (Recorder::new(span()), Recorder::new(span()));
        right.span = left.span;
        for at_ms in (50..4000).step_by(100) {
            let half = if (1500..2500).contains(&at_ms) { 0 } else { 5 };
            record(if at_ms % 200 == 50 { &mut left } else { &mut right }, at_ms, half);
        }
        left.add(&right);
        assert_eq!(left.slowest_second(Duration::from_secs(4)), Some(0.0));
    }

    #[test]
    fn an_even_rate_holds_and_too_short_a_span_says_nothing() {
        let mut recorder = Recorder::new(span());
        (50..4000).step_by(100).for_each(|at_ms| record(&mut recorder, at_ms, 7));
        assert_eq!(recorder.slowest_second(Duration::from_secs(4)), Some(1.0));
        assert_eq!(recorder.slowest_second(Duration::from_millis(1999)), None);
    }

    #[test]
    fn a_stall_at_the_end_of_the_span_counts() {
        let mut recorder = Recorder::new(span());
        (50..3000).step_by(100).for_each(|at_ms| record(&mut recorder, at_ms, 7));
        assert_eq!(recorder.slowest_second(Duration::from_secs(4)), Some(0.0));
    }
}
