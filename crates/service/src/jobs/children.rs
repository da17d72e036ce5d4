//! Cancels a job with its children, which its saved values name.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use futures_util::future::join_all;
use mortarmq_admin_api::{CanceledChildren, JobState, MessageId};
use mortarmq_calls::{Failure, JobAddress, JobResponse, queries};
use mortarmq_shard::Rule;
use mortarmq_shard::command::JobAction;
use mortarmq_shard::ledger::StartedChildren;
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome};
use serde::Deserialize;

use super::saved::PUBLIC_NAMES;
use super::start::job_ids;
use super::{JOBS_AT_ONCE, confirmed};
use crate::access::login::Caller;
use crate::queue::Queue;

/// The terms on which a job is canceled with its children.
#[derive(Clone, Copy, Debug)]
pub struct TreeCancel {
    pub action: JobAction,
    /// Whether the caller has asked for the children. Otherwise a job without any gets the response of a plain cancel.
    pub is_requested: bool,
    /// No child is canceled after this time.
    pub deadline: Instant,
}

/// The value in which a worker of 0.5.0 has named the children that it published itself.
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
    /// The parent that the child's header must confirm, if only a worker's own value names the child.
    claimed_by: Option<MessageId>,
}

impl Queue {
    /// Cancels a job, then its unfinished children, and theirs. The parent comes first, so that it starts no further child. If it is
    /// canceled already, the request continues with its children.
    ///
    /// # Errors
    /// With the outcome `unknown`, any of them may be canceled. The request is safe to repeat.
    pub async fn cancel_with_children(
        &self,
        caller: &Caller,
        job: JobAddress,
        TreeCancel { action, is_requested, deadline }: TreeCancel,
    ) -> Result<(Position, JobResponse), Failure> {
        let (position, mut response) = self.change_job(caller, job.clone(), action).await?;

        let id = response.view.id.as_deref().and_then(MessageId::parse);
        if let Some(id) = id.filter(|_| response.view.state == JobState::Canceled) {
            let children = self.children_of(id, job).await.map_err(|failure| {
                let message = format!("the job is canceled, but its children are not: {}", failure.message);
                Failure { outcome: Outcome::Unknown, message, ..failure }
            })?;
            if is_requested || !children.is_empty() {
                let waits_for_runs = action == JobAction::Cancel && self.has(Rule::CancelWaitsForRun);
                let action = if waits_for_runs { JobAction::CancelAfterRun } else { action };
                response.is_conflict = false;
                response.view.children = Some(self.cancel_trees(caller, children.into(), action, deadline).await);
            }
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
                    Ok((own, children)) => {
                        counts.canceled += own.canceled;
                        counts.left += own.left;
                        open.extend(children);
                    }
                    Err(failure) => counts.left += u64::from(failure.code != ErrorCode::UnknownJob),
                }
            }
        }
        counts.left += open.len() as u64;
        counts
    }

    /// Returns how the job counts in the response, and the children that are to follow it.
    async fn cancel_child(
        &self,
        caller: &Caller,
        Child { id, claimed_by }: Child,
        action: JobAction,
    ) -> Result<(CanceledChildren, Vec<Child>), Failure> {
        let job = self.find_job(id, None).await?;
        if let Some(parent) = claimed_by
            && !self.names_parent(&job, parent).await?
        {
            return Ok(Default::default());
        }

        let (_, response) = self.change_job(caller, job.clone(), action).await?;
        let own = match response.view.state {
            // A job that has succeeded meant its children to outlive it.
            JobState::Done => return Ok(Default::default()),
            _ if response.view.has_ended() => CanceledChildren { canceled: (!response.is_conflict).into(), left: 0 },
            _ => CanceledChildren { canceled: 0, left: 1 },
        };
        Ok((own, self.children_of(id, job).await?))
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

        let mut children = Vec::new();
        for (_, text) in saved.values.iter().filter(|(name, _)| !PUBLIC_NAMES.contains(&&**name)) {
            if let Some(started) = StartedChildren::decode(text) {
                let ids = job_ids(&self.catalog(), started.topic, started.jobs);
                children.extend(ids.into_iter().map(|id| Child { id, claimed_by: None }));
            } else if text.starts_with('{')
                && let Ok(step) = serde_json::from_str::<ChildrenStep>(text)
                && step.kind == "children"
            {
                let ids = step.ids.iter().filter_map(|id| MessageId::parse(id));
                children.extend(ids.map(|id| Child { id, claimed_by: Some(parent) }));
            }
        }
        Ok(children)
    }
}

/// The header in which a child of 0.5.0 names its parent.
const PARENT_HEADER: &str = "mortarmq-parent";
/// Bounds the memory of one cancel.
const DESCENDANTS_MAX: usize = 1_000_000;
