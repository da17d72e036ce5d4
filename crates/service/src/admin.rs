//! Queries and admin operations: the grant that each needs, and the limits on how many run at once.

use mortarmq_admin_api::{LinkBalance, TraceEvent};
use mortarmq_node::{
    AdminOperation, Call, CallReply, CallResponse, Failure, Outcome, Query, QueryReply, QueryResponse,
};
use mortarmq_types::Position;
use tokio::sync::Semaphore;

use crate::access::Action;
use crate::login::{Caller, forbidden};
use crate::queue::{Queue, mismatch};

/// Limits on concurrent queries and operations. They are separate, so that one slow kind does not block the others.
pub(crate) struct Slots {
    /// Queries about all topics, whose responses are large and expensive to build.
    surveys: Semaphore,
    /// Other queries. A response may hold 4 MiB of messages.
    queries: Semaphore,
    operations: Semaphore,
}

impl Slots {
    pub(crate) fn new() -> Self {
        Self { surveys: Semaphore::new(4), queries: Semaphore::new(32), operations: Semaphore::new(64) }
    }
}

impl Queue {
    /// Runs a query. Counters of topics that the caller may not see are left out, and so is consumers' error text unless the
    /// caller may consume. The list of topics is complete, so that the adapter can cut a page before it applies [`Caller::may_see`].
    pub async fn query(&self, caller: &Caller, mut query: Query) -> QueryReply {
        // Sums cannot be filtered afterwards.
        if let Query::Summary(selection) = &mut query
            && !caller.rights.is_admin()
        {
            let catalog = self.catalog();
            let visible = catalog.topics().filter(|(name, _)| caller.may_see(&catalog, name));
            selection.visible = Some(visible.map(|(_, listing)| listing.id).collect());
        }
        let allowed = match (&query, query.topic()) {
            (Query::Peek { topic, .. } | Query::DeadLetters { topic, .. }, _) => caller.require(Action::Consume, topic),
            (Query::Defaults, _) => caller.require_admin(),
            (_, Some(topic)) => self.require_visible(caller, topic),
            (_, None) => Ok(()),
        };
        let may_consume = query.topic().is_some_and(|topic| caller.rights.may(Action::Consume, topic));
        let mut reply = match allowed {
            Ok(()) => self.run_query(query).await,
            Err(failure) => QueryReply { position: Position::default(), is_stale: false, result: Err(failure) },
        };
        let catalog = self.catalog();
        // A link is part of the description of both its topics.
        let is_visible =
            |link: &LinkBalance| [&link.parent, &link.child].iter().any(|end| caller.may_see(&catalog, end));
        match &mut reply.result {
            Ok(QueryResponse::Stats(view)) => {
                view.topics.retain(|topic| caller.may_see(&catalog, &topic.topic));
                view.links.retain(is_visible);
            }
            Ok(QueryResponse::Balance(view)) => {
                view.paths.retain(|path| caller.may_see(&catalog, &path.topic));
                view.links.retain(is_visible);
                view.without_group.retain(|topic| caller.may_see(&catalog, &topic.topic));
            }
            Ok(QueryResponse::Trace(view)) if !may_consume => view.events.iter_mut().for_each(remove_error_text),
            Ok(_) | Err(_) => {}
        }
        reply
    }

    /// Runs an operation that needs the `admin` grant, and returns its log position and response once it is applied.
    ///
    /// # Errors
    /// With the outcome `unknown`, it may have been applied.
    pub async fn admin(
        &self,
        caller: &Caller,
        operation: AdminOperation,
    ) -> Result<(Position, QueryResponse), Failure> {
        caller.require_admin()?;
        self.run_operation(operation).await
    }

    pub(crate) fn require_visible(&self, caller: &Caller, topic: &str) -> Result<(), Failure> {
        if caller.may_see(&self.catalog(), topic) { Ok(()) } else { Err(forbidden("no grant on this topic")) }
    }

    pub(crate) async fn run_query(&self, query: Query) -> QueryReply {
        let is_survey = matches!(
            query,
            Query::Topics | Query::Summary(_) | Query::Stats { topic: None } | Query::Balance { topic: None }
        );
        let _slot = if is_survey { &self.slots.surveys } else { &self.slots.queries }.acquire().await;
        as_query_reply(self.call(Call::Query(query), Outcome::Refused).await)
    }

    pub(crate) async fn run_operation(&self, operation: AdminOperation) -> Result<(Position, QueryResponse), Failure> {
        let _slot = self.slots.operations.acquire().await;
        let reply = as_query_reply(self.call(Call::Admin(operation), Outcome::Unknown).await);
        Ok((reply.position, reply.result?))
    }
}

/// Removes a consumer's error text, which often quotes the message.
fn remove_error_text(event: &mut TraceEvent) {
    match event.stage.as_str() {
        "lease_ended" => event.detail.clear(),
        // The location of the dead letter comes first, then a colon and the error text.
        "dead" => event.detail.truncate(event.detail.find(':').unwrap_or(event.detail.len())),
        _ => {}
    }
}

fn as_query_reply(CallReply { position, is_stale, result }: CallReply) -> QueryReply {
    let result = result.and_then(|response| match response {
        CallResponse::Query(response) => Ok(*response),
        _ => Err(mismatch()),
    });
    QueryReply { position, is_stale, result }
}
