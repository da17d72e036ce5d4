//! `StartMessageMoveTask`, `ListMessageMoveTasks` and `CancelMessageMoveTask`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mortarmq_calls::Failure;
use mortarmq_shard::{Catalog, MoveTask, MoveTaskFault, MoveTaskStatus};
use serde::{Deserialize, Serialize};

use crate::api::Api;
use crate::error::{Code, Error};
use crate::names::{in_arn, is_fifo, is_queue};
use crate::output::{Names, Output};
use crate::request::Request;
use crate::text::quoted;

/// A `TaskHandle` is this structure as JSON in base64, as it is at Amazon.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskHandle {
    task_id: String,
    source_arn: String,
}

pub(super) async fn start(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let (input, service) = (&request.input, request.service());
    let source = in_arn(input.required("SourceArn")?)?;
    let destination = input.text("DestinationArn")?.filter(|arn| !arn.is_empty()).map(in_arn).transpose()?;
    let rate = input.number("MaxNumberOfMessagesPerSecond", 1..=500)?;
    require_source(request, source).await?;
    let catalog = service.current_catalog().await?;
    let require = |name| catalog.topic(name).filter(|_| is_queue(name)).ok_or_else(|| no_queue(name));
    if catalog.dead_letter_sources(source).next().is_none() {
        return Err(Error::invalid("the source must be the dead-letter queue of another queue"));
    }
    if let Some(destination) = destination {
        request.caller.require_visible(destination)?;
        require(destination)?;
        if is_fifo(destination) != is_fifo(source) {
            return Err(Error::invalid("the destination must be a FIFO queue exactly if the source is one"));
        }
    }
    let id = service.start_move_task(&request.caller, source, destination, rate).await.map_err(about(source))?;
    output.text("TaskHandle", &handle(request.api, source, id));
    Ok(())
}

pub(super) async fn list(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let source = in_arn(request.input.required("SourceArn")?)?;
    let count = request.input.number("MaxResults", 1..=10)?.unwrap_or(1) as usize;
    require_source(request, source).await?;
    let tasks = request.service().describe_queue(&request.caller, source).await.map_err(about(source))?.moves;
    // A handle depends on the lineage, which must be as new as its task.
    request.service().current_catalog().await?;
    if !tasks.is_empty() {
        let names = Names { json: "Results", xml: "ListMessageMoveTasksResultEntry" };
        output.list(names, tasks.iter().take(count), |output, task| {
            output.structure(|output| write_task(output, request.api, source, task));
        });
    }
    Ok(())
}

pub(super) async fn cancel(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let json = STANDARD.decode(request.input.required("TaskHandle")?).ok();
    let handle = json.and_then(|json| serde_json::from_slice(&json).ok());
    let TaskHandle { task_id, source_arn } = handle.ok_or_else(|| Error::invalid("TaskHandle is malformed"))?;
    let source = in_arn(&source_arn)?;
    require_source(request, source).await?;
    let no_task = || Error::new(Code::ResourceNotFoundException, "the task does not exist or is no longer running");
    let id = task_id.split('-').next().and_then(|id| id.parse().ok()).ok_or_else(no_task)?;
    if task_id != salted(&*request.service().current_catalog().await?, id) {
        return Err(no_task());
    }

    let moved = request.service().cancel_move_task(&request.caller, source, id).await.map_err(about(source))?;
    output.literal("ApproximateNumberOfMessagesMoved", moved.ok_or_else(no_task)?);
    Ok(())
}

fn write_task(output: &mut Output, api: &Api, source: &str, task: &MoveTask) {
    let (status, failure) = match task.status {
        MoveTaskStatus::Running => {
            output.text("TaskHandle", &handle(api, source, task.id));
            ("RUNNING", None)
        }
        MoveTaskStatus::Completed => ("COMPLETED", None),
        MoveTaskStatus::Canceled => ("CANCELLED", None),
        MoveTaskStatus::Failed(MoveTaskFault::DestinationGone) => ("FAILED", Some(Code::NonExistentQueue.name())),
        MoveTaskStatus::Failed(MoveTaskFault::UnknownOrigin) => ("FAILED", Some("CouldNotDetermineMessageSource")),
        MoveTaskStatus::Failed(MoveTaskFault::Rejected) => ("FAILED", Some(Code::InvalidParameterValue.name())),
        MoveTaskStatus::Failed(MoveTaskFault::Unreadable) => ("FAILED", Some(Code::InternalError.name())),
    };
    output.text("Status", status);
    output.text("SourceArn", &api.arn(source));
    output.optional("DestinationArn", task.destination.as_deref().map(|name| api.arn(name)).as_deref());
    if let Some(rate) = task.rate {
        output.literal("MaxNumberOfMessagesPerSecond", rate);
    }
    output.literal("ApproximateNumberOfMessagesMoved", task.moved);
    output.literal("ApproximateNumberOfMessagesToMove", task.to_move);
    output.optional("FailureReason", failure);
    output.literal("StartedTimestamp", task.started_at.get());
}

fn handle(api: &Api, source: &str, id: u64) -> String {
    let handle = TaskHandle { task_id: salted(&api.queue.catalog(), id), source_arn: api.arn(source) };
    STANDARD.encode(serde_json::to_vec(&handle).expect("strings always serialize"))
}

/// A task's id in a form that no task of another cluster has.
fn salted(catalog: &Catalog, id: u64) -> String {
    match catalog.lineage.task_salt(id) {
        0 => id.to_string(),
        salt => format!("{id}-{salt:016x}"),
    }
}

async fn require_source(request: &Request<'_>, source: &str) -> Result<(), Error> {
    request.service().managed_listing(&request.caller, source).await.map_err(about(source))?;
    if is_queue(source) { Ok(()) } else { Err(no_queue(source)) }
}

/// Converts a failure. These actions have their own code for a missing queue.
fn about(queue: &str) -> impl Fn(Failure) -> Error {
    move |failure| match Error::from(failure) {
        Error { code: Code::NonExistentQueue, .. } => no_queue(queue),
        other => other,
    }
}

fn no_queue(name: &str) -> Error {
    Error::new(Code::ResourceNotFoundException, format!("the queue {} does not exist", quoted(name)))
}
