//! Creates the topics of a worker's tasks, and checks that the existing ones suit them.

use futures_util::{StreamExt as _, stream};
use mortarmq_admin_api::{Notice, NoticeLevel, topic_argument};
use mortarmq_calls::refusal::other_priorities;
use mortarmq_calls::{Failure, Settings};
use mortarmq_shard::{Rule, Setting};
use mortarmq_wire::ErrorCode;

use super::{AppDeclaration, AppDeclared, DECLARES_AT_ONCE, Phase, Round, TaskDeclaration};
use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::Queue;
use crate::topics::NewTopic;
use crate::work::OfferedTopics;

impl Queue {
    /// Finds the topics of an app, after creating the missing ones with the worker's rights.
    pub(super) async fn open_topics(
        &self,
        caller: &Caller,
        app: AppDeclaration<'_>,
        result: &mut AppDeclared,
    ) -> OfferedTopics {
        let names = || app.tasks.iter().map(|task| task.topic.as_str());
        let topics = self.offered_topics(names()).await;
        if !app.creates_topics || app.phase == Phase::Stop {
            return topics;
        }

        let is_missing = |task: &&TaskDeclaration| {
            topics.find(caller, &task.topic).is_err_and(|failure| failure.code == ErrorCode::UnknownTopic)
        };
        let create = |task| async move { (task, self.create_task_topic(caller, task).await) };
        let creations: Vec<_> = app.tasks.iter().filter(is_missing).map(create).collect();
        if creations.is_empty() {
            return topics;
        }

        let mut outcomes = stream::iter(creations).buffered(DECLARES_AT_ONCE);
        while let Some((TaskDeclaration { topic, .. }, outcome)) = outcomes.next().await {
            match outcome {
                Ok(()) => result.notices.push(Notice::new(topic, NoticeLevel::Info, "created its topic".to_owned())),
                // Another worker or a producer was first.
                Err(failure) if failure.code == ErrorCode::TopicExistsMismatch && self.listing(topic).await.is_ok() => {
                }
                Err(failure) => result.errors.push((topic.clone(), failure)),
            }
        }
        self.offered_topics(names()).await
    }

    async fn create_task_topic(&self, caller: &Caller, task: &TaskDeclaration) -> Result<(), Failure> {
        let (name, mut settings) = (task.topic.clone(), task.settings.clone());
        settings.extend(task.max_priority.map(|highest| (Setting::MaxPriority.key().to_owned(), highest.into())));
        if !caller.rights.may(Action::Create, &name) {
            let command = creation_command(&name, &settings);
            let text = format!("it has no topic yet: use credentials with the `create` grant, or run `{command}`");
            return Err(Failure::new(ErrorCode::Forbidden, text));
        }

        settings.insert(Setting::Preset.key().to_owned(), PRESET.into());
        self.create_topic(caller, NewTopic { name, settings, ..NewTopic::default() }).await.map(drop)
    }
}

impl Round<'_> {
    /// Compares what is fixed at the creation of a topic, and returns the `max_priority` that the leader may still be able to add.
    /// A stop must get through in any case.
    pub(super) fn check_topic(&self, task: &TaskDeclaration) -> Result<Option<u8>, Failure> {
        let listing = self.catalog().topic(&task.topic).filter(|_| self.app.phase != Phase::Stop);
        let Some(listing) = listing else { return Ok(None) };
        let (name, actual) = (&task.topic, listing.max_priority);

        if self.app.creates_topics && !listing.is_task {
            let text = format!(
                "the topic {name} has another preset than {PRESET}, so it belongs to no task: give the task another name, or delete \
                 the topic"
            );
            return Err(Failure::new(ErrorCode::TopicExistsMismatch, text));
        }
        match task.max_priority.filter(|wanted| *wanted != actual) {
            Some(wanted) if actual != 0 || !self.queue.has(Rule::TasksStateTerms) => {
                Err(other_priorities(name, actual, wanted))
            }
            missing => Ok(missing),
        }
    }
}

fn creation_command(name: &str, settings: &Settings) -> String {
    let flags = settings.iter().map(|(key, value)| format!(" --set {key}={}", value.to_string().trim_matches('"')));
    format!("mortarmq topics create {} --preset {PRESET}{}", topic_argument(name), flags.collect::<String>())
}

const PRESET: &str = "jobs";
