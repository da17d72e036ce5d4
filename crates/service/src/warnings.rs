//! Warnings about requests that are valid, but probably do not do what their caller meant.

use mortarmq_node::{Query, QueryResponse, Settings};
use mortarmq_shard::Setting;

use crate::queue::Queue;

impl Queue {
    /// Warns of the parts of a schema that check nothing. Returns no warning if the validation pool is full.
    pub async fn schema_warnings(&self, document: Option<String>) -> Vec<String> {
        let Some(document) = document else { return Vec::new() };
        self.schemas.run(move || Ok(mortarmq_schema::warnings(&document))).await.unwrap_or_default()
    }

    /// Warns if a topic that was just purged has no group. It checks no grant.
    ///
    /// Creating the queue instead would leave an unread backlog on a topic that only links or other groups will read.
    pub async fn purge_warning(&self, topic: &str) -> Option<String> {
        match self.run_query(Query::Groups { topic: topic.to_owned() }).await.result {
            Ok(QueryResponse::Groups(view)) if view.groups.is_empty() => Some(format!(
                "topic {topic} has no group, so nothing was purged and a new group will receive its messages; to skip \
                 them: mortarmq groups create {topic}/GROUP --tail"
            )),
            Ok(_) | Err(_) => None,
        }
    }
}

/// Warns if the `given` settings leave the backoff's base above its maximum. `current` has the values that apply otherwise, as far as
/// they are known.
#[must_use]
pub fn backoff_warning(given: &Settings, current: &Settings) -> Option<String> {
    let base = Setting::RetryBackoffBaseMs.key();
    let max = Setting::RetryBackoffMaxMs.key();
    if !given.contains_key(base) && !given.contains_key(max) {
        return None;
    }

    let value = |key: &str| given.get(key).or(current.get(key))?.as_u64();
    let base_ms = value(base)?;
    let (max_ms, condition) = match value(max) {
        Some(max_ms) => (max_ms, ""),
        None => (Setting::RetryBackoffMaxMs.default_value(), ", unless another maximum is inherited"),
    };
    (base_ms > max_ms)
        .then(|| format!("{base} ({base_ms}) is above {max}, so a retry waits at most {max_ms} ms{condition}"))
}
