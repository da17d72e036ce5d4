//! Keeps each task's topic in line with the code of its live workers.
//!
//! A heartbeat only finds the topics that need a change. The service then asks for each change with the worker's rights, so nothing
//! changes while no worker runs.

mod plan;

use mortarmq_admin_api::{Notice, NoticeLevel};
use mortarmq_calls::refusal::{not_leader, unknown_topic};
use mortarmq_calls::{DeclareTask, Declared, Failure, HeartbeatReply, ServedTask, WorkerHeartbeat};
use mortarmq_shard::declaration::{Declaration, TASK_SCHEDULE};
use mortarmq_shard::{Command, State};
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::ErrorCode;

use self::plan::Plan;
use crate::admin::changes::propose_change;
use crate::consume::Consumers;
use crate::consume::heartbeats::Heartbeats;
use crate::engine::Engine;
use crate::write::waiter::Change;

/// Records a heartbeat, and responds at once.
pub(crate) fn heartbeat(
    engine: &mut Engine,
    consumers: &mut Consumers,
    query: u64,
    heartbeat: &WorkerHeartbeat,
) -> Result<(), Failure> {
    let state = engine.base.state();
    let heartbeats = consumers.heartbeats_mut().ok_or_else(|| not_leader(None))?;
    heartbeats.record(state, heartbeat, engine.base.clock.last_turn());

    let reply = if heartbeat.is_stopping { HeartbeatReply::default() } else { review(state, heartbeats, heartbeat) };
    engine.base.reply(query, Ok(reply.into()));
    Ok(())
}

/// Responds at once if nothing must change.
pub(crate) fn declare(
    engine: &mut Engine,
    consumers: &Consumers,
    query: u64,
    request: &DeclareTask,
) -> Result<(), Failure> {
    let heartbeats = consumers.heartbeats().ok_or_else(|| not_leader(None))?;
    let (id, _) = engine.base.state().topic_by_name(&request.topic).ok_or_else(|| unknown_topic(&request.topic))?;

    match Plan::new(&engine.base, id, request).build(heartbeats)? {
        (Some(command), notices) => {
            propose_change(engine, query, (Command::Declare(command.into()), Change::Declare { notices }))
        }
        (None, notices) => {
            engine.base.reply(query, Ok(Declared { has_changed: false, notices }.into()));
            Ok(())
        }
    }
}

/// Rejects the deletion of a schedule that the next heartbeat would restore.
pub(crate) fn check_deletion(
    state: &State,
    consumers: &Consumers,
    id: TopicIncarnation,
    name: &str,
) -> Result<(), Failure> {
    let Some(topic) = state.topics.get(&id).filter(|_| name == TASK_SCHEDULE) else { return Ok(()) };
    let is_live = |declaration: &Declaration| consumers.heartbeats().is_none_or(|it| !it.is_dead(id, declaration.id));
    if !topic.declarations.0.iter().any(|declaration| declaration.schedule.is_some() && is_live(declaration)) {
        return Ok(());
    }

    let text = format!(
        "a live worker declares this schedule; remove its cron option, or pause it: mortarmq schedules pause {} {name}",
        topic.name
    );
    Err(Failure::new(ErrorCode::QueueInUse, text))
}

/// Finds the topics that need the attention of a heartbeat's worker.
fn review(state: &State, heartbeats: &mut Heartbeats, heartbeat: &WorkerHeartbeat) -> HeartbeatReply {
    let mut reply = HeartbeatReply::default();
    for task in heartbeat.tasks.iter().filter(|task| state.topics.contains_key(&task.topic)) {
        reply.notices.extend(rival_warning(state, heartbeats, &heartbeat.app, task));
        if is_outdated(state, heartbeats, task) {
            reply.outdated.push(task.topic);
        }
    }

    // Without a name, the tasks that a worker lacks may belong to any other app.
    if !heartbeat.app.is_empty() {
        reply.orphans = orphans(state, heartbeats, &heartbeat.app, &heartbeat.origin);
    }
    reply
}

fn is_outdated(state: &State, heartbeats: &Heartbeats, task: &ServedTask) -> bool {
    let topic = &state.topics[&task.topic];
    let Some(own) = topic.declarations.get(task.declaration) else { return true };

    // An operator may have deleted them, or there was no room.
    let lacks_schedule = own.schedule.is_some() && state.recurring.get(&topic.name, TASK_SCHEDULE).is_none();
    let lacks_group = own.has_on_dead && state.on_dead_group(task.topic).is_none();
    lacks_schedule || lacks_group || topic.declarations.0.iter().any(|other| heartbeats.is_dead(task.topic, other.id))
}

/// The names of the topics that have declarations of an app, all of which are dead and come from this origin. A worker of
/// another origin may only be stopped, as when it is scaled to zero.
fn orphans(state: &State, heartbeats: &mut Heartbeats, app: &str, origin: &str) -> Vec<String> {
    let mut orphans = Vec::new();
    for (&id, topic) in &state.topics {
        let mut of_app = topic.declarations.0.iter().filter(|declaration| declaration.app == app).peekable();
        if of_app.peek().is_none() {
            continue;
        }

        heartbeats.notice_declarations(state, id);
        let has_left =
            |declaration: &Declaration| declaration.origin() == origin && heartbeats.is_dead(id, declaration.id);
        if of_app.all(has_left) && !heartbeats.is_known_to(id, app) {
            orphans.push(topic.name.clone());
        }
    }
    orphans
}

fn rival_warning(state: &State, heartbeats: &Heartbeats, app: &str, task: &ServedTask) -> Option<Notice> {
    let topic = &state.topics[&task.topic];
    let code = task.source.rsplit('\n').next().unwrap_or_default();
    let is_rival = |other: &&Declaration| {
        let is_other_app = other.app != app || (app.is_empty() && other.code() != code);
        // That of a named app stays in force while the app is stopped.
        is_other_app && !(other.app.is_empty() && heartbeats.is_dead(task.topic, other.id))
    };
    let other = topic.declarations.0.iter().find(is_rival)?;

    let rival = if other.app.is_empty() { other.code().to_owned() } else { format!("the app {}", other.app) };
    let text = format!(
        "{rival} also declares this topic, so each runs some of the other's jobs; unless that is another version of this task, \
         give each app a name of its own"
    );
    Some(Notice::new(&topic.name, NoticeLevel::Warning, text))
}
