//! `GET /v1/tasks`, `GET /v1/tasks/{task}` and `GET /v1/workers`.

use mortarmq_admin_api::{Committed, TaskHistory, TaskOrder, TaskView, TasksView, WorkersView};
use mortarmq_calls::TaskSelection;
use mortarmq_service::{Window, WorkerSelection};
use mortarmq_shard::names::NAME_MAX_BYTES;
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{Partial, RouteResult, committed, marked};

/// A task with its history.
#[derive(Serialize, ToSchema)]
struct TaskDetails {
    #[serde(flatten)]
    task: TaskView,
    /// Its last hours.
    history: TaskHistory,
}

/// The page of a list.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only documents the parameters")]
struct Offsets {
    /// The number of items to skip.
    offset: Option<u32>,
    /// At most 1000; 0 for only the totals.
    limit: Option<u32>,
}

/// List tasks
#[utoipa::path(get, path = "/v1/tasks", tag = "jobs",
    params(
        Partial,
        ("search" = Option<String>, Query, description = "Selects the tasks whose name or app contains this text, in any case."),
        ("sort" = inline(Option<TaskOrder>), Query),
        ("history" = Option<bool>, Query, description = "Adds the history of all selected tasks together."),
        Offsets,
    ),
    responses((status = 200, description = "The totals and one page.", body = Committed<TasksView>)),
)]
pub(crate) async fn list_tasks(node: Context, parameters: Parameters) -> RouteResult {
    let order = parameters.text("sort")?.map(|word| word.parse()).transpose();
    let order = order.map_err(|_| Refusal::parameter(ORDERS))?.unwrap_or_default();
    let selection = TaskSelection {
        search: search_of(&parameters)?,
        order,
        includes_history: parameters.flag("history")?,
        ..TaskSelection::default()
    };

    let (mark, view) = marked(node.queue().tasks(&node.caller, selection, window_of(&parameters)?).await)?;
    mark.json(&committed(mark.position, view))
}

/// Describe a task
#[utoipa::path(get, path = "/v1/tasks/{task}", tag = "jobs",
    responses((status = 200, description = "The task and its last hours.", body = Committed<TaskDetails>)),
)]
pub(crate) async fn describe_task(node: Context, Segments(name): Segments<String>) -> RouteResult {
    let selection = TaskSelection { name: Some(name), includes_history: true, ..TaskSelection::default() };
    let window = Window { offset: 0, limit: 1, is_partial: false };

    let (mark, mut view) = marked(node.queue().tasks(&node.caller, selection, window).await)?;
    let task =
        view.tasks.pop().ok_or_else(|| Refusal::internal("the leader has counted the task, but not listed it"))?;
    mark.json(&committed(mark.position, TaskDetails { task, history: view.history.unwrap_or_default() }))
}

/// List task workers
#[utoipa::path(get, path = "/v1/workers", tag = "jobs",
    params(
        Partial,
        ("search" = Option<String>, Query, description = "Selects the workers whose host or app contains this text, in any case."),
        ("task" = Option<String>, Query, description = "Selects the workers that serve this task."),
        Offsets,
    ),
    responses((status = 200, description = "The live workers of the tasks that the caller manages.", body = Committed<WorkersView>)),
)]
pub(crate) async fn list_workers(node: Context, parameters: Parameters) -> RouteResult {
    let task = parameters.text("task")?.filter(|task| !task.is_empty());
    let selection = WorkerSelection { search: search_of(&parameters)?, task };

    let (mark, view) = marked(node.queue().workers(&node.caller, selection, window_of(&parameters)?).await)?;
    mark.json(&committed(mark.position, view))
}

/// The parameter `search`.
pub(super) fn search_of(parameters: &Parameters) -> Result<String, Refusal> {
    let search = parameters.text("search")?.unwrap_or_default();
    if search.len() > NAME_MAX_BYTES {
        return Err(Refusal::parameter(format!("search is longer than a name can be ({NAME_MAX_BYTES} bytes)")));
    }
    Ok(search)
}

/// The parameters `offset`, `limit` and `partial`.
pub(super) fn window_of(parameters: &Parameters) -> Result<Window, Refusal> {
    let count = |number| usize::try_from(number).expect("the range fits in 32 bits");
    Ok(Window {
        offset: parameters.number("offset", 0..=u64::from(u32::MAX))?.map_or(0, count),
        limit: parameters.number("limit", 0..=LIMIT_MAX)?.map_or(LIMIT_DEFAULT, count),
        is_partial: parameters.flag("partial")?,
    })
}

const ORDERS: &str = "sort must be name, attention, pending, running, retrying, dead, failures, run_time or wait_time";
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: u64 = 1000;
