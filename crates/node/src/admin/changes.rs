//! Settings changes and topic deletion: proposed once a read index is confirmed, and answered with the state after apply.

use mortarmq_calls::refusal::{failure, unknown_topic};
use mortarmq_calls::{AdminOperation, Failure, QueryResponse, Settings};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::command::{ChangeGroup, ChangeTopic};
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{Command, DefaultsPatch, Refusal, State};
use mortarmq_types::{NodeId, PathId, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::admin::catalog::catalog_change;
use crate::admin::groups::pause_change;
use crate::admin::jobs::job_change;
use crate::admin::operations::unknown_group;
use crate::admin::{Admin, group_view};
use crate::api::options;
use crate::api::views::topics;
use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::waiting::Diagnosis;
use crate::write::waiter::{Change, WaiterKind};

impl Admin {
    pub(crate) fn describe_group(
        &self,
        engine: &Engine,
        consumers: &Consumers,
        path: PathId,
    ) -> Result<QueryResponse, Failure> {
        let state = engine.base.state();
        let found = state.paths.get(&path).ok_or_else(|| failure(&Refusal::UnknownGroup))?;
        let diagnosis = Diagnosis::for_topic(engine, consumers, &state.topics[&found.topic]);
        Ok(QueryResponse::Group(group_view::group(path, &self.ages, &diagnosis)))
    }
}

/// Proposes `operation` if it is one of these changes, and returns whether it is.
pub(super) fn propose_change(engine: &mut Engine, query: u64, operation: &AdminOperation) -> bool {
    let state = engine.base.state();
    let prepared = match operation {
        AdminOperation::ChangeTopic { topic, settings } => topic_change(state, topic, settings),
        AdminOperation::ChangeGroup { topic, group, settings } => group_change(state, topic, group, settings),
        AdminOperation::SetPaused { topic, group, is_paused } => pause_change(state, topic, group, *is_paused),
        AdminOperation::DeleteTopic { name } => {
            let command = Command::DeleteTopic { name: name.clone() };
            Ok((command, Change::Delete { name: name.clone() }))
        }
        AdminOperation::Job(change) => job_change(&engine.base, change),
        AdminOperation::ChangeDefaults { values } => match DefaultsPatch::from_json(values) {
            Ok(patch) => Ok((Command::ChangeDefaults(patch), Change::Defaults)),
            Err(error) => Err(options::refused(error)),
        },
        AdminOperation::Placement(command) => placement_change(command),
        AdminOperation::Catalog(change) => catalog_change(&engine.base, change.clone()),
        AdminOperation::Purge { .. }
        | AdminOperation::Seek { .. }
        | AdminOperation::SeekTime { .. }
        | AdminOperation::DeleteGroup { .. }
        | AdminOperation::DeadLetters(_)
        | AdminOperation::Transfer { .. }
        | AdminOperation::Nodes(_)
        | AdminOperation::AddShards(_)
        | AdminOperation::MoveReplica { .. }
        | AdminOperation::RecoverShard { .. }
        | AdminOperation::StartPlan(_)
        | AdminOperation::StopPlan
        | AdminOperation::TransferShard { .. }
        | AdminOperation::MoveTopic(_)
        | AdminOperation::CancelMove(_)
        | AdminOperation::Move(..)
        | AdminOperation::BeginBackup
        | AdminOperation::ShardBackup(..)
        | AdminOperation::Backup(..)
        | AdminOperation::Readmit { .. } => return false,
    };
    match prepared.and_then(|prepared| engine.base.check_apply_version(&prepared.0).map(|()| prepared)) {
        Ok((command, change)) => {
            engine.writes.add_change(&engine.base, command, WaiterKind::Change { query, change: Box::new(change) });
        }
        Err(failure) => engine.base.reply(query, Err(failure)),
    }
    true
}

fn topic_change(state: &State, name: &str, settings: &Settings) -> Result<(Command, Change), Failure> {
    let settings = options::change(settings, Scope::Topic)?;
    let (topic, _) = state.topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
    Ok((Command::ChangeTopic(ChangeTopic { topic, settings }), Change::Topic { topic }))
}

fn group_change(state: &State, name: &str, group: &str, settings: &Settings) -> Result<(Command, Change), Failure> {
    let settings = options::change(settings, Scope::Group)?;
    let (_, topic) = state.topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
    let path = topic.paths.get(group).copied().ok_or_else(|| unknown_group(name, group))?;
    Ok((Command::ChangeGroup(ChangeGroup { path, settings }), Change::Group { path }))
}

/// Describes the topic including later commands of the same batch, which may have deleted it.
pub(crate) fn describe_topic(base: &Base, id: TopicIncarnation) -> Result<QueryResponse, Failure> {
    let state = base.state();
    let topic = state.topics.get(&id).ok_or_else(|| failure(&Refusal::UnknownTopic))?;
    Ok(QueryResponse::Topic(topics::describe(state, id, topic, base.leader().map(NodeId::get))))
}

fn placement_change(command: &PlacementCommand) -> Result<(Command, Change), Failure> {
    if !command.is_valid() {
        return Err(Failure::new(ErrorCode::MalformedPayload, "the command about shards is out of range"));
    }
    Ok((Command::Placement(Box::new(command.clone())), Change::Other))
}
