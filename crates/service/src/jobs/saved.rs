//! Reads the values that a job has saved.

use mortarmq_calls::{Failure, JobAddress, QueryReply, SavedValues, queries};
use mortarmq_shard::ledger::StartedChildren;
use serde_json::json;

use super::confirmed;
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
        job: JobAddress,
        name: Option<String>,
        max_bytes: Option<u64>,
    ) -> Result<QueryReply<SavedValues>, Failure> {
        let is_public = name.as_deref().is_some_and(|name| PUBLIC_NAMES.contains(&name));
        if !(is_public && job.is_from_id() && caller.rights.may(Action::Produce, &job.topic)) {
            caller.require(Action::Read, &job.topic)?;
        }

        let reply = self.query(caller, queries::Saved { job, name, max_bytes }).await;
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

pub(super) const PROGRESS: &str = "progress";
pub(super) const WAITING_FOR: &str = "waiting_for";
/// The values that are meant for whoever enqueued the job.
pub(super) const PUBLIC_NAMES: [&str; 2] = [PROGRESS, WAITING_FOR];
