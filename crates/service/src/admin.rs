//! Queries and admin operations: the grant that each needs, and the limits on how many run at once.

use mortarmq_admin_api::{LinkBalance, StatsView, TaskView};
use mortarmq_calls::refusal::unexpected_response;
use mortarmq_calls::{
    AdminOperation, Audience, Call, CallReply, CallResponse, CatalogChange, Failure, FromResponse, Operation, Query,
    QueryReply, QueryResponse, ScheduleSelection, TaskFindings, TaskSelection, TopicSelection, TypedQuery,
    remove_error_texts,
};
use mortarmq_shard::Rule;
use mortarmq_types::Position;
use mortarmq_wire::{ErrorCode, Outcome};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::{Caller, forbidden};
use crate::findings::{hide_in_findings, may_read_errors};
use crate::jobs::hide_texts;
use crate::queue::Queue;
use crate::schedules::hide_messages;

/// Limits on concurrent queries and operations. They are separate, so that one slow kind does not block the others.
pub(crate) struct Slots {
    /// Queries about all topics, whose responses are large and expensive to build.
    surveys: Semaphore,
    /// Other queries. A response may hold 4 MiB of messages.
    queries: Semaphore,
    /// The steps of searches, which wait for one another in their shard.
    searches: Semaphore,
    operations: Semaphore,
    /// The share of `operations` that slow redrives of owners and changes of jobs can occupy, so that an admin can always act.
    pub(crate) owners: Semaphore,
    /// The operations of task workers, which neither wait for an operator nor delay one.
    workers: Semaphore,
}

impl Slots {
    pub(crate) fn new() -> Self {
        Self {
            surveys: Semaphore::new(4),
            queries: Semaphore::new(32),
            searches: Semaphore::new(4),
            operations: Semaphore::new(64),
            owners: Semaphore::new(32),
            workers: Semaphore::new(256),
        }
    }
}

impl Caller {
    /// Removes the rows of the topics and exchanges on which the caller has no grant.
    pub fn hide_in_stats(&self, view: &mut StatsView) {
        view.topics.retain(|topic| self.rights.may_see(&topic.topic));
        view.links.retain(|link| self.sees_link(link));
        view.exchanges.retain(|row| self.rights.may_see(&row.exchange));
    }

    /// A link is part of the description of both its topics.
    fn sees_link(&self, link: &LinkBalance) -> bool {
        self.rights.may_see(&link.parent) || self.rights.may_see(&link.child)
    }
}

impl Queue {
    /// Runs a query. Counters of topics that the caller may not see are left out, and so is consumers' error text unless the
    /// caller may consume. The list of topics is complete, so that the adapter can cut a page before it filters it.
    pub async fn query<Q: TypedQuery>(&self, caller: &Caller, query: Q) -> QueryReply<Q::Response> {
        self.survey(caller, query, false).await
    }

    /// As [`Self::query`]. With `is_partial`, a query about all topics leaves out the shards that have no leader, and is then stale.
    pub async fn survey<Q: TypedQuery>(&self, caller: &Caller, query: Q, is_partial: bool) -> QueryReply<Q::Response> {
        self.checked_query(caller, query.into(), is_partial).await.typed()
    }

    async fn checked_query(&self, caller: &Caller, mut query: Query, is_partial: bool) -> QueryReply {
        self.limit_to_visible(caller, &mut query);
        let allowed = match (query.audience(), query.topic()) {
            (Audience::AnyGrant, None) => Ok(()),
            (Audience::AnyGrant, Some(topic)) => caller.require_visible(topic),
            (Audience::Readers, Some(topic)) => caller.require(Action::Read, topic),
            (Audience::Readers, None) | (Audience::Admins, _) => caller.require_admin(),
        };
        let guarded = query.topic().filter(|_| !is_description(&query)).map(str::to_owned);
        let may_read = query.topic().is_some_and(|topic| caller.rights.may(Action::Read, topic));
        let has_id = matches!(&query, Query::Job(job) if job.is_from_id());
        let hides_workers = matches!(&query, Query::Groups { topic } if !caller.manages(&self.catalog(), topic));

        let run = async {
            allowed?;
            let Some(topic) = guarded else { return Ok(self.run_survey(query, is_partial).await) };

            self.check_lock(caller, &topic).await?;
            let reply = self.run_survey(query, is_partial).await;
            // A query names its topic, and the name may have passed to an exclusive queue in the meantime.
            caller.check_lock(&self.catalog(), &topic)?;
            Ok(reply)
        };
        let refused = |failure| QueryReply { position: Position::default(), is_stale: false, result: Err(failure) };
        let mut reply = run.await.unwrap_or_else(refused);

        match &mut reply.result {
            Ok(QueryResponse::Schedules(list)) => hide_messages(caller, &self.catalog(), &mut list.schedules),
            Ok(QueryResponse::Exchanges(views)) => views.retain(|view| caller.rights.may_see(&view.name)),
            Ok(QueryResponse::Family(names)) => names.retain(|name| caller.rights.may_see(name)),
            Ok(QueryResponse::Shards(view)) if !caller.rights.is_admin() => crate::shards::hide_names(caller, view),
            Ok(QueryResponse::Stats(view)) => caller.hide_in_stats(view),
            Ok(QueryResponse::Balance(view)) => {
                view.paths.retain(|path| caller.rights.may_see(&path.topic));
                view.links.retain(|link| caller.sees_link(link));
                view.exchanges.retain(|row| caller.rights.may_see(&row.exchange));
                view.without_group.retain(|topic| caller.rights.may_see(&topic.topic));
            }
            Ok(QueryResponse::Groups(view)) if hides_workers => {
                for group in &mut view.groups {
                    group.workers.clear();
                }
            }
            Ok(QueryResponse::TaskFindings(TaskFindings { view, .. })) => {
                hide_in_findings(caller, &self.catalog(), view);
            }
            Ok(QueryResponse::Tasks(view)) => {
                let catalog = self.catalog();
                for TaskView { name, error, .. } in &mut view.tasks {
                    error.take_if(|_| !may_read_errors(caller, &catalog, name));
                }
            }
            Ok(QueryResponse::Trace(view)) if !may_read => {
                view.message_id = None;
                remove_error_texts(view);
            }
            Ok(QueryResponse::Job(job)) => hide_texts(caller, &self.catalog(), job, has_id),
            Ok(_) | Err(_) => {}
        }
        reply
    }

    /// Names the topics that a query about all of them may cover, because sums and page tokens cannot be filtered afterwards.
    fn limit_to_visible(&self, caller: &Caller, query: &mut Query) {
        let shows_workers = matches!(query, Query::Workers { .. });
        if let Query::Summary(TopicSelection { visible: selected, .. })
        | Query::Findings { visible: selected }
        | Query::TaskFindings { visible: selected }
        | Query::WaitingParents { visible: selected, .. }
        | Query::Tasks(TaskSelection { name: None, visible: selected, .. })
        | Query::Workers { visible: selected, .. }
        | Query::Schedules(ScheduleSelection { topic: None, visible: selected, .. }) = query
            && !caller.rights.is_admin()
        {
            let catalog = self.catalog();
            let may_see = |name| caller.rights.may_see(name) && (!shows_workers || caller.manages(&catalog, name));
            *selected =
                Some(catalog.topics().filter(|(name, _)| may_see(name)).map(|(_, listing)| listing.id).collect());
        }
    }

    /// Runs an operation, and returns its log position and response once it is applied. It needs the `admin` grant, unless it
    /// names a topic that the caller manages.
    ///
    /// # Errors
    /// With the outcome `unknown`, it may have been applied.
    pub async fn admin<O: Operation>(&self, caller: &Caller, operation: O) -> Result<(Position, O::Response), Failure> {
        typed(self.checked_operation(caller, operation.into()).await?)
    }

    async fn checked_operation(
        &self,
        caller: &Caller,
        mut operation: AdminOperation,
    ) -> Result<(Position, QueryResponse), Failure> {
        let _slot = self.authorize(caller, operation.topic()).await?;
        if let AdminOperation::ChangeTopic { topic, settings } = &mut operation {
            self.authorize_dead_letter_change(caller, topic, settings).await?;
        }
        if let AdminOperation::DeadLetters(selection) = &operation
            && !selection.criteria.is_empty()
        {
            self.require(Rule::Searches)?;
            // The count of a dry run would reveal the contents.
            if selection.criteria.needs_read() {
                caller.require(Action::Read, &selection.topic)?;
            }
        }

        let audit = Audit::from_operation(&caller.rights, &operation);
        self.run_operation(operation, audit).await
    }

    /// Checks that the caller may run an operation, and takes a slot if it does so as an owner.
    async fn authorize(&self, caller: &Caller, topic: Option<&str>) -> Result<Option<SemaphorePermit<'_>>, Failure> {
        let topic = match topic {
            Some(topic) if !caller.rights.is_admin() => topic,
            Some(_) | None => return caller.require_admin().map(|()| None),
        };

        // The wait comes first, so that the check is recent when the operation runs.
        let slot = self.slots.owners.acquire().await.ok();
        match self.managed_listing(&self.refresh(caller).await?, topic).await {
            Ok(_) => Ok(slot),
            Err(failure) if failure.code == ErrorCode::Forbidden => Err(forbidden(
                "admin privileges required, or ownership of this topic and a grant on it, which for a task is consume",
            )),
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn run_query<Q: TypedQuery>(&self, query: Q) -> QueryReply<Q::Response> {
        self.run_survey(query.into(), false).await.typed()
    }

    pub(crate) async fn run_survey(&self, query: Query, is_partial: bool) -> QueryReply {
        let is_survey = matches!(
            query,
            Query::Topics
                | Query::Summary(_)
                | Query::Findings { .. }
                | Query::TaskFindings { .. }
                | Query::Tasks(TaskSelection { name: None, .. })
                | Query::Workers { .. }
                | Query::Stats { topic: None }
                | Query::Balance { topic: None }
        );
        let slots = match query {
            Query::Search(_) => &self.slots.searches,
            _ if is_survey => &self.slots.surveys,
            _ => &self.slots.queries,
        };
        let _slot = slots.acquire().await;

        let submit = |responder| match is_partial {
            true => self.backend.submit_partial(query, responder),
            false => self.backend.submit(Call::Query(query), responder),
        };
        as_query_reply(self.await_reply(submit, Outcome::Refused).await)
    }

    pub(crate) async fn change_catalog(
        &self,
        change: CatalogChange,
        audit: Audit,
    ) -> Result<(Position, QueryResponse), Failure> {
        self.run_operation(AdminOperation::Catalog(change), Some(audit)).await
    }

    pub(crate) async fn run_operation(
        &self,
        operation: AdminOperation,
        audit: Option<Audit>,
    ) -> Result<(Position, QueryResponse), Failure> {
        self.run_in_slot(&self.slots.operations, operation, audit).await
    }

    pub(crate) async fn run_for_worker(
        &self,
        operation: AdminOperation,
        audit: Option<Audit>,
    ) -> Result<(Position, QueryResponse), Failure> {
        self.run_in_slot(&self.slots.workers, operation, audit).await
    }

    async fn run_in_slot(
        &self,
        slots: &Semaphore,
        operation: AdminOperation,
        audit: Option<Audit>,
    ) -> Result<(Position, QueryResponse), Failure> {
        let _slot = slots.acquire().await;
        let reply = as_query_reply(self.call(Call::Admin(operation), Outcome::Unknown).await);

        if let Some(audit) = audit {
            audit.finish(&reply.result, has_changed);
        }
        Ok((reply.position, reply.result?))
    }
}

/// Converts the response to an operation to the type that its caller expects.
pub(crate) fn typed<R: FromResponse>(
    (position, response): (Position, QueryResponse),
) -> Result<(Position, R), Failure> {
    Ok((position, R::from_response(response)?))
}

/// Whether a query about one topic shows only its settings and counters, which a lock does not hide.
const fn is_description(query: &Query) -> bool {
    matches!(
        query,
        Query::Stats { .. }
            | Query::Balance { .. }
            | Query::Topic { .. }
            | Query::Queue { .. }
            | Query::Groups { .. }
            | Query::Demand { .. }
            | Query::Children { .. }
            | Query::Family(_)
            | Query::Schedules(_)
            | Query::DeadLetterProgress { .. }
    )
}

fn has_changed(response: &QueryResponse) -> bool {
    match response {
        QueryResponse::Objections(_) => false,
        QueryResponse::Plan(plan) => plan.id.is_some(),
        QueryResponse::Job(job) => !job.is_conflict,
        QueryResponse::Declared(declared) => declared.has_changed,
        _ => true,
    }
}

pub(crate) fn as_query_reply(CallReply { position, is_stale, result }: CallReply) -> QueryReply {
    let result = result.and_then(|response| match response {
        CallResponse::Query(response) => Ok(*response),
        _ => Err(unexpected_response()),
    });
    QueryReply { position, is_stale, result }
}
