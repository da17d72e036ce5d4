//! The subscription settings that a consumer sends with every SUB.

use std::time::Duration;

use mortarmq_wire::ops::{StartPolicy, Subscribe};

use crate::options::ConsumerOptions;

/// What a SUB says, each time.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(super) group: String,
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
        Self {
            group: group.to_owned(),
            start: options.start,
            credit_count: options.credit_messages.unwrap_or(Subscribe::GROUP_CREDIT_COUNT),
            credit_bytes: options.credit_bytes.unwrap_or(Subscribe::GROUP_CREDIT_BYTES),
            is_renewing: options.renew,
            heartbeat_every: Duration::from_millis(session_ms(&options.options_json) / 3),
            options: options.options_json.into_bytes(),
        }
    }
}

/// The session time that the options ask for. Otherwise the shortest that a group can have: SUB does not tell which one this
/// group was made with, and a member that is heard too rarely loses all it holds. Bad JSON is the broker's to judge.
fn session_ms(options_json: &str) -> u64 {
    let options: Option<serde_json::Value> = serde_json::from_str(options_json).ok();
    let asked = options.and_then(|options| options.get("session_ms")?.as_u64());
    asked.unwrap_or(SHORTEST_SESSION_MS).clamp(MIN_SESSION_MS, MAX_SESSION_MS)
}

/// The lowest value of the group key `session_ms` (docs/reference/operations.md).
const SHORTEST_SESSION_MS: u64 = 1_000;
/// Below this the heartbeats would be a flood.
const MIN_SESSION_MS: u64 = 300;
/// A connection is given up after 45 s of silence, so rarer heartbeats would save nothing.
const MAX_SESSION_MS: u64 = 60_000;

#[cfg(test)]
mod tests {
    use super::{SHORTEST_SESSION_MS, Settings};
    use crate::options::ConsumerOptions;

    #[test]
    fn p5_heartbeats_come_often_enough_for_a_group_that_others_have_made() {
        // SUB's OK does not tell the session time: with heartbeats for the default of 10 s, a group that was made with the
        // shortest one lost this member, and all it held, again and again.
        let every_ms = |options| Settings::new("billing", options).heartbeat_every.as_millis() as u64;
        assert!(2 * every_ms(ConsumerOptions::default()) < SHORTEST_SESSION_MS, "one may be lost");
        let told = ConsumerOptions::default().set("lease_ms", 60_000).set("session_ms", 30_000);
        assert_eq!(every_ms(told), 10_000);
    }
}
