//! Creates, changes, pauses and resumes a consumer group for a caller without a connection.

use mortarmq_calls::refusal::{failure, unknown, unknown_topic};
use mortarmq_calls::{Failure, QueryResponse, Settings};
use mortarmq_shard::command::{ChangeGroup, PauseFor, SetPaused};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{ChangeQueue, Command, CreateGroup, Outcome, Refusal, SettingsPatch, StartPolicy, State, Topic};
use mortarmq_types::{GroupId, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::admin::operations::{check_positions, find_group, unknown_group};
use crate::admin::{Admin, group_view};
use crate::api::options;
use crate::consume::Consumers;
use crate::consume::join::compare_group;
use crate::engine::Engine;
use crate::waiting::Diagnosis;
use crate::write::waiter::Change;

impl Admin {
    pub(crate) fn describe_group(
        &self,
        engine: &Engine,
        consumers: &Consumers,
        group: GroupId,
    ) -> Result<QueryResponse, Failure> {
        let state = engine.base.state();
        let found = state.groups.get(&group).ok_or_else(|| failure(&Refusal::UnknownGroup))?;
        let diagnosis = Diagnosis::for_topic(engine, consumers, &state.topics[&found.topic]);
        Ok(QueryResponse::Group(group_view::group(group, &self.ages, &diagnosis)))
    }

    pub(crate) fn describe_queue(
        &self,
        engine: &Engine,
        consumers: &Consumers,
        topic: TopicIncarnation,
    ) -> Result<QueryResponse, Failure> {
        let group = engine.base.state().topics.get(&topic).and_then(|topic| topic.groups.get(QUEUE_GROUP));
        self.describe_group(engine, consumers, group.copied().unwrap_or_default())
    }

    /// The response to a creation that apply has accepted.
    pub(crate) fn group_created(
        &self,
        engine: &Engine,
        consumers: &Consumers,
        outcome: &Outcome,
        settings: SettingsPatch,
    ) -> Result<QueryResponse, Failure> {
        let Outcome::GroupDeclared { group, existed } = *outcome else {
            unreachable!("CreateGroup ends in GroupDeclared or Refused, not {outcome:?}")
        };
        if existed {
            compare_group(&engine.base, group, settings)?;
            return self.describe_group(engine, consumers, group);
        }

        match self.describe_group(engine, consumers, group) {
            Ok(QueryResponse::Group(view)) => Ok(QueryResponse::NewGroup(view)),
            _ => Err(unknown(ErrorCode::UnknownGroup, "the group was created, and another request deleted it at once")),
        }
    }
}

pub(super) fn group_creation(
    state: &State,
    topic: TopicIncarnation,
    group: String,
    mut given: Settings,
) -> Result<(Command, Change), Failure> {
    let start = match given.remove("start") {
        Some(value) => options::start(&value).map_err(options::refused)?,
        None => StartPolicy::Earliest,
    };
    let settings = SettingsPatch::from_json(&given, Scope::Group).map_err(options::refused)?;

    if let StartPolicy::At(positions) = &start {
        let found = state.topics.get(&topic).ok_or_else(|| failure(&Refusal::UnknownTopic))?;
        check_positions(positions, found.partitions.len())?;
    }

    let change = Change::CreateGroup { settings: settings.clone() };
    Ok((Command::CreateGroup(CreateGroup { topic, group, settings, start }), change))
}

pub(crate) fn group_change(
    state: &State,
    topic: &str,
    group_name: &str,
    settings: &Settings,
) -> Result<(Command, Change), Failure> {
    let settings = options::change(settings, Scope::Group)?;
    if let Some((topic, found)) = state.topic_by_name(topic)
        && implies_queue(found, group_name)
        && !settings.values.is_empty()
    {
        let change =
            ChangeQueue { topic, settings: SettingsPatch::default(), queue: settings, schema: None, profile: None };
        return Ok((Command::ChangeQueue(change), Change::NewQueue { topic }));
    }

    let group = find_group(state, topic, group_name)?;
    Ok((Command::ChangeGroup(ChangeGroup { group, settings }), Change::Group { group }))
}

pub(crate) fn pause_change(
    state: &State,
    name: &str,
    group: &str,
    is_paused: bool,
) -> Result<(Command, Change), Failure> {
    let topic = topic_with_group(state, name, group, is_paused)?;
    Ok((Command::SetPaused(SetPaused { topic, group: group.to_owned(), is_paused }), Change::Pause))
}

pub(crate) fn timed_pause(
    state: &State,
    name: &str,
    group: String,
    duration_ms: u64,
) -> Result<(Command, Change), Failure> {
    if duration_ms > PAUSE_MAX_MS {
        let text = format!("a pause lasts at most 31 days, not {duration_ms} ms: give a duration, not a time");
        return Err(Failure::new(ErrorCode::MalformedPayload, text));
    }

    let topic = topic_with_group(state, name, &group, true)?;
    Ok((Command::PauseFor(PauseFor { topic, group, duration_ms }), Change::Pause))
}

fn topic_with_group(state: &State, name: &str, group: &str, may_create: bool) -> Result<TopicIncarnation, Failure> {
    let (topic, found) = state.topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
    let creates_queue = may_create && implies_queue(found, group);
    if creates_queue || found.groups.contains_key(group) { Ok(topic) } else { Err(unknown_group(name, group)) }
}

/// Whether a change creates its group. Beside other groups, a new queue would look like a success while their workers are unaffected.
fn implies_queue(topic: &Topic, group: &str) -> bool {
    group == QUEUE_GROUP && topic.groups.is_empty()
}

const PAUSE_MAX_MS: u64 = 31 * 86_400_000;
