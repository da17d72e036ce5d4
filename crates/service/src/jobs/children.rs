//! Cancels the children that a job's saved values name: with the job, or when a retry discards their steps.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mortarmq_admin_api::{CanceledChildren, JobState, MessageId};
use mortarmq_calls::{Failure, JobAddress, JobResponse, SavedValues, queries};
use mortarmq_shard::Rule;
use mortarmq_shard::command::JobAction;
use mortarmq_shard::ledger::StartedChildren;
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome};
use serde::Deserialize;
use tokio::sync::watch;

use super::saved::PUBLIC_NAMES;
use super::{JOBS_AT_ONCE, confirmed};
use crate::access::login::Caller;
use crate::queue::Queue;

/// The terms on which a job is canceled with its children.
#[derive(Clone, Copy, Debug)]
pub struct TreeCancel {
    pub action: JobAction,
    /// Whether the caller has asked for the children. Otherwise a job without any gets the response of a plain cancel.
    pub is_requested: bool,
}

impl TreeCancel {
    /// The time after which a request returns its counts so far. The cancel goes on.
    pub(super) const RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);
}

/// The value in which a worker of 0.5.0 has named the children that it published itself.
#[derive(Deserialize)]
struct ChildrenStep {
    #[serde(rename = "$step")]
    kind: String,
    ids: Vec<String>,
}

/// A job that the values of another name as its child.
#[derive(Clone, Copy)]
struct Child {
    id: MessageId,
    /// The parent that the child's header must confirm, if only a worker's own value names the child.
    claimed_by: Option<MessageId>,
}

type Changed = (Position, JobResponse);

impl Queue {
    /// Cancels a job, then its unfinished children, and theirs. The parent comes first, so that it starts no further child. If it is
    /// canceled already, the request continues with its children. If this node stops first, [another](Self::finish_cancels) does.
    ///
    /// # Errors
    /// With the outcome `unknown`, any of them may be canceled. The request is safe to repeat.
    pub async fn cancel_with_children(
        self: &Arc<Self>,
        caller: &Caller,
        job: JobAddress,
        terms: TreeCancel,
    ) -> Result<Changed, Failure> {
        let (queue, caller) = (Arc::clone(self), caller.clone());
        let cancel = move |report| async move { queue.cancel_tree(&caller, job, terms, &report).await };
        self.run_to_end(cancel).await
    }

    pub(super) async fn cancel_tree(
        &self,
        caller: &Caller,
        job: JobAddress,
        TreeCancel { action, is_requested }: TreeCancel,
        report: &watch::Sender<Option<Changed>>,
    ) -> Result<Changed, Failure> {
        let name = self.has(Rule::ParentsKnowChildren).then(|| caller.rights.name().unwrap_or_default().to_owned());
        let (position, response) = self.submit_change(caller, job.clone(), action, name).await?;
        let children = match response.view.state {
            JobState::Canceled => self.children_of(&response, job.clone()).await.map_err(|failure| {
                let message = format!("the job is canceled, but its children are not yet: {}", failure.message);
                Failure { outcome: Outcome::Unknown, message, ..failure }
            })?,
            _ => Vec::new(),
        };

        let has_counts = response.view.state == JobState::Canceled && (is_requested || !children.is_empty());
        let with_counts = |counts| {
            let mut response = response.clone();
            if has_counts {
                (response.is_conflict, response.view.children) = (false, Some(counts));
            }
            (position, response)
        };
        let on_progress = |counts| _ = report.send_replace(Some(with_counts(counts)));
        let (counts, is_final) = self.cancel_trees(caller, children, action, on_progress).await;

        if response.has_open_cancel && is_final {
            self.close_cancel(job).await;
        }
        Ok(with_counts(counts))
    }

    /// As [`Self::retry_job`], and cancels the children of the steps that it discards, which the job is about to start again.
    ///
    /// # Errors
    /// With the outcome `unknown`, the job may have been redriven.
    pub async fn retry_from_step(
        self: &Arc<Self>,
        caller: &Caller,
        job: JobAddress,
        step: String,
    ) -> Result<Changed, Failure> {
        self.require(Rule::RetryFromStep)?;

        let (queue, caller) = (Arc::clone(self), caller.clone());
        let retry = move |report: watch::Sender<_>| async move {
            let (_, dead) = queue.current_job(&caller, &job).await?;
            let mut discarded = queue.children_of(&dead, job.clone()).await?;
            let retried = queue.retry_job(&caller, job.clone(), Some(&step)).await?;

            if !retried.1.is_conflict && !discarded.is_empty() {
                report.send_replace(Some(retried.clone()));
                let kept = queue.children_of(&dead, job).await.map_err(|failure| {
                    let message = format!("the job was retried, but its old children continue: {}", failure.message);
                    Failure { outcome: Outcome::Unknown, message, ..failure }
                })?;
                let kept = BTreeSet::from_iter(kept.iter().map(|child| child.id));
                discarded.retain(|child| !kept.contains(&child.id));
                queue.cancel_trees(&caller, discarded, JobAction::Cancel, drop).await;
            }
            Ok(retried)
        };
        self.run_to_end(retry).await
    }

    /// Runs a change to its end, even if the caller goes away. If it takes long, its latest report is the response.
    async fn run_to_end<F>(&self, change: impl FnOnce(watch::Sender<Option<Changed>>) -> F) -> Result<Changed, Failure>
    where
        F: Future<Output = Result<Changed, Failure>> + Send + 'static,
    {
        let deadline = Instant::now() + TreeCancel::RESPONSE_TIME_MAX;
        let permit = Arc::clone(&self.tree_changes).acquire_owned().await;
        let (report, mut latest) = watch::channel(None);
        let change = Box::pin(change(report));
        let task = tokio::spawn(async move {
            let _permit = permit;
            change.await
        });

        let overdue = async {
            tokio::time::sleep_until(deadline.into()).await;
            latest.wait_for(Option::is_some).await.ok()?.clone()
        };
        tokio::select! {
            biased;
            result = task => result.unwrap_or_else(|error| {
                Err(Failure { outcome: Outcome::Unknown, ..Failure::new(ErrorCode::Internal, error.to_string()) })
            }),
            Some(changed) = overdue => Ok(changed),
        }
    }

    /// Also returns whether a repeat would reach no further job.
    async fn cancel_trees(
        &self,
        caller: &Caller,
        roots: Vec<Child>,
        action: JobAction,
        on_progress: impl Fn(CanceledChildren),
    ) -> (CanceledChildren, bool) {
        let gives_up_at = Instant::now() + PATIENCE;

        let (mut counts, mut is_final) = (CanceledChildren::default(), true);
        // Values are the workers' own, so they can name a job twice.
        let mut seen = BTreeSet::new();
        let mut open: VecDeque<_> = roots.into_iter().filter(|child| seen.insert(child.id)).collect();
        while !open.is_empty() && seen.len() <= DESCENDANTS_MAX {
            on_progress(CanceledChildren { left: counts.left + open.len() as u64, ..counts });
            let some = Vec::from_iter(open.drain(..open.len().min(JOBS_AT_ONCE)));
            let cancels = Vec::from_iter(some.iter().map(|child| self.cancel_child(caller, *child, action)));

            let mut must_pause = false;
            for (result, child) in join_all(cancels).await.into_iter().zip(&some) {
                match result {
                    Ok((own, children)) => {
                        counts.canceled += own.canceled;
                        counts.left += own.left;
                        open.extend(children.into_iter().filter(|child| seen.insert(child.id)));
                    }
                    Err(failure) if failure.is_temporary() && Instant::now() < gives_up_at => {
                        open.push_back(*child);
                        must_pause = true;
                    }
                    Err(failure) => {
                        counts.left += u64::from(failure.code != ErrorCode::UnknownJob);
                        is_final &= !failure.is_temporary();
                    }
                }
            }
            if must_pause {
                tokio::time::sleep(PAUSE).await;
            }
        }
        (CanceledChildren { left: counts.left + open.len() as u64, ..counts }, is_final)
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

        let first = if self.has(Rule::CancelWaitsForRun) { JobAction::CancelAfterRun } else { action };
        let (_, mut response) = self.change_job(caller, job.clone(), first).await?;
        if first == JobAction::CancelAfterRun && !response.view.has_ended() {
            // It runs in place of a job that it has superseded, and needs its own children for that.
            if response.is_conflict {
                return Ok((CanceledChildren { canceled: 0, left: 1 }, Vec::new()));
            }
            if action == JobAction::CancelRunning {
                (_, response) = self.change_job(caller, job.clone(), action).await?;
            }
        }

        let own = match response.view.state {
            // A job that has succeeded meant its children to outlive it.
            JobState::Done => return Ok(Default::default()),
            _ if response.view.has_ended() => CanceledChildren { canceled: (!response.is_conflict).into(), left: 0 },
            _ => CanceledChildren { canceled: 0, left: 1 },
        };
        Ok((own, self.children_of(&response, job).await?))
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

    /// Those that the broker has linked come first, because a worker's own value may name them again.
    async fn children_of(&self, parent: &JobResponse, job: JobAddress) -> Result<Vec<Child>, Failure> {
        if parent.has_never_run {
            return Ok(Vec::new());
        }

        let mut children = Vec::new();
        let mut before = None;
        loop {
            let query = queries::Saved { job: job.clone(), name: None, max_bytes: Some(PAGE_BYTES), before };
            let saved = confirmed(self.run_query(query).await)?;
            children.splice(..0, self.children_in(parent, &saved).await?);

            before = saved.before;
            if before.is_none() {
                break;
            }
        }
        children.sort_by_key(|child| child.claimed_by.is_some());
        Ok(children)
    }

    async fn children_in(&self, parent: &JobResponse, saved: &SavedValues) -> Result<Vec<Child>, Failure> {
        let steps = saved.values.iter().filter(|(name, _)| !PUBLIC_NAMES.contains(&&**name)).map(|(_, text)| text);

        let mut children = Vec::new();
        for started in steps.clone().chain(&saved.replaced_starts).filter_map(|text| StartedChildren::decode(text)) {
            children.extend(self.ids_of(&started).await?.into_iter().map(|id| Child { id, claimed_by: None }));
        }

        if let claimed_by @ Some(_) = parent.view.id.as_deref().and_then(MessageId::parse) {
            let claims = steps.filter(|text| text.starts_with('{'));
            let claims = claims.filter_map(|text| serde_json::from_str::<ChildrenStep>(text).ok());
            let ids = claims.filter(|step| step.kind == "children").flat_map(|step| step.ids);
            children.extend(ids.filter_map(|id| Some(Child { id: MessageId::parse(&id)?, claimed_by })));
        }
        Ok(children)
    }
}

/// The header in which a child of 0.5.0 names its parent.
const PARENT_HEADER: &str = "mortarmq-parent";
/// The saved values that a cancel reads at once.
const PAGE_BYTES: u64 = 4 << 20;
/// Bounds the memory of one cancel.
const DESCENDANTS_MAX: usize = 1_000_000;
/// The cancels and retries from a step that a node runs at once. Further ones wait.
pub(crate) const TREE_CHANGES_MAX: usize = 256;
/// How long a cancel keeps trying a child whose shard is unavailable, before it leaves its turn to others.
const PATIENCE: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(100);
