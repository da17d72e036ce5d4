//! What the relay has learned about a topic from its rounds.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use mortarmq_text::one_line;

use crate::backoff::Backoff;
use crate::statements::{BATCH_ROWS, Candidate};

/// A topic that has rows.
pub(crate) struct Topic {
    pub(crate) name: String,
    /// Whether the current pass over the table has found rows of it.
    pub(crate) is_listed: bool,
    /// The earliest start of its next round.
    pub(crate) ready_at: Instant,
    /// The message ids that the broker has confirmed in a round whose commit has not succeeded.
    pub(crate) confirmed: HashSet<String>,
    backoff: Backoff,
    /// The reason that was last logged; empty if there is none.
    logged: String,
    /// The size of a batch of new rows, and of one of retries. A row that fails again thus slows down no other.
    batch_rows: [usize; 2],
    /// The time that failed retries have taken, which the other rows of the topic get before the next retry.
    retry_debt: Duration,
    /// The end of the same time by the clock, which the other topics get.
    retries_from: Instant,
    /// By the id of their rows.
    suspects: HashMap<i64, Suspect>,
    held: Option<Held>,
    /// The ids of the rows that were held last, and have not passed since.
    released: HashSet<i64>,
}

/// A row that has failed alone, in a way that may be no fault of its own.
#[derive(Default)]
struct Suspect {
    failures: u32,
    error: String,
}

/// Rows that cannot be marked in the table, and are passed over for a while together with their keys.
struct Held {
    ids: Vec<i64>,
    since: Instant,
    until: Instant,
}

impl Topic {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            is_listed: true,
            ready_at: Instant::now(),
            confirmed: HashSet::new(),
            backoff: Backoff::default(),
            logged: String::new(),
            batch_rows: [BATCH_ROWS; 2],
            retry_debt: Duration::ZERO,
            retries_from: Instant::now(),
            suspects: HashMap::new(),
            held: None,
            released: HashSet::new(),
        }
    }

    /// Whether the next round may retry the marked rows.
    pub(crate) fn may_retry(&self) -> bool {
        self.retry_debt.is_zero() && self.retries_from <= Instant::now()
    }

    /// Counts the time of a round, so that failed retries get at most half of it.
    pub(crate) fn handle_round(&mut self, took: Duration, has_failed_retry: bool) {
        if has_failed_retry {
            self.retry_debt = took;
            self.retries_from = Instant::now() + took;
        } else {
            self.retry_debt = self.retry_debt.saturating_sub(took);
        }
    }

    /// Takes the rows that a round has listed, and notes which were held before.
    pub(crate) fn handle_listing(&mut self, rows: &mut [Candidate]) {
        for row in rows.iter_mut() {
            row.is_retry |= self.released.contains(&row.id);
        }
        if rows.is_empty() {
            self.retry_debt = Duration::ZERO;
            self.release_held(Duration::ZERO);
        }
    }

    /// The first of these rows, as many as are likely to pass. Retries and new rows never share a batch.
    pub(crate) fn batch<'a>(&self, rows: &'a [Candidate]) -> &'a [Candidate] {
        let is_retry = rows[0].is_retry;
        let alike = rows.iter().take(self.batch_rows[usize::from(is_retry)]).take_while(|row| row.is_retry == is_retry);
        &rows[..alike.count()]
    }

    /// Counts a committed batch. Batches grow more slowly than they shrink, so that most stay below a limit on their size.
    pub(crate) fn handle_success(&mut self, batch: &[Candidate], is_drained: bool) {
        for row in batch {
            self.suspects.remove(&row.id);
            self.released.remove(&row.id);
        }
        let size = &mut self.batch_rows[usize::from(batch[0].is_retry)];
        *size = (*size).max(batch.len() + batch.len() / 4 + 1).min(BATCH_ROWS);
        self.backoff = Backoff::default();

        let is_healthy = self.held.is_none() && (is_drained || batch.len() == BATCH_ROWS);
        if is_healthy && !std::mem::take(&mut self.logged).is_empty() {
            tracing::info!(topic = self.name, "the topic continues");
        }
        self.release_held(if is_drained { Duration::ZERO } else { BACKLOG_HOLD });
    }

    /// Makes the next batch smaller than one that has failed. Each timeout holds up all topics, so it counts for more.
    pub(crate) fn shrink(&mut self, batch: &[Candidate], took: Duration) {
        let divisor = if took < SLOW_FAILURE { 2 } else { 8 };
        self.batch_rows[usize::from(batch[0].is_retry)] = (batch.len() / divisor).max(1);
    }

    /// Counts a failure of a row that may be no fault of its own, and pauses the topic.
    pub(crate) fn suspect(&mut self, row: Candidate, error: &str) {
        let suspect = self.suspects.entry(row.id).or_default();
        suspect.failures += if row.is_retry { SUSPECT_FAILURES } else { 1 };
        error.clone_into(&mut suspect.error);

        self.backoff = Backoff::default();
        self.back_off(error);
    }

    /// The error of a row that has failed too often to be tried again now.
    pub(crate) fn take_verdict(&mut self, row: Candidate) -> Option<String> {
        self.suspects.get(&row.id).filter(|suspect| suspect.failures >= SUSPECT_FAILURES)?;
        self.suspects.remove(&row.id).map(|suspect| suspect.error)
    }

    /// Leaves the topic out of the rotation, for longer with each failure.
    pub(crate) fn back_off(&mut self, reason: &str) {
        self.ready_at = Instant::now() + self.backoff.fail();
        self.log(format!("the topic waits: {reason}"));
    }

    pub(crate) fn held(&self) -> &[i64] {
        self.held.as_ref().map_or(&[], |held| &held.ids)
    }

    /// Passes over a row and its key. The rows stay held for as long as it took to find them, so that the others get their time.
    pub(crate) fn hold(&mut self, id: i64, search_start: Instant, reason: &str) {
        let now = Instant::now();
        if self.held.is_none() {
            self.log(format!("the row {id} and its key wait: {reason}"));
        }

        let held = self.held.get_or_insert(Held { ids: Vec::new(), since: search_start, until: now });
        if held.ids.len() < HELD_MAX {
            held.ids.push(id);
            held.until = now + (now - held.since).clamp(HOLD_MIN, HOLD_MAX);
        } else {
            self.back_off("too many of its rows are locked, or can be neither deleted nor marked");
        }
    }

    /// Lets the next round try the held rows again, if their time is up. Only a round that has got past them calls this,
    /// or a topic whose turns are far apart would never do so.
    fn release_held(&mut self, extra: Duration) {
        if let Some(held) = self.held.take_if(|held| held.until + extra <= Instant::now()) {
            self.released = held.ids.into_iter().collect();
        }
    }

    fn log(&mut self, line: String) {
        if line != self.logged {
            tracing::warn!(topic = self.name, "{}", one_line(&line));
            self.logged = line;
        }
    }
}

/// A failure that takes this long is taken for a timeout.
const SLOW_FAILURE: Duration = Duration::from_secs(1);
/// One lost connection is bad luck, and must not hold back a key for a minute.
const SUSPECT_FAILURES: u32 = 3;
/// Each round sends the ids of the held rows to the database.
const HELD_MAX: usize = 10_000;
const HOLD_MIN: Duration = Duration::from_secs(1);
const HOLD_MAX: Duration = Duration::from_secs(60);
/// How much longer rows stay held while the others have a backlog.
const BACKLOG_HOLD: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{BATCH_ROWS, Candidate, Topic};

    fn row(id: i64, is_retry: bool) -> Candidate {
        Candidate { id, first_of_key: id, is_retry }
    }

    #[test]
    fn most_batches_stay_below_a_limit() {
        let rows = [row(0, false); BATCH_ROWS];
        let mut topic = Topic::new("t".into());
        let mut failures = 0;
        for _ in 0..100 {
            match topic.batch(&rows).len() {
                size @ 1..=300 => topic.handle_success(&rows[..size], false),
                size => {
                    failures += 1;
                    topic.shrink(&rows[..size], Duration::ZERO);
                }
            }
        }
        assert!((2..30).contains(&failures), "{failures}");
    }

    #[test]
    fn a_marked_row_is_tried_apart_from_the_others() {
        let topic = Topic::new("t".into());
        let rows = [row(0, false), row(1, true), row(2, true), row(3, false)];
        assert_eq!([0, 1, 3].map(|start| topic.batch(&rows[start..]).len()), [1, 2, 1]);
    }

    #[test]
    fn new_rows_get_their_time_however_long_other_topics_take() {
        let mut topic = Topic::new("t".into());
        topic.handle_round(Duration::from_secs(3), true);
        topic.retries_from = Instant::now();
        let rounds = (0..).take_while(|_| {
            let is_owed = !topic.may_retry();
            topic.handle_round(Duration::from_secs(1), false);
            is_owed
        });
        assert_eq!(rounds.count(), 3);
    }

    #[test]
    fn rows_stay_held_until_a_round_gets_past_them() {
        let mut topic = Topic::new("t".into());
        topic.hold(1, Instant::now(), "locked");
        topic.held.as_mut().unwrap().until = Instant::now();
        topic.handle_listing(&mut [row(2, false)]);
        assert_eq!(topic.held(), [1]);

        topic.handle_success(&[row(2, false)], true);
        let mut rows = [row(1, false), row(3, false)];
        topic.handle_listing(&mut rows);
        assert_eq!((topic.held(), topic.batch(&rows).len()), (&[][..], 1));
    }

    #[test]
    fn only_repeated_failures_of_one_row_count_against_it() {
        let mut topic = Topic::new("t".into());
        for id in [1, 2, 1, 2] {
            topic.suspect(row(id, false), "cut");
            assert_eq!(topic.take_verdict(row(id, false)), None);
        }
        topic.suspect(row(1, false), "cut");
        assert_eq!(topic.take_verdict(row(2, false)), None);
        assert_eq!(topic.take_verdict(row(1, false)).as_deref(), Some("cut"));
    }
}
