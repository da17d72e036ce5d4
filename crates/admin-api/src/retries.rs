//! How long the attempts of a failing message last.

use serde_json::{Map, Value};

/// The sum of the backoffs between a message's first and last attempt under these settings; `None` if attempts are unlimited.
///
/// Jitter shortens each backoff by up to half. The time that consumers hold the message is not included.
#[must_use]
pub fn total_backoff_ms(settings: &Map<String, Value>) -> Option<u64> {
    let retries = settings.get("max_attempts")?.as_u64()?.checked_sub(1)?;
    let max_ms = settings.get("retry_backoff_max_ms")?.as_u64()?;
    let mut next_ms = settings.get("retry_backoff_base_ms")?.as_u64()?.min(max_ms);

    // After this many doublings, every backoff is the same.
    let growing = retries.min(u64::BITS.into());
    let mut total_ms = 0_u64;
    for _ in 0..growing {
        total_ms = total_ms.saturating_add(next_ms);
        next_ms = next_ms.saturating_mul(2).min(max_ms);
    }
    Some(total_ms.saturating_add(next_ms.saturating_mul(retries - growing)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn backoffs_double_up_to_their_maximum() {
        for (attempts, base_ms, max_ms, expected) in [
            (0, 1000, 30_000, None),
            (1, 1000, 30_000, Some(0)),
            (5, 1000, 30_000, Some(15_000)),
            (1000, 1000, 30_000, Some(31_000 + 994 * 30_000)),
            (1000, 0, 30_000, Some(0)),
            (3, 5000, 100, Some(200)),
            (u64::MAX, 1, u64::MAX, Some(u64::MAX)),
        ] {
            let settings =
                json!({"max_attempts": attempts, "retry_backoff_base_ms": base_ms, "retry_backoff_max_ms": max_ms});
            assert_eq!(super::total_backoff_ms(settings.as_object().unwrap()), expected, "{settings}");
        }
    }
}
