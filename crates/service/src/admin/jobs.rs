//! Cancels and reschedules one job.

use mortarmq_calls::{AdminOperation, Failure, JobAddress, JobChange, JobResponse};
use mortarmq_shard::command::JobAction;
use mortarmq_shard::settings::AGE_MAX_MS;
use mortarmq_types::Position;
use mortarmq_wire::ErrorCode;

use super::typed;
use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::{Caller, forbidden};
use crate::messages::random_id;
use crate::queue::Queue;

impl Queue {
    /// Changes a job, unless the response reports a conflict. The caller must be able to consume the topic, or manage it.
    /// `produce` is not enough: positions are consecutive, so one producer could drop the jobs of all others.
    ///
    /// # Errors
    /// With the outcome `unknown`, the change may have been applied.
    pub async fn change_job(
        &self,
        caller: &Caller,
        job: JobAddress,
        action: JobAction,
    ) -> Result<(Position, JobResponse), Failure> {
        if matches!(action, JobAction::Reschedule { delay_ms } if delay_ms > AGE_MAX_MS) {
            let text = format!("a delay may be at most {AGE_MAX_MS} ms (100 years)");
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        }

        caller.require_visible(&job.topic)?;
        let _slot = self.slots.owners.acquire().await;

        let may_consume = caller.rights.may(Action::Consume, &job.topic);
        if !may_consume {
            self.managed_listing(caller, &job.topic).await.map_err(|failure| match failure.code {
                ErrorCode::Forbidden => forbidden(FORBIDDEN),
                _ => failure,
            })?;
        }

        if !caller.rights.is_admin() {
            caller.check_lock(&*self.current_catalog().await?, &job.topic)?;
        }

        let operation = AdminOperation::Job(JobChange { job, action, request_id: random_id()? });
        let audit = Audit::from_operation(&caller.rights, &operation);
        let (position, mut response) = typed::<Box<JobResponse>>(self.run_operation(operation, audit).await?)?;

        if !may_consume {
            response.view.last_error = None;
        }
        Ok((position, *response))
    }
}

const FORBIDDEN: &str = "changing a job needs the consume grant on this topic, or its ownership, which an admin gives with: \
    mortarmq topics set TOPIC owner=NAME";
