//! `POST /v1/declarations`: a task worker says that it is alive, and what its code declares.

use bytes::Bytes;
use mortarmq_admin_api::Notice;
use mortarmq_calls::{HEARTBEAT_INTERVAL_MS, Settings};
use mortarmq_service::{AppDeclaration, Phase, TaskDeclaration};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::queue::work::TopicError;
use super::schedules::SetSchedule;
use crate::body::{self, Bounded, RawBody};
use crate::cross_site::names_its_client;
use crate::identify_worker;
use crate::intake::Context;
use crate::parameters::Headers;
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};

/// The tasks of a worker.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeclarationRequest<'a> {
    /// The name of the app, if it has one.
    app: Option<String>,
    /// In up to 200 bytes, the entry module of an app with a name: its workers remove only the tasks that this module has declared.
    /// Without a name, the app's directory: a task that another directory has declared is refused.
    #[serde(default)]
    origin: String,
    /// A random id of this run of the worker, of up to 64 bytes.
    worker: String,
    phase: WorkerPhase,
    /// The number of jobs that the worker can run at once, for `GET /v1/workers`.
    slots: Option<u32>,
    /// The tasks that the worker serves.
    #[serde(borrow)]
    #[schema(value_type = Vec<DeclaredTask>, min_items = 1, max_items = 10000)]
    tasks: Bounded<DeclaredTask<'a>, 10_000>,
    /// The topics of the app's other tasks. They keep their schedules.
    #[schema(value_type = Option<Vec<String>>, max_items = 10000)]
    other_tasks: Option<Bounded<String, 10_000>>,
    /// Leaves all schedules, and the tasks that the worker lacks, as they are.
    #[serde(default)]
    skip_schedules: bool,
    /// Creates the missing topics, and refuses a task whose topic has another preset than `jobs`.
    #[serde(default)]
    create_topics: bool,
}

/// `start` before the first job, `run` at each heartbeat, and `stop` at the end.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum WorkerPhase {
    Start,
    Run,
    Stop,
}

/// A task, as the worker's code has it.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeclaredTask<'a> {
    topic: String,
    /// Where its code is, in up to 200 bytes. A warning tells apps without a name apart by it.
    #[serde(default)]
    source: String,
    /// The settings of its retries, order, fairness and limits.
    #[serde(default)]
    #[schema(value_type = Object)]
    settings: Settings,
    /// Its highest priority. The task is refused if its topic has another, unless that has one partition and no declaration.
    max_priority: Option<u8>,
    /// The schedule named `task`.
    #[serde(borrow)]
    schedule: Option<SetSchedule<'a>>,
    /// Whether the worker receives from the topic's dead-letter topic.
    #[serde(default)]
    on_dead: bool,
    /// Up to 8 KiB for producers that lack the task's code. They read it from the topic.
    #[schema(value_type = Option<Object>)]
    terms: Option<Map<String, Value>>,
}

/// The result of a heartbeat.
#[derive(Serialize, ToSchema)]
struct DeclarationResponse<'a> {
    /// When to send the next one.
    interval_ms: u64,
    /// The lines for the worker's log.
    notices: Vec<Notice>,
    /// The tasks that could not be declared.
    errors: Vec<TopicError<'a>>,
}

/// Declare the tasks of a worker
///
/// Each topic gets the settings and the schedule that its live workers declare, and loses those that only former workers have
/// declared. The request is safe to repeat.
#[utoipa::path(post, path = "/v1/declarations", tag = "queue",
    params(("X-Narad-Client" = String, Header, description = "Names the worker, as `PRODUCT INSTANCE`.")),
    request_body = DeclarationRequest,
    responses((status = 200, description = "The changes and problems.", body = DeclarationResponse)),
)]
pub(crate) async fn declare(node: Context, body: RawBody, Headers(headers): Headers) -> RouteResult {
    if !names_its_client(&headers) {
        return Err(Refusal::parameter("a worker needs a non-empty X-Narad-Client header"));
    }
    let body = body.bytes()?;
    let DeclarationRequest { app, origin, worker, phase, slots, tasks, other_tasks, skip_schedules, create_topics } =
        body::parse(body)?;

    let sender = identify_worker("http", &node.caller, &headers, 0);
    let declaration = AppDeclaration {
        app: app.as_deref(),
        origin: &origin,
        worker: &worker,
        name: &sender.name,
        slots,
        phase: match phase {
            WorkerPhase::Start => Phase::Start,
            WorkerPhase::Run => Phase::Run,
            WorkerPhase::Stop => Phase::Stop,
        },
        tasks: &tasks.0.into_iter().map(|task| task.into_declaration(body)).collect::<Result<Vec<_>, _>>()?,
        other_tasks: &other_tasks.map(|topics| topics.0).unwrap_or_default(),
        skips_schedules: skip_schedules,
        creates_topics: create_topics,
    };
    let declared = Box::pin(node.queue().declare_app(&node.caller, declaration)).await?;

    let errors = declared.errors.iter().map(|(topic, failure)| TopicError::new((topic, failure.clone()))).collect();
    json(&DeclarationResponse { interval_ms: HEARTBEAT_INTERVAL_MS, notices: declared.notices, errors })
}

impl DeclaredTask<'_> {
    fn into_declaration(self, body: &Bytes) -> Result<TaskDeclaration, Refusal> {
        let Self { topic, source, settings, max_priority, schedule, on_dead, terms } = self;
        let schedule = schedule.map(|schedule| schedule.into_parts(body)).transpose()?;
        let terms = terms.map(|terms| Value::Object(terms).to_string()).unwrap_or_default();
        Ok(TaskDeclaration { topic, source, settings, max_priority, schedule, has_on_dead: on_dead, terms })
    }
}
