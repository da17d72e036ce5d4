//! Settings changes and topic deletion: proposed once a read index is confirmed, and answered with the state after apply.

use mortarmq_admin_api::Moved;
use mortarmq_calls::{AdminOperation, Failure, QueryResponse, Settings};
use mortarmq_shard::command::{ChangeGroup, ChangeTopic};
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{Command, DefaultsPatch, Outcome, Refusal};
use mortarmq_types::{NodeId, PathId, Position, TopicIncarnation};

use crate::admin::operations::unknown_group;
use crate::admin::queries::unknown_topic;
use crate::api::options;
use crate::api::refusal::{failure, unknown};
use crate::api::views::{defaults, groups, topics};
use crate::node::Node;
use crate::waiting::Diagnosis;
use crate::write::waiter::{Change, WaiterKind};

impl Node {
    /// Proposes `operation` if it is one of these changes, and returns whether it is.
    pub(crate) fn propose_change(&mut self, query: u64, operation: &AdminOperation) -> bool {
        let prepared = match operation {
            AdminOperation::ChangeTopic { topic, settings } => self.topic_change(topic, settings),
            AdminOperation::ChangeGroup { topic, group, settings } => self.group_change(topic, group, settings),
            AdminOperation::SetPaused { topic, group, is_paused } => self.pause_change(topic, group, *is_paused),
            AdminOperation::DeleteTopic { name } => {
                let command = Command::DeleteTopic { name: name.clone() };
                Ok((command, Change::Delete { name: name.clone() }))
            }
            AdminOperation::Job(change) => self.job_change(change),
            AdminOperation::ChangeDefaults { values } => match DefaultsPatch::from_json(values) {
                Ok(patch) => Ok((Command::ChangeDefaults(patch), Change::Defaults)),
                Err(error) => Err(options::refused(error)),
            },
            AdminOperation::Catalog(change) => self.catalog_change(change.clone()),
            AdminOperation::Purge { .. }
            | AdminOperation::Seek { .. }
            | AdminOperation::SeekTime { .. }
            | AdminOperation::DeleteGroup { .. }
            | AdminOperation::DeadLetters(_)
            | AdminOperation::Transfer { .. }
            | AdminOperation::Nodes(_)
            | AdminOperation::BeginBackup
            | AdminOperation::Backup(..)
            | AdminOperation::Readmit { .. } => return false,
        };
        match prepared.and_then(|prepared| self.engine.base.check_apply_version(&prepared.0).map(|()| prepared)) {
            Ok((command, change)) => {
                self.engine.writes.add_command(&command, WaiterKind::Change { query, change: Box::new(change) });
            }
            Err(failure) => self.engine.base.reply(query, Err(failure)),
        }
        true
    }

    fn topic_change(&self, name: &str, settings: &Settings) -> Result<(Command, Change), Failure> {
        let settings = options::change(settings, Scope::Topic)?;
        let (topic, _) = self.engine.base.state().topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
        Ok((Command::ChangeTopic(ChangeTopic { topic, settings }), Change::Topic { topic }))
    }

    fn group_change(&self, name: &str, group: &str, settings: &Settings) -> Result<(Command, Change), Failure> {
        let settings = options::change(settings, Scope::Group)?;
        let (_, topic) = self.engine.base.state().topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
        let path = topic.paths.get(group).copied().ok_or_else(|| unknown_group(name, group))?;
        Ok((Command::ChangeGroup(ChangeGroup { path, settings }), Change::Group { path }))
    }

    /// Responds to a change whose command has been applied.
    pub(crate) fn change_applied(&mut self, query: u64, change: Change, outcome: Outcome, position: Position) {
        let response = match (outcome, change) {
            (Outcome::Refused(refusal), _) => Err(failure(&refusal)),
            (outcome, Change::Job(change)) => return self.job_changed(query, change, &outcome, position),
            (Outcome::TopicDeleted { topic: None }, Change::Delete { name }) => Err(unknown_topic(&name)),
            (Outcome::TopicDeclared { topic, .. }, Change::Create) => self
                .describe_topic(topic)
                .map_err(|gone| unknown(gone.code, "the topic was created, and another request deleted it at once")),
            (outcome, Change::CreateGroup { settings }) => self.group_created(&outcome, settings),
            (outcome, Change::Pause) => self.pause_applied(&outcome),
            (Outcome::Moved { dropped, .. }, _) => Ok(QueryResponse::Moved(Moved { dropped, ..Moved::default() })),
            (_, Change::Delete { .. } | Change::Create | Change::Other) => Ok(QueryResponse::Done),
            (_, Change::Defaults) => Ok(QueryResponse::Defaults(defaults::view(self.engine.base.state()))),
            (_, Change::Nodes) => Ok(QueryResponse::Nodes(self.cluster_view())),
            (outcome, Change::Schedule { topic, name }) => self.schedule_set(&topic, &name, &outcome),
            (_, Change::Topic { topic }) => self.describe_topic(topic),
            (_, Change::Group { path }) => self.describe_group(path),
        };
        self.engine.base.reply_at(query, position, response);
    }

    /// Describes the topic including later commands of the same batch, which may have deleted it.
    fn describe_topic(&self, id: TopicIncarnation) -> Result<QueryResponse, Failure> {
        let state = self.engine.base.state();
        let topic = state.topics.get(&id).ok_or_else(|| failure(&Refusal::UnknownTopic))?;
        Ok(QueryResponse::Topic(topics::describe(state, id, topic, self.leader().map(NodeId::get))))
    }

    pub(super) fn describe_group(&self, path: PathId) -> Result<QueryResponse, Failure> {
        let state = self.engine.base.state();
        let found = state.paths.get(&path).ok_or_else(|| failure(&Refusal::UnknownGroup))?;
        let diagnosis = Diagnosis::for_topic(self, &state.topics[&found.topic]);
        Ok(QueryResponse::Group(groups::group(self, path, &self.admin.ages, &diagnosis)))
    }
}
