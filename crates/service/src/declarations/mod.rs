//! The heartbeat of a task worker, which declares its tasks. Each shard's leader names the topics that need a change, and this module
//! requests those changes with the worker's rights. A shard that is down delays only its own.

mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use mortarmq_admin_api::{Notice, WorkerName};
use mortarmq_calls::{
    AdminOperation, DeclareTask, Declared, DeclarerRights, Failure, HeartbeatReply, NewDeclaration, ServedTask,
    Settings, WorkerHeartbeat,
};
use mortarmq_shard::command::Editor;
use mortarmq_shard::declaration::{Declaration, TASK_SCHEDULE};
use mortarmq_shard::names::check_name;
use mortarmq_shard::recurring::Timing;
use mortarmq_shard::{Catalog, Rule};
use mortarmq_types::{ShardId, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::admin::typed;
use crate::messages::Message;
use crate::queue::Queue;
use crate::schedules::{definition, with_zone};
use crate::work::{OfferedTopics, within_patience};

/// What a worker's code says about its tasks.
#[derive(Clone, Copy, Debug)]
pub struct AppDeclaration<'a> {
    /// The name of the app, if it has one.
    pub app: Option<&'a str>,
    /// See [`Declaration::origin`].
    pub origin: &'a str,
    /// Identifies one run of the worker.
    pub worker: &'a str,
    /// The name under which the worker receives jobs.
    pub name: &'a WorkerName,
    /// The number of jobs that the worker can run at once.
    pub slots: Option<u32>,
    pub phase: Phase,
    /// The tasks that the worker serves.
    pub tasks: &'a [TaskDeclaration],
    /// The topics of the app's other tasks.
    pub other_tasks: &'a [String],
    /// Whether the worker leaves all schedules, and the tasks that it lacks, as they are.
    pub skips_schedules: bool,
    /// Whether to create the missing topics, and to refuse those of another preset.
    pub creates_topics: bool,
}

/// The moment in a worker's run at which it declares its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Before its first job.
    Start,
    /// At each heartbeat.
    Run,
    /// After its last job.
    Stop,
}

/// One task of a worker.
#[derive(Clone, Debug)]
pub struct TaskDeclaration {
    /// The name of its topic.
    pub topic: String,
    /// Where its code is.
    pub source: String,
    pub settings: Settings,
    /// The highest priority that its topic must have.
    pub max_priority: Option<u8>,
    pub schedule: Option<(Timing, Message)>,
    /// Whether the worker handles its dead jobs.
    pub has_on_dead: bool,
    /// See [`Declaration::terms`].
    pub terms: String,
}

/// The result of a heartbeat.
#[derive(Debug, Default)]
pub struct AppDeclared {
    /// The lines for the worker's log.
    pub notices: Vec<Notice>,
    /// The topics that could not be declared.
    pub errors: Vec<(String, Failure)>,
}

/// The tasks of one shard.
#[derive(Default)]
struct Part {
    heartbeat: WorkerHeartbeat,
    requests: BTreeMap<TopicIncarnation, DeclareTask>,
}

/// One heartbeat, on its way through the shards.
struct Round<'a> {
    queue: &'a Queue,
    caller: &'a Caller,
    app: AppDeclaration<'a>,
    topics: OfferedTopics,
}

impl Queue {
    /// Records that a worker is alive or stopping, and brings its topics in line with the declarations of the live workers.
    ///
    /// # Errors
    /// If the request is invalid, or no task has succeeded and another node or a later attempt might.
    pub async fn declare_app(&self, caller: &Caller, app: AppDeclaration<'_>) -> Result<AppDeclared, Failure> {
        app.check()?;

        let mut result = AppDeclared::default();
        let topics = self.open_topics(caller, app, &mut result).await;
        let round = Round { queue: self, caller, app, topics };
        let parts = round.split_by_shard(&mut result.errors);

        for declared in join_all(parts.into_iter().map(|(shard, part)| round.serve(shard, part))).await {
            result.notices.extend(declared.notices);
            result.errors.extend(declared.errors);
        }

        let temporary: Vec<_> = result.errors.iter().filter(|(_, failure)| failure.is_temporary()).collect();
        match temporary.first() {
            Some((_, failure)) if temporary.len() == app.tasks.len() => Err(failure.clone()),
            Some(_) | None => Ok(result),
        }
    }
}

impl AppDeclaration<'_> {
    fn check(&self) -> Result<(), Failure> {
        let is_line = |text: &str, most: usize| text.len() <= most && !text.contains(char::is_control);
        let topics: BTreeSet<_> = self.tasks.iter().map(|task| task.topic.to_lowercase()).collect();
        let mut sources = self.tasks.iter().map(|task| task.source.as_str()).chain([self.origin]);

        let problem = if let Some(Err(error)) = self.app.map(check_name) {
            format!("invalid app name: {error}")
        } else if self.worker.is_empty() || !is_line(self.worker, WORKER_BYTES_MAX) {
            format!("worker must have 1 to {WORKER_BYTES_MAX} bytes, and no control character")
        } else if !sources.all(|source| is_line(source, SOURCE_BYTES_MAX)) {
            format!("a source or origin must have at most {SOURCE_BYTES_MAX} bytes, and no control character")
        } else if self.tasks.iter().any(|task| task.terms.len() > TERMS_BYTES_MAX) {
            format!("the terms of a task must have at most {TERMS_BYTES_MAX} bytes")
        } else if topics.is_empty() || topics.len() < self.tasks.len() {
            "tasks must name at least one topic, and each only once, whatever its case".to_owned()
        } else if self.skips_schedules && self.tasks.iter().any(|task| task.schedule.is_some()) {
            "a task cannot have a schedule if schedules are skipped".to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::new(ErrorCode::MalformedPayload, problem))
    }
}

impl Round<'_> {
    fn split_by_shard(&self, errors: &mut Vec<(String, Failure)>) -> BTreeMap<ShardId, Part> {
        let mut parts: BTreeMap<ShardId, Part> = BTreeMap::new();
        let uncreated: BTreeSet<_> = errors.iter().map(|(topic, _)| topic.clone()).collect();
        for task in self.app.tasks.iter().filter(|task| !uncreated.contains(&task.topic)) {
            let found = self.topics.find(self.caller, &task.topic);
            match found.and_then(|found| Ok((found, self.check_topic(task)?, self.new_declaration(task)?))) {
                Ok(((shard, topic), max_priority, declaration)) => {
                    let is_starting = self.app.phase == Phase::Start;
                    let request = DeclareTask { is_starting, max_priority, ..self.request(&task.topic) };
                    parts.entry(shard).or_default().add(topic, request, declaration);
                }
                Err(failure) => errors.push((task.topic.clone(), failure)),
            }
        }

        if parts.is_empty() {
            return parts;
        }

        // A worker may have grants only for the tasks that it serves, so one in the same app is enough to keep a schedule.
        let served = parts.values().flat_map(|part| part.requests.values());
        let prefixes: BTreeSet<_> = served.map(|request| self.prefix_of(&request.topic).to_owned()).collect();
        let others = self.app.other_tasks.iter().filter(|name| prefixes.contains(self.prefix_of(name)));
        for listing in others.filter_map(|name| self.catalog().topic(name)) {
            parts.entry(self.topics.shard_of(listing.id)).or_default().heartbeat.other_tasks.push(listing.id);
        }

        // Any shard can have a task that has left the code.
        if self.removes_orphans()
            && let Some(placement) = self.queue.backend.placement()
        {
            for (shard, _) in placement.shards().iter().filter(|(_, row)| row.is_open) {
                parts.entry(*shard).or_default();
            }
        }
        parts
    }

    async fn serve(&self, shard: ShardId, Part { heartbeat, mut requests }: Part) -> AppDeclared {
        let HeartbeatReply { outdated, orphans, notices } = match self.send_heartbeat(shard, heartbeat).await {
            Ok(reply) => reply,
            Err(failure) => {
                let errors = requests.into_values().map(|request| (request.topic, failure.clone())).collect();
                return AppDeclared { notices: Vec::new(), errors };
            }
        };

        let outdated = BTreeSet::from_iter(outdated);
        requests.retain(|topic, _| self.app.phase == Phase::Start || outdated.contains(topic));
        let mut requests: Vec<_> = requests.into_values().collect();
        if self.removes_orphans() {
            let allowed = orphans.iter().filter(|name| self.topics.find(self.caller, name).is_ok());
            requests.extend(allowed.map(|name| self.request(name)));
        }

        let mut result = AppDeclared { notices, errors: Vec::new() };
        let declare = |request: DeclareTask| async move { (self.declare(request.clone()).await, request) };
        let mut outcomes = stream::iter(requests).map(declare).buffered(DECLARES_AT_ONCE);
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                (Ok(notices), _) => result.notices.extend(notices),
                // The worker has no such task to report on. Its next heartbeat tries again.
                (Err(_), DeclareTask { declaration: None, .. }) => {}
                (Err(failure), request) => result.errors.push((request.topic, failure)),
            }
        }
        result
    }

    async fn send_heartbeat(&self, shard: ShardId, mut heartbeat: WorkerHeartbeat) -> Result<HeartbeatReply, Failure> {
        self.app.worker.clone_into(&mut heartbeat.worker);
        self.app.app.unwrap_or_default().clone_into(&mut heartbeat.app);
        self.app.origin.clone_into(&mut heartbeat.origin);
        heartbeat.name = Some(Box::new(self.app.name.clone()));
        heartbeat.slots = self.app.slots;
        heartbeat.is_stopping = self.app.phase == Phase::Stop;

        let call = self.queue.run_for_worker(AdminOperation::Heartbeat(shard, heartbeat), None);
        let has_other_shards = self.queue.backend.placement().is_some_and(|placement| placement.shards().len() > 1);
        let response = if has_other_shards { within_patience(call).await } else { call.await };
        Ok(typed(response?)?.1)
    }

    async fn declare(&self, mut request: DeclareTask) -> Result<Vec<Notice>, Failure> {
        if let Some(NewDeclaration { schedule: Some(schedule), .. }) = &request.declaration {
            self.queue.check_timing(&request.topic, TASK_SCHEDULE, &schedule.timing).await?;

            let (listing, values) = (self.queue.listing(&request.topic).await?, vec![schedule.value.clone()]);
            request.schema_version = self.queue.validate_against(&request.topic, &listing, values, false).await?;
        }

        let operation = AdminOperation::Declare(request.into());
        let mut tries = 1;
        loop {
            let audit = Audit::from_operation(&self.caller.rights, &operation);
            match self.queue.run_for_worker(operation.clone(), audit).await.and_then(typed::<Declared>) {
                // Another worker was first, and has usually left nothing to change.
                Err(failure) if failure.code == ErrorCode::Backpressure && tries < TRIES_MAX => tries += 1,
                declared => return Ok(declared?.1.notices),
            }
        }
    }

    fn new_declaration(&self, task: &TaskDeclaration) -> Result<NewDeclaration, Failure> {
        let schedule = match &task.schedule {
            Some((timing, message)) => Some(Arc::new(definition(self.caller, with_zone(timing.clone()), message)?)),
            None => None,
        };
        let (source, settings) = (Declaration::source_in(self.app.origin, &task.source), task.settings.clone());
        // They change the declaration's id, so the first heartbeat after an upgrade stores them.
        let terms = if self.queue.has(Rule::TasksStateTerms) { task.terms.clone() } else { String::new() };
        Ok(NewDeclaration { source, settings, schedule, has_on_dead: task.has_on_dead, terms })
    }

    /// A request without a declaration.
    fn request(&self, topic: &str) -> DeclareTask {
        let rights = &self.caller.rights;
        let name = rights.name().unwrap_or_default().to_owned();
        DeclareTask {
            topic: topic.to_owned(),
            app: self.app.app.unwrap_or_default().to_owned(),
            rights: DeclarerRights {
                editor: Editor { name, is_manager: self.caller.manages(self.catalog(), topic) },
                may_create: rights.may(Action::Create, topic),
                may_schedule: rights.may(Action::Produce, topic) && !self.app.skips_schedules,
            },
            ..DeclareTask::default()
        }
    }

    /// The start that the topics of an app share: its name, or else the first part of theirs, as in Django.
    fn prefix_of<'t>(&self, topic: &'t str) -> &'t str {
        let of_app = self.app.app.filter(|app| topic.strip_prefix(app).is_some_and(|rest| rest.starts_with('.')));
        &topic[..of_app.map(str::len).or_else(|| topic.find('.')).unwrap_or(0)]
    }

    const fn removes_orphans(&self) -> bool {
        self.app.app.is_some() && !self.app.skips_schedules
    }

    fn catalog(&self) -> &Catalog {
        &self.topics.catalog
    }
}

impl Part {
    fn add(&mut self, topic: TopicIncarnation, request: DeclareTask, declaration: NewDeclaration) {
        let id = declaration.id(&request.app, &request.rights);
        self.heartbeat.tasks.push(ServedTask { topic, declaration: id, source: declaration.source.clone() });
        self.requests.insert(topic, DeclareTask { declaration: Some(declaration), ..request });
    }
}

const WORKER_BYTES_MAX: usize = 64;
const SOURCE_BYTES_MAX: usize = 200;
const TERMS_BYTES_MAX: usize = 8192;
/// The changes of one request that share a commit.
const DECLARES_AT_ONCE: usize = 64;
const TRIES_MAX: u32 = 5;
