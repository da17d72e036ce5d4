//! The pauses between retries, and the log lines of an outage.

use std::fmt::Display;
use std::time::{Duration, Instant};

use mortarmq_text::one_line;

/// A pause that doubles with each failure.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backoff(Duration);

/// The availability of the database or of the broker. It logs only changes.
pub(crate) struct Outage {
    subject: &'static str,
    /// The start of the current outage, and its last logged error.
    current: Option<(Instant, String)>,
    backoff: Backoff,
}

impl Backoff {
    /// Counts a failure, and returns the pause before the next attempt.
    pub(crate) fn fail(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        self.0
    }
}

impl Outage {
    pub(crate) fn of(subject: &'static str) -> Self {
        Self { subject, current: None, backoff: Backoff::default() }
    }

    pub(crate) fn is_current(&self) -> bool {
        self.current.is_some()
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub(crate) fn fail(&mut self, error: &dyn Display) -> Duration {
        let error = one_line(&error.to_string());
        let (_, logged) = self.current.get_or_insert_with(|| (Instant::now(), String::new()));
        if *logged != error {
            tracing::warn!("{} is unavailable, retrying: {error}", self.subject);
            *logged = error;
        }
        self.backoff.fail()
    }

    /// Counts a success.
    pub(crate) fn end(&mut self) {
        if let Some((start, _)) = self.current.take() {
            tracing::info!("{} is available again after {:.1?}", self.subject, start.elapsed());
        }
        self.backoff = Backoff::default();
    }
}

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::Outage;

    #[test]
    fn pauses_double_until_the_outage_ends() {
        let mut outage = Outage::of("the broker");
        let pauses_ms: Vec<u128> = (0..8).map(|_| outage.fail(&"down").as_millis()).collect();
        assert_eq!(pauses_ms, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);

        outage.end();
        assert_eq!(outage.fail(&"down").as_millis(), 100);
    }
}
