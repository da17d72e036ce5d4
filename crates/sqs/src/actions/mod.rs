//! The actions. Each checks its parameters, then the caller's grant, then the queue.

mod attributes;
mod batch;
mod create_queue;
mod list_queues;
mod move_tasks;
mod permissions;
mod queues;
mod receive;
mod send;
mod settle;
mod tags;

use mortarmq_service::Permit;

use crate::error::Error;
use crate::output::Output;
use crate::request::Request;

/// An action of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
pub(crate) enum Action {
    SendMessage,
    SendMessageBatch,
    ReceiveMessage,
    DeleteMessage,
    DeleteMessageBatch,
    ChangeMessageVisibility,
    ChangeMessageVisibilityBatch,
    CreateQueue,
    GetQueueUrl,
    DeleteQueue,
    PurgeQueue,
    ListQueues,
    ListDeadLetterSourceQueues,
    GetQueueAttributes,
    SetQueueAttributes,
    TagQueue,
    UntagQueue,
    ListQueueTags,
    AddPermission,
    RemovePermission,
    StartMessageMoveTask,
    ListMessageMoveTasks,
    CancelMessageMoveTask,
}

impl Action {
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    /// Whether the API defines a result for the action.
    pub(crate) const fn has_output(self) -> bool {
        !matches!(
            self,
            Self::DeleteMessage
                | Self::ChangeMessageVisibility
                | Self::DeleteQueue
                | Self::PurgeQueue
                | Self::SetQueueAttributes
                | Self::TagQueue
                | Self::UntagQueue
                | Self::AddPermission
                | Self::RemovePermission
        )
    }
}

/// Runs an action. A receive returns its share of the caller's limit. Rare actions are boxed, so that the future stays small.
pub(crate) async fn run(action: Action, request: &Request<'_>, output: &mut Output) -> Result<Option<Permit>, Error> {
    match action {
        Action::ReceiveMessage => return receive::run(request, output).await,
        Action::SendMessage => send::one(request, output).await,
        Action::SendMessageBatch => send::batch(request, output).await,
        Action::DeleteMessage => settle::one(request, settle::DELETE).await,
        Action::DeleteMessageBatch => settle::batch(request, settle::DELETE, output).await,
        Action::ChangeMessageVisibility => settle::one(request, settle::CHANGE_VISIBILITY).await,
        Action::ChangeMessageVisibilityBatch => settle::batch(request, settle::CHANGE_VISIBILITY, output).await,
        Action::CreateQueue => Box::pin(create_queue::run(request, output)).await,
        Action::GetQueueUrl => Box::pin(queues::url(request, output)).await,
        Action::DeleteQueue => Box::pin(queues::delete(request)).await,
        Action::PurgeQueue => Box::pin(queues::purge(request)).await,
        Action::ListQueues => Box::pin(list_queues::all(request, output)).await,
        Action::ListDeadLetterSourceQueues => Box::pin(list_queues::sources(request, output)).await,
        Action::GetQueueAttributes => Box::pin(attributes::get(request, output)).await,
        Action::SetQueueAttributes => Box::pin(attributes::set(request)).await,
        Action::TagQueue => Box::pin(tags::add(request)).await,
        Action::UntagQueue => Box::pin(tags::remove(request)).await,
        Action::ListQueueTags => Box::pin(tags::list(request, output)).await,
        Action::AddPermission => Box::pin(permissions::add(request)).await,
        Action::RemovePermission => Box::pin(permissions::remove(request)).await,
        Action::StartMessageMoveTask => Box::pin(move_tasks::start(request, output)).await,
        Action::ListMessageMoveTasks => Box::pin(move_tasks::list(request, output)).await,
        Action::CancelMessageMoveTask => Box::pin(move_tasks::cancel(request, output)).await,
    }?;
    Ok(None)
}
