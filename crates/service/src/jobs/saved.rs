//! Reads the values that a job has saved, and cancels the children that they name.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use futures_util::future::join_all;
use mortarmq_admin_api::{CanceledChildren, JobState, MessageId};
use mortarmq_calls::{Failure, JobAddress, JobResponse, QueryReply, SavedValues, queries};
use mortarmq_shard::command::JobAction;
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome};
use serde::Deserialize;

use super::{JOBS_AT_ONCE, confirmed};
use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::Queue;

/// The value that a client saves when a job has enqueued children.
#[derive(Deserialize)]
struct ChildrenStep {
    #[serde(rename = "$step")]
    kind: String,
    ids: Vec<String>,
}

/// A job that the values of another name as its child.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Child {
    id: MessageId,
    parent: MessageId,
}

impl Queue {
    /// The last value of each name that a job has saved, or of one name. A worker skips steps by it, so it is never stale.
    ///
    /// # Errors
    /// Unless the caller may consume. A producer may read `progress` and `waiting_for`.
    pub async fn saved_values(
        &self,
        caller: &Caller,
        job: JobAddress,
        name: Option<String>,
        max_bytes: Option<u64>,
    ) -> Result<QueryReply<SavedValues>, Failure> {
        let is_public = name.as_deref().is_some_and(|name| PUBLIC_NAMES.contains(&name));
        if !(is_public && caller.rights.may(Action::Produce, &job.topic)) {
            caller.require(Action::Consume, &job.topic)?;
        }

        let reply = self.query(caller, queries::Saved { job, name, max_bytes }).await;
        let position = reply.position;
        Ok(QueryReply { position, is_stale: false, result: Ok(confirmed(reply)?) })
    }

    /// Cancels a job, then its unfinished children, and theirs. No child is canceled after `deadline`. The parent comes first, so that it
    /// does not resume, and if it is canceled already, the request continues with its children.
    ///
    /// # Errors
    /// With the outcome `unknown`, any of them may be canceled. The request is safe to repeat.
    pub async fn cancel_with_children(
        &self,
        caller: &Caller,
        job: JobAddress,
        action: JobAction,
        deadline: Instant,
    ) -> Result<(Position, JobResponse), Failure> {
        let (position, mut response) = self.change_job(caller, job.clone(), action).await?;

        let id = response.view.id.as_deref().and_then(MessageId::parse);
        if let Some(id) = id.filter(|_| response.view.state == JobState::Canceled) {
            let children = self.children_of(id, job).await.map_err(|failure| {
                let message = format!("the job is canceled, but its children are not: {}", failure.message);
                Failure { outcome: Outcome::Unknown, message, ..failure }
            })?;
            response.is_conflict = false;
            response.view.children = Some(self.cancel_trees(caller, children.into(), action, deadline).await);
        }
        Ok((position, response))
    }

    async fn cancel_trees(
        &self,
        caller: &Caller,
        mut open: VecDeque<Child>,
        action: JobAction,
        deadline: Instant,
    ) -> CanceledChildren {
        let mut counts = CanceledChildren::default();
        // Values are the workers' own, so they can name a job twice.
        let mut seen = BTreeSet::new();

        while !open.is_empty() && Instant::now() < deadline && open.len() + seen.len() <= DESCENDANTS_MAX {
            let some = open.drain(..open.len().min(JOBS_AT_ONCE)).filter(|child| seen.insert(*child));
            let cancels: Vec<_> = some.map(|child| self.cancel_child(caller, child, action)).collect();
            for result in join_all(cancels).await {
                match result {
                    Ok((is_canceled, children)) => {
                        counts.canceled += u64::from(is_canceled);
                        open.extend(children);
                    }
                    Err(failure) => counts.left += u64::from(failure.code != ErrorCode::UnknownJob),
                }
            }
        }
        counts.left += open.len() as u64;
        counts
    }

    /// Returns whether this request has canceled the job, and the children that are to follow it.
    async fn cancel_child(
        &self,
        caller: &Caller,
        Child { id, parent }: Child,
        action: JobAction,
    ) -> Result<(bool, Vec<Child>), Failure> {
        let job = self.find_job(id, None).await?;
        if !self.names_parent(&job, parent).await? {
            return Ok((false, Vec::new()));
        }

        let (_, response) = self.change_job(caller, job.clone(), action).await?;
        match response.view.state {
            // A job that has succeeded meant its children to outlive it.
            JobState::Done => Ok((false, Vec::new())),
            _ if response.view.has_ended() => Ok((!response.is_conflict, self.children_of(id, job).await?)),
            _ => Err(Failure::new(ErrorCode::JobConflict, "the job is running")),
        }
    }

    /// Whether a job's own record confirms its parent. Otherwise a worker could have an operator cancel any job, by saving its id.
    async fn names_parent(&self, job: &JobAddress, parent: MessageId) -> Result<bool, Failure> {
        let peek = queries::Peek { topic: job.topic.clone(), partition: job.partition, from: job.seq, max: 1 };
        let found = confirmed(self.run_query(peek).await)?.messages;

        if let Some(message) = found.iter().find(|message| message.sequence == job.seq.get()) {
            return Ok(message.headers.iter().any(|(name, id)| name == PARENT_HEADER && id == parent.text().as_str()));
        }
        if confirmed(self.run_query(queries::Job { job: job.clone() }).await)?.view.has_ended() {
            return Ok(false);
        }
        Err(Failure::new(ErrorCode::OffsetGone, "the job's record cannot be read"))
    }

    async fn children_of(&self, parent: MessageId, job: JobAddress) -> Result<Vec<Child>, Failure> {
        let saved = confirmed(self.run_query(queries::Saved { job, name: None, max_bytes: None }).await)?;

        let steps =
            saved.values.iter().filter(|(name, json)| json.starts_with('{') && !PUBLIC_NAMES.contains(&&**name));
        let steps = steps.filter_map(|(_, json)| serde_json::from_str::<ChildrenStep>(json).ok());
        let ids = steps.filter(|step| step.kind == "children").flat_map(|step| step.ids);
        Ok(ids.filter_map(|id| Some(Child { id: MessageId::parse(&id)?, parent })).collect())
    }
}

/// The header in which a child names its parent.
const PARENT_HEADER: &str = "mortarmq-parent";
/// The values that are meant for whoever enqueued the job.
const PUBLIC_NAMES: [&str; 2] = ["progress", "waiting_for"];
/// Bounds the memory of one cancel.
const DESCENDANTS_MAX: usize = 1_000_000;
