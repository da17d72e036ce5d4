//! Settings changes and topic deletion: proposed once a read index is confirmed, and answered with the state after apply.

use mortarmq_calls::refusal::{failure, unknown_topic};
use mortarmq_calls::{Failure, QueryResponse, Settings};
use mortarmq_shard::command::{ChangeTopic, PlacementCommand};
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{Command, DefaultsPatch, Refusal, State};
use mortarmq_types::{NodeId, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::api::options;
use crate::api::views::topics;
use crate::base::Base;
use crate::engine::Engine;
use crate::write::waiter::{Change, WaiterKind};

/// Proposes the command of a change, if the apply version in force has it.
pub(crate) fn propose_change(
    engine: &mut Engine,
    query: u64,
    (command, change): (Command, Change),
) -> Result<(), Failure> {
    engine.base.check_apply_version(&command)?;
    engine.writes.add_change(&engine.base, command, WaiterKind::Change { query, change: Box::new(change) });
    Ok(())
}

pub(crate) fn topic_change(state: &State, name: &str, settings: &Settings) -> Result<(Command, Change), Failure> {
    let settings = options::change(settings, Scope::Topic)?;
    let (topic, _) = state.topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
    Ok((Command::ChangeTopic(ChangeTopic { topic, settings }), Change::Topic { topic }))
}

pub(crate) fn topic_deletion(name: String) -> (Command, Change) {
    (Command::DeleteTopic { name: name.clone() }, Change::Delete { name })
}

pub(crate) fn defaults_change(values: &Settings) -> Result<(Command, Change), Failure> {
    let patch = DefaultsPatch::from_json(values).map_err(options::refused)?;
    Ok((Command::ChangeDefaults(patch), Change::Defaults))
}

/// Describes the topic including later commands of the same batch, which may have deleted it.
pub(crate) fn describe_topic(base: &Base, id: TopicIncarnation) -> Result<QueryResponse, Failure> {
    let state = base.state();
    let topic = state.topics.get(&id).ok_or_else(|| failure(&Refusal::UnknownTopic))?;
    Ok(QueryResponse::Topic(topics::describe(state, id, topic, base.leader().map(NodeId::get))))
}

pub(crate) fn placement_change(command: PlacementCommand) -> Result<(Command, Change), Failure> {
    if !command.is_valid() {
        return Err(Failure::new(ErrorCode::MalformedPayload, "the command about shards is out of range"));
    }
    Ok((Command::Placement(Box::new(command)), Change::Other))
}
