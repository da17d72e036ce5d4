//! Exponential backoff with jitter, and the client's source of randomness.

use std::time::Duration;

use tokio::time::Instant;

use crate::errors::ServerError;
use crate::options::ReconnectOptions;

/// Retries are logged once they have lasted this long, which outlasts a failover or a burst of back-pressure.
pub(crate) const WARN_AFTER: Duration = Duration::from_secs(2);
/// The interval at which that warning is repeated.
pub(crate) const WARN_EVERY: Duration = Duration::from_secs(30);

/// Delays that double up to a limit. Each is randomized between half and all of its nominal value.
#[derive(Debug)]
pub(crate) struct Backoff {
    initial_ms: u64,
    max_ms: u64,
    next_ms: u64,
    /// When the current series of errors began.
    refused_since: Option<Instant>,
    give_up_after: Option<Duration>,
}

impl Backoff {
    pub(crate) fn new(options: &ReconnectOptions) -> Self {
        let initial_ms = options.initial_ms.max(1);
        Self {
            initial_ms,
            max_ms: options.max_ms.max(initial_ms),
            next_ms: initial_ms,
            refused_since: None,
            give_up_after: options.give_up_after,
        }
    }

    /// Returns the next delay.
    pub(crate) fn next_wait(&mut self) -> Duration {
        let whole_ms = self.next_ms;
        self.next_ms = whole_ms.saturating_mul(2).min(self.max_ms);
        let half_ms = whole_ms / 2;
        Duration::from_millis(half_ms + random_u64() % (whole_ms - half_ms + 1))
    }

    /// Returns the delay that the broker asks for, or else the next one.
    pub(crate) fn wait_after(&mut self, error: &ServerError) -> Duration {
        match error.retry_after_ms {
            0 => self.next_wait(),
            ms => Duration::from_millis(u64::from(ms)),
        }
    }

    /// Notes an error, and returns whether the series of errors has outlasted the time limit.
    pub(crate) fn is_time_up(&mut self, now: Instant) -> bool {
        let since = *self.refused_since.get_or_insert(now);
        self.give_up_after.is_some_and(|limit| now.duration_since(since) >= limit)
    }

    pub(crate) const fn has_errors(&self) -> bool {
        self.refused_since.is_some()
    }

    /// Ends the series of errors and returns to the initial delay after a success.
    pub(crate) const fn reset(&mut self) {
        self.refused_since = None;
        self.next_ms = self.initial_ms;
    }
}

/// Generates a producer ID: 63 random bits, never 0, which means "not idempotent".
pub(crate) fn random_producer_id() -> u64 {
    (random_u64() >> 1).max(1)
}

/// # Panics
/// If the operating system's RNG fails. A producer ID that collides with another could lose messages.
fn random_u64() -> u64 {
    getrandom::u64().expect("the operating system's random number generator failed")
}

#[cfg(test)]
mod tests {
    use super::{Backoff, random_producer_id};
    use crate::options::ReconnectOptions;

    #[test]
    fn waits_double_up_to_the_limit_and_start_again_after_a_success() {
        let mut backoff = Backoff::new(&ReconnectOptions { initial_ms: 100, max_ms: 350, give_up_after: None });
        for whole_ms in [100, 200, 350, 350] {
            let wait_ms = backoff.next_wait().as_millis();
            assert!((whole_ms / 2..=whole_ms).contains(&wait_ms), "{wait_ms} of {whole_ms}");
        }
        backoff.reset();
        assert!(backoff.next_wait().as_millis() <= 100);
    }

    #[test]
    fn producer_ids_have_63_bits_and_are_never_0() {
        assert!((0..1000).all(|_| (1..1 << 63).contains(&random_producer_id())));
    }
}
