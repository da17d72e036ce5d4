//! A queue's profile: the properties that a protocol adapter keeps with a topic, in addition to its settings.
//!
//! Apply reads one attribute, `RedriveAllowPolicy`. The other fields change how the topic's queue, the group `default`, behaves.

use std::collections::BTreeMap;

use mortarmq_types::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::outcome::Refusal;
use crate::state::State;
use crate::state::quota::Quota;

/// The profile of one topic. The default is that of a topic without one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Profile {
    /// The number of times that it was stored. In a command, the version that it replaces, which must be the current one.
    pub version: u64,
    /// When anything but its tags last changed. Apply sets it.
    pub changed_at: WallTime,
    /// The adapter's attributes.
    pub attributes: BTreeMap<String, String>,
    /// The user's tags.
    pub tags: BTreeMap<String, String>,
    /// The topic that receives the queue's dead letters. While it cannot, the queue has no attempt limit.
    pub dead_letter_topic: Option<String>,
    /// Whether idempotency keys are kept for exactly [`STRICT_WINDOW_MS`](crate::idempotency::STRICT_WINDOW_MS), whatever the
    /// cluster's window and capacity, and forgotten when the queue is purged.
    pub has_strict_keys: bool,
}

impl Profile {
    /// The only topics that may send their dead letters here; `None` if all may.
    #[must_use]
    pub fn allowed_sources(&self) -> Option<Vec<String>> {
        let policy: Value = serde_json::from_str(self.attributes.get("RedriveAllowPolicy")?).ok()?;
        if policy["redrivePermission"] == "allowAll" {
            return None;
        }

        let arns = policy["sourceQueueArns"].as_array().into_iter().flatten();
        Some(arns.filter_map(|arn| Some(arn.as_str()?.splitn(6, ':').nth(5)?.to_owned())).collect())
    }

    /// Its approximate size in memory, which counts toward [`PROFILE_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        let pairs = self.attributes.iter().chain(&self.tags);
        let pairs: usize = pairs.map(|(name, value)| name.len() + value.len() + PAIR_BYTES).sum();
        pairs + self.dead_letter_topic.as_ref().map_or(0, String::len)
    }
}

impl State {
    /// Checks that one profile can replace another.
    pub(crate) fn check_profile_room(&self, current: &Profile, next: &Profile) -> Result<(), Refusal> {
        if next.bytes() > PROFILE_BYTES_MAX {
            let what = "bytes of attributes and tags per topic";
            return Err(Refusal::CatalogQuota { what, limit: PROFILE_BYTES_MAX });
        }
        self.check_quota(Quota::ProfileBytes, next.bytes().saturating_sub(current.bytes()))
    }
}

/// The attribute that holds a queue's AMQP declaration. All others belong to SQS.
pub const AMQP_ATTRIBUTE: &str = "amqp";

/// The most bytes of one profile.
pub const PROFILE_BYTES_MAX: usize = 128 << 10;
/// The most bytes of all profiles. Every checkpoint contains all of them.
pub(crate) const PROFILES_BYTES_MAX: usize = 32 << 20;

const PAIR_BYTES: usize = 48;
