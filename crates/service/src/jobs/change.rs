//! Cancels, reschedules, retries and purges one job.
//!
//! The caller must be able to consume the topic, or manage it. `produce` is not enough: positions are consecutive, so one producer
//! could drop the jobs of all others.

use mortarmq_admin_api::DeadLetterCounts;
use mortarmq_calls::refusal::back_pressure;
use mortarmq_calls::{AdminOperation, Failure, JobAddress, JobChange, JobResponse, queries};
use mortarmq_shard::command::{JobAction, Rewind};
use mortarmq_shard::{DeadLetterCode, Rule, Times};
use mortarmq_types::{Position, Seq};
use mortarmq_wire::{ErrorCode, Outcome};
use tokio::sync::SemaphorePermit;

use super::{confirmed, hide_texts};
use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::{Caller, forbidden};
use crate::admin::typed;
use crate::messages::{check_times, random_id};
use crate::queue::Queue;

/// What happens to the dead letter of a job.
#[derive(Clone, Copy)]
enum DeadJobChange<'a> {
    Retry { from_step: Option<&'a str> },
    Purge,
}

impl Queue {
    /// Changes a job, unless the response reports a conflict.
    ///
    /// # Errors
    /// With the outcome `unknown`, the change may have been applied.
    pub async fn change_job(
        &self,
        caller: &Caller,
        job: JobAddress,
        action: JobAction,
    ) -> Result<(Position, JobResponse), Failure> {
        self.submit_change(caller, job, action, None).await
    }

    /// As [`Self::change_job`], with the `tree_caller` of [`JobChange`].
    pub(super) async fn submit_change(
        &self,
        caller: &Caller,
        job: JobAddress,
        action: JobAction,
        tree_caller: Option<String>,
    ) -> Result<(Position, JobResponse), Failure> {
        if let JobAction::Reschedule { delay_ms } = action {
            check_times(Times { delay_ms, ttl_ms: 0 })?;
        }
        let _slot = self.authorize_job_change(caller, &job.topic).await?;

        let has_id = job.is_from_id();
        let operation = AdminOperation::Job(JobChange { job, action, request_id: random_id()?, tree_caller });
        let audit = Audit::from_operation(&caller.rights, &operation);
        let (position, mut response) = typed::<Box<JobResponse>>(self.run_operation(operation, audit).await?)?;

        hide_texts(caller, &self.catalog(), &mut response, has_id);
        Ok((position, *response))
    }

    /// Redrives the dead letter of a job. The response reports a conflict if the job is not dead, or its dead letter is gone.
    /// With `from_step`, the same commit hides the first live save of that name and all later saves.
    ///
    /// # Errors
    /// With the outcome `unknown`, the job may have been redriven.
    pub async fn retry_job(
        &self,
        caller: &Caller,
        job: JobAddress,
        from_step: Option<&str>,
    ) -> Result<(Position, JobResponse), Failure> {
        self.settle_dead(caller, job, DeadJobChange::Retry { from_step }).await
    }

    /// Drops the dead letter of a job. The response reports a conflict as that of [`Self::retry_job`] does.
    ///
    /// # Errors
    /// With the outcome `unknown`, the job may have been purged.
    pub async fn purge_job(&self, caller: &Caller, job: JobAddress) -> Result<(Position, JobResponse), Failure> {
        self.require(Rule::Searches)?;
        self.settle_dead(caller, job, DeadJobChange::Purge).await
    }

    async fn settle_dead(
        &self,
        caller: &Caller,
        job: JobAddress,
        change: DeadJobChange<'_>,
    ) -> Result<(Position, JobResponse), Failure> {
        let has_id = job.is_from_id();
        let (position, mut response) = self.settle_dead_letter(caller, job, change).await?;

        hide_texts(caller, &self.catalog(), &mut response, has_id);
        Ok((position, response))
    }

    async fn settle_dead_letter(
        &self,
        caller: &Caller,
        mut job: JobAddress,
        change: DeadJobChange<'_>,
    ) -> Result<(Position, JobResponse), Failure> {
        let _slot = self.authorize_job_change(caller, &job.topic).await?;
        // The dead letter's sequence must not reach a later topic of the same name.
        if job.incarnation.is_none() {
            job.incarnation = Some(self.current_listing(&job.topic).await?.id);
        }

        let (position, before) = self.current_job(caller, &job).await?;
        let Some(dead_letter) = before.view.dead_letter.as_ref().map(|at| Seq::new(at.sequence)) else {
            return Ok((position, JobResponse { is_conflict: true, ..before }));
        };

        job.group = Some(before.view.group);
        // The count follows the status: if the job runs and saves after it, this dead letter is settled, and the redrive is refused.
        let (operation, past) = match change {
            DeadJobChange::Retry { from_step } => {
                let rewind = match from_step {
                    Some(step) => Some(self.rewind_to(&job, step).await?),
                    None => None,
                };
                (AdminOperation::RetryJob { job: job.clone(), dead_letter, rewind }, "retried")
            }
            DeadJobChange::Purge => (AdminOperation::PurgeJob { job: job.clone(), dead_letter }, "purged"),
        };
        let audit = Audit::from_operation(&caller.rights, &operation);
        let (_, counts) = typed::<DeadLetterCounts>(self.run_operation(operation, audit).await?)?;

        let was_refused = |code: DeadLetterCode| counts.refused.contains_key(code.word());
        if was_refused(DeadLetterCode::Full) || was_refused(DeadLetterCode::Repositioning) {
            return Err(back_pressure("the group is full, or being purged or moved; nothing was changed: retry later"));
        }

        match self.current_job(caller, &job).await {
            Ok((position, after)) => Ok((position, JobResponse { is_conflict: counts.done == 0, ..after })),
            Err(failure) if counts.done > 0 => {
                let message = format!("the job was {past}, but its status is unavailable: {}", failure.message);
                Err(Failure { outcome: Outcome::Unknown, message, ..failure })
            }
            Err(failure) => Err(failure),
        }
    }

    /// Counts the saves that a retry from a step hides.
    async fn rewind_to(&self, job: &JobAddress, step: &str) -> Result<Rewind, Failure> {
        let named = super::saved::named(job.clone(), step);
        if let Some(saves) = confirmed(self.run_query(named).await)?.saves_since {
            return Ok(Rewind { step: step.to_owned(), saves });
        }

        let newest = queries::Saved { job: job.clone(), name: None, max_bytes: Some(LISTED_BYTES_MAX), before: None };
        let saved = confirmed(self.run_query(newest).await)?;
        let older = saved.values.len().saturating_sub(LISTED_NAMES_MAX);
        let names = Vec::from_iter(saved.values[older..].iter().map(|(name, _)| format!("{name:?}"))).join(", ");
        let known = match (names.is_empty(), older > 0 || saved.before.is_some()) {
            (true, _) => "it has no saved values, so retry it without a step".to_owned(),
            (false, true) => format!("its latest saved names are {names}"),
            (false, false) => format!("its saved names are {names}"),
        };
        let text = format!("the job has not saved a step {step:?}; nothing was changed: {known}");
        Err(Failure::new(ErrorCode::MalformedPayload, text))
    }

    pub(super) async fn current_job(
        &self,
        caller: &Caller,
        job: &JobAddress,
    ) -> Result<(Position, JobResponse), Failure> {
        let reply = self.query(caller, queries::Job { job: job.clone() }).await;
        Ok((reply.position, *confirmed(reply)?))
    }

    /// Checks the caller's rights, and returns its share of the operations.
    async fn authorize_job_change(&self, caller: &Caller, topic: &str) -> Result<Option<SemaphorePermit<'_>>, Failure> {
        caller.require_visible(topic)?;
        let slot = self.slots.owners.acquire().await.ok();

        if !caller.rights.may(Action::Consume, topic) {
            self.managed_listing(caller, topic).await.map_err(|failure| match failure.code {
                ErrorCode::Forbidden => forbidden(FORBIDDEN),
                _ => failure,
            })?;
        }

        if !caller.rights.is_admin() {
            caller.check_lock(&*self.current_catalog().await?, topic)?;
        }
        Ok(slot)
    }
}

/// The names that an error lists, and the size of the values that are read for that.
const LISTED_NAMES_MAX: usize = 30;
const LISTED_BYTES_MAX: u64 = 4 << 20;
const FORBIDDEN: &str = "changing a job needs the consume grant on this topic, or its ownership, which an admin gives with: \
    mortarmq topics set TOPIC owner=NAME";
