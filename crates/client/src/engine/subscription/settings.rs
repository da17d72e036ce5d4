//! The subscription settings that a consumer sends with every SUB.

use std::time::Duration;

use mortarmq_wire::ops::{StartPolicy, Subscribe};
use serde_json::Value;

use crate::options::ConsumerOptions;

/// The parameters of a subscription.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(super) group: String,
    pub(super) is_exclusive: bool,
    pub(super) options: Vec<u8>,
    pub(super) start: StartPolicy,
    pub(super) credit_count: u16,
    pub(super) credit_bytes: u32,
    pub(super) is_renewing: bool,
    pub(super) heartbeat_every: Duration,
}

impl Settings {
    pub(crate) fn group(&self) -> &str {
        &self.group
    }

    pub(crate) fn new(group: &str, options: ConsumerOptions) -> Self {
        // Invalid JSON is left for the broker to reject.
        let given: Value = serde_json::from_str(&options.options_json).unwrap_or_default();
        Self {
            group: group.to_owned(),
            is_exclusive: given["type"] == "exclusive",
            start: options.start,
            credit_count: options.credit_messages.unwrap_or(Subscribe::GROUP_CREDIT_COUNT),
            credit_bytes: options.credit_bytes.unwrap_or(Subscribe::GROUP_CREDIT_BYTES),
            is_renewing: options.renew,
            heartbeat_every: Duration::from_millis(session_ms(&given) / 3),
            options: options.options_json.into_bytes(),
        }
    }
}

/// The session timeout from the options, or else the shortest that a group can have. The SUB response does not include
/// the group's timeout, and a consumer that heartbeats too rarely loses its leases.
fn session_ms(options: &Value) -> u64 {
    let asked = options["session_ms"].as_u64();
    asked.unwrap_or(SHORTEST_SESSION_MS).clamp(MIN_SESSION_MS, MAX_SESSION_MS)
}

/// The minimum of the group setting `session_ms` (docs/reference/settings.md).
const SHORTEST_SESSION_MS: u64 = 1_000;
/// The lower clamp, which keeps heartbeats from flooding the broker.
const MIN_SESSION_MS: u64 = 300;
/// The upper clamp. Idle connections close after 45 s, so rarer heartbeats would save nothing.
const MAX_SESSION_MS: u64 = 60_000;

#[cfg(test)]
mod tests {
    use super::{SHORTEST_SESSION_MS, Settings};
    use crate::options::ConsumerOptions;

    #[test]
    fn p5_heartbeats_come_often_enough_for_a_group_that_others_have_made() {
        // The SUB response does not include the session timeout. Heartbeats timed for the 10 s default would let the
        // session expire repeatedly in a group with the minimum timeout.
        let every_ms = |options| Settings::new("billing", options).heartbeat_every.as_millis() as u64;
        assert!(2 * every_ms(ConsumerOptions::default()) < SHORTEST_SESSION_MS, "one may be lost");
        let told = ConsumerOptions::default().set("lease_ms", 60_000).set("session_ms", 30_000);
        assert_eq!(every_ms(told), 10_000);
    }
}
