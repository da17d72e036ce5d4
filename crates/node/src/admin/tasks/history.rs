//! The attempts of a task, minute by minute.
//!
//! # Invariants
//! 1. The minutes ascend, and there are at most [`MINUTES_MAX`].

use std::collections::VecDeque;

use mortarmq_admin_api::{HistoryPoint, TaskActivity, TaskHistory};
use mortarmq_types::WallTime;

/// The minutes of the last hours in which a task had an event or a pending job.
#[derive(Debug, Default)]
pub(super) struct History {
    minutes: VecDeque<Minute>,
}

/// The sums of one minute, or of several.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Minute {
    /// Minutes since 1970.
    number: u64,
    pub(super) done: u64,
    pub(super) failed: u64,
    pub(super) dead: u64,
    pending: u64,
    pub(super) runs: Summary,
    pub(super) waits: Summary,
}

/// The sums of some durations.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    count: u64,
    sum_ms: u64,
    max_ms: u64,
}

impl History {
    /// The current minute. While the wall clock is set back, that is the latest one.
    pub(super) fn minute_at(&mut self, now: WallTime) -> &mut Minute {
        let number = now.get() / MINUTE_MS;
        if self.minutes.back().is_none_or(|last| last.number < number) {
            self.drop_old(now);
            self.minutes.push_back(Minute { number, ..Minute::default() });
        }
        self.minutes.back_mut().expect("a minute was just added, or there was one")
    }

    pub(super) fn sample(&mut self, now: WallTime, pending: u64) {
        // A clock that was far ahead would otherwise collect every later event in its one minute.
        while self.minutes.pop_back_if(|last| last.number > now.get() / MINUTE_MS + 1).is_some() {}
        self.drop_old(now);

        if pending > 0 {
            let minute = self.minute_at(now);
            minute.pending = minute.pending.max(pending);
        }
    }

    /// The sums of the last `period_ms`, in whole minutes.
    pub(super) fn sum(&self, now: WallTime, period_ms: u64) -> Minute {
        let first = now.get().saturating_sub(period_ms) / MINUTE_MS;
        let mut sum = Minute::default();
        for minute in self.minutes.iter().rev().take_while(|minute| minute.number >= first) {
            sum.add(minute);
        }
        sum
    }

    fn drop_old(&mut self, now: WallTime) {
        while self.minutes.pop_front_if(|oldest| oldest.number < first_minute(now)).is_some() {}
    }
}

/// Sums the histories of several tasks.
pub(super) fn combine<'a>(
    histories: impl Iterator<Item = &'a History>,
    known_since: WallTime,
    now: WallTime,
) -> TaskHistory {
    let first = first_minute(now);
    let mut sums: Vec<Option<Minute>> = (0..MINUTES_MAX).map(|_| None).collect();
    for minute in histories.flat_map(|history| &history.minutes) {
        let index = minute.number.checked_sub(first).and_then(|index| usize::try_from(index).ok());
        if let Some(sum) = index.and_then(|index| sums.get_mut(index)) {
            sum.get_or_insert(Minute { number: minute.number, ..Minute::default() }).add(minute);
        }
    }

    TaskHistory {
        step_ms: MINUTE_MS,
        from_ms: known_since.get().max(first * MINUTE_MS).min(now.get()),
        to_ms: now.get(),
        points: sums.iter().flatten().map(Minute::point).collect(),
    }
}

impl Minute {
    pub(super) fn activity(&self) -> TaskActivity {
        let activity = TaskActivity {
            done: self.done,
            failed: self.failed,
            dead: self.dead,
            failure_share: None,
            run_mean_ms: self.runs.mean_ms(),
            run_max_ms: self.runs.longest_ms(),
            wait_mean_ms: self.waits.mean_ms(),
            wait_max_ms: self.waits.longest_ms(),
        };
        activity.with_failure_share()
    }

    const fn point(&self) -> HistoryPoint {
        HistoryPoint {
            at_ms: self.number * MINUTE_MS,
            done: self.done,
            failed: self.failed,
            dead: self.dead,
            pending: self.pending,
            run_mean_ms: self.runs.mean_ms(),
            wait_mean_ms: self.waits.mean_ms(),
            waits: self.waits.count,
        }
    }

    fn add(&mut self, more: &Self) {
        self.done += more.done;
        self.failed += more.failed;
        self.dead += more.dead;
        self.pending += more.pending;
        self.runs.merge(more.runs);
        self.waits.merge(more.waits);
    }
}

impl Summary {
    pub(super) fn add(&mut self, ms: u64) {
        self.merge(Self { count: 1, sum_ms: ms, max_ms: ms });
    }

    fn merge(&mut self, more: Self) {
        self.count += more.count;
        self.sum_ms = self.sum_ms.saturating_add(more.sum_ms);
        self.max_ms = self.max_ms.max(more.max_ms);
    }

    const fn mean_ms(&self) -> Option<u64> {
        self.sum_ms.checked_div(self.count)
    }

    fn longest_ms(&self) -> Option<u64> {
        (self.count > 0).then_some(self.max_ms)
    }
}

/// The number of the oldest minute that is kept.
const fn first_minute(now: WallTime) -> u64 {
    (now.get() / MINUTE_MS + 1).saturating_sub(MINUTES_MAX)
}

const MINUTE_MS: u64 = 60_000;
/// Takes at most 23 KiB for a task that is always busy.
const MINUTES_MAX: u64 = 180;

#[cfg(test)]
mod tests {
    use super::{History, MINUTE_MS, MINUTES_MAX, WallTime, combine};

    #[test]
    fn history_keeps_the_last_hours() {
        let mut history = History::default();
        for minute in 0..1000 {
            history.minute_at(WallTime::new(minute * MINUTE_MS)).done += 1;
        }
        assert_eq!(history.minutes.len() as u64, MINUTES_MAX);

        let now = WallTime::new(999 * MINUTE_MS);
        let both = combine([&history, &history].into_iter(), WallTime::new(0), now);
        assert_eq!((both.from_ms, both.points[0].at_ms), (820 * MINUTE_MS, 820 * MINUTE_MS));
        assert_eq!(both.points.iter().map(|point| point.done).sum::<u64>(), 2 * MINUTES_MAX);
    }

    #[test]
    fn history_recovers_from_a_clock_that_was_ahead() {
        let mut history = History::default();
        history.minute_at(WallTime::new(9000 * MINUTE_MS)).done += 1;

        let now = WallTime::new(5 * MINUTE_MS);
        history.sample(now, 0);
        history.minute_at(now).failed += 1;
        assert_eq!(combine([&history].into_iter(), now, now).points[0].failed, 1);
    }
}
