//! Reads the values that a job has saved.

use mortarmq_calls::{Failure, JobAddress, QueryReply, SavedValues, queries};
use mortarmq_shard::ledger::{PROGRESS, StartedChildren};
use serde_json::json;

use super::{confirmed, require_producer_or_reader};
use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// The last value of each name that a job has saved, or of one name. A worker skips steps by it, so it is never stale.
    ///
    /// # Errors
    /// Unless the caller may read. A producer that has the job's id may read `progress` and `waiting_for`.
    pub async fn saved_values(
        &self,
        caller: &Caller,
        query: queries::Saved,
    ) -> Result<QueryReply<SavedValues>, Failure> {
        if query.name.as_deref().is_some_and(|name| PUBLIC_NAMES.contains(&name)) {
            require_producer_or_reader(caller, &query.job)?;
        } else {
            caller.require(Action::Read, &query.job.topic)?;
        }

        let reply = self.query(caller, query).await;
        let position = reply.position;
        let mut saved = confirmed(reply)?;
        for (_, text) in &mut saved.values {
            if let Some(started) = StartedChildren::decode(text) {
                *text = self.to_json(&started).await?;
            }
        }
        Ok(QueryReply { position, is_stale: false, result: Ok(saved) })
    }

    async fn to_json(&self, started: &StartedChildren<'_>) -> Result<String, Failure> {
        let mut value = json!({"$step": "children", "ids": self.ids_of(started).await?});
        if !started.digest.is_empty() {
            value["digest"] = started.digest.into();
        }
        Ok(value.to_string())
    }
}

/// The query for a job's value of one name.
pub(super) fn named(job: JobAddress, name: &str) -> queries::Saved {
    queries::Saved { job, name: Some(name.to_owned()), max_bytes: None, before: None }
}

pub(super) const WAITING_FOR: &str = "waiting_for";
/// The values that are meant for whoever enqueued the job.
pub(super) const PUBLIC_NAMES: [&str; 2] = [PROGRESS, WAITING_FOR];
