//! Declares, finds, purges and deletes queues.

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::queue::{AMQPMethod, Declare, DeclareOk, Delete, DeleteOk, PurgeOk};
use amq_protocol::types::ShortString;
use mortarmq_calls::{Failure, NewQueue, QueueStatus, Settings};
use mortarmq_service::{NewTopic, QueueEdit, random_id};
use mortarmq_shard::{DeleteIf, Profile, Setting};
use mortarmq_wire::ErrorCode;
use serde_json::Value;

use super::Topology;
use super::arguments::{Arguments, CONSUMER_TIMEOUT, QUEUE_TYPE, invalid};
use super::declaration::Declaration;
use super::settings::{self, is_queue_argument, is_quorum, queue_settings};
use crate::Exception;
use crate::channel::{ExclusiveQueue, FoundQueue, TopologyReply};
use crate::names::{REPLY_TO, check_unreserved};

/// A queue as an active declare describes it.
struct Wanted {
    name: String,
    is_exclusive: bool,
    arguments: Arguments,
    settings: Settings,
    declaration: Declaration,
}

impl Topology {
    pub(super) async fn declare_queue(&self, declare: &Declare) -> Result<TopologyReply, Exception> {
        let name = declare.queue.as_str();
        if name == REPLY_TO {
            return Ok(declare_ok(name, 0, 1));
        }
        if declare.passive || name.starts_with(REPLY_TO) {
            let status = self.existing_queue(name).await?;
            return Ok(declare_ok(name, status.ready, status.consumers));
        }

        check_unreserved(name)?;
        let name = if name.is_empty() { random_name()? } else { name.to_owned() };
        self.ensure_queue(self.wanted_queue(name, declare)?).await
    }

    pub(super) fn reply_queue(&self) -> Result<ExclusiveQueue, Exception> {
        let declare = Declare { exclusive: true, auto_delete: true, ..Declare::default() };
        // The declaration is stored, so it must not hold the address.
        let queue = self.wanted_queue(REPLY_TO.to_owned(), &declare)?.into_exclusive();
        Ok(ExclusiveQueue { name: self.queue.new_reply_address()?, ..queue })
    }

    pub(super) async fn find_queue(&self, name: &str) -> Result<FoundQueue, Exception> {
        let QueueStatus { topic, settings, profile, .. } = self.existing_queue(name).await?;
        let arguments = Arguments(Declaration::stored_in(&profile.attributes).unwrap_or_default().0);
        let is_on = |setting: Setting| settings.get(setting.key()).is_some_and(|value| value != 0);

        Ok(FoundQueue {
            topic,
            name: self.config.vhost.qualify(name),
            consumer_timeout_ms: arguments.count(CONSUMER_TIMEOUT)?,
            counts_deliveries: is_on(Setting::MaxAttempts) || is_quorum(&arguments)?,
            has_priorities: is_on(Setting::MaxPriority),
            is_single_active: settings.get(Setting::SingleActive.key()).is_some_and(|value| value == true),
        })
    }

    pub(super) async fn purge_queue(&self, name: &str) -> Result<PurgeOk, Exception> {
        let topic = self.config.vhost.qualify(name);
        let purged = self.if_present(|| self.queue.purge_ready(&self.caller, &topic, self.config.secret)).await?;
        Ok(PurgeOk { message_count: saturate(purged.ok_or_else(|| self.not_found("queue", name))?) })
    }

    pub(super) async fn delete_queue(&self, delete: &Delete) -> Result<DeleteOk, Exception> {
        let topic = self.config.vhost.qualify(delete.queue.as_str());
        let conditions = DeleteIf { unused: delete.if_unused, empty: delete.if_empty };

        let ready =
            self.if_present(|| self.queue.delete_queue(&self.caller, &topic, self.config.secret, conditions)).await?;
        Ok(DeleteOk { message_count: saturate(ready.unwrap_or(0)) })
    }

    /// Describes a queue that this connection may use.
    async fn existing_queue(&self, name: &str) -> Result<QueueStatus, Exception> {
        self.queue_status(name).await?.ok_or_else(|| self.not_found("queue", name))
    }

    pub(super) async fn queue_status(&self, name: &str) -> Result<Option<QueueStatus>, Failure> {
        let topic = self.config.vhost.qualify(name);
        self.if_present(|| self.queue.queue_status(&self.caller, &topic, self.config.secret)).await
    }

    fn wanted_queue(&self, name: String, declare: &Declare) -> Result<Wanted, Exception> {
        let ignored = &self.config.ignored_arguments;
        let arguments = Arguments::from(&declare.arguments);
        let settings = queue_settings(&self.config.vhost, declare.auto_delete, &arguments, ignored)?;

        let is_temporary = !declare.durable || declare.exclusive || declare.auto_delete;
        if is_temporary && is_quorum(&arguments)? {
            return Err(invalid(QUEUE_TYPE, "a quorum queue must be durable, and neither exclusive nor auto-delete"));
        }

        // RabbitMQ compares neither the arguments that it does not know, nor the durability of an exclusive queue.
        let mut compared = arguments.0.clone();
        compared.retain(|key, _| is_queue_argument(key) || key.starts_with("x-queue-"));
        compared.entry(QUEUE_TYPE).or_insert("classic".into());
        let declaration = Declaration(compared)
            .with("name", name.as_str())
            .with("durable", declare.durable && !declare.exclusive)
            .with("auto_delete", declare.auto_delete);

        Ok(Wanted { name, is_exclusive: declare.exclusive, arguments, settings, declaration })
    }

    /// Creates the queue, or checks that the existing one matches.
    async fn ensure_queue(&self, wanted: Wanted) -> Result<TopologyReply, Exception> {
        let mut attempts = 1;
        loop {
            if let Some(status) = self.queue_status(&wanted.name).await? {
                self.check_redeclare(&wanted, &status)?;
                self.update_consumer_timeout(&wanted, &status).await?;
                return Ok(declare_ok(&wanted.name, status.ready, status.consumers));
            }
            if wanted.is_exclusive {
                return Ok(TopologyReply::CreateExclusive(wanted.into_exclusive()));
            }

            let topic = NewTopic {
                is_routed: true,
                name: self.config.vhost.qualify(&wanted.name),
                settings: wanted.settings.clone(),
                profile: Some(wanted.profile()),
                ..NewTopic::default()
            };
            match self.retry(|| self.queue.create_topic(&self.caller, topic.clone())).await {
                Ok(_) => return Ok(declare_ok(&wanted.name, 0, 0)),
                Err(Failure { code: ErrorCode::TopicExistsMismatch, .. }) if attempts < CREATE_ATTEMPTS_MAX => {
                    attempts += 1
                }
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    fn check_redeclare(&self, wanted: &Wanted, current: &QueueStatus) -> Result<(), Exception> {
        let queue = self.config.vhost.describe("queue", &wanted.name);
        if wanted.is_exclusive != current.is_locked {
            let text =
                format!("{queue} was declared with exclusive={}; repeat that, or use another name", current.is_locked);
            return Err(Exception::resource_locked(text));
        }

        let difference = match Declaration::stored_in(&current.profile.attributes) {
            Some(mut declaration) => {
                // As in RabbitMQ, the consumer timeout need not match.
                declaration.0.remove(CONSUMER_TIMEOUT);
                declaration
                    .0
                    .extend(wanted.consumer_timeout().map(|timeout| (CONSUMER_TIMEOUT.into(), timeout.clone())));
                wanted.declaration.find_difference(&declaration)
            }
            None => settings::find_difference(&wanted.arguments, &wanted.settings, &current.settings),
        };
        difference.map_or(Ok(()), |difference| Err(difference.into_exception(&queue)))
    }

    /// Stores the timeout of a redeclare, for the consumers that start later.
    async fn update_consumer_timeout(&self, wanted: &Wanted, current: &QueueStatus) -> Result<(), Failure> {
        let Some(timeout) = wanted.consumer_timeout() else { return Ok(()) };
        let stored = Declaration::stored_in(&current.profile.attributes);
        if stored.is_none_or(|stored| stored.0.get(CONSUMER_TIMEOUT) == Some(timeout)) {
            return Ok(());
        }

        let topic = self.config.vhost.qualify(&wanted.name);
        let edit = |_: &_, edit: &mut QueueEdit| {
            edit.profile.attributes.extend(wanted.declaration.to_attributes());
            Ok(())
        };
        self.retry(|| self.queue.edit_queue(&self.caller, &topic, edit)).await
    }
}

impl Wanted {
    fn consumer_timeout(&self) -> Option<&Value> {
        self.arguments.0.get(CONSUMER_TIMEOUT)
    }

    fn profile(&self) -> Profile {
        Profile { attributes: self.declaration.to_attributes(), ..Profile::default() }
    }

    fn into_exclusive(self) -> ExclusiveQueue {
        let profile = Some(self.profile());
        ExclusiveQueue { name: self.name, queue: NewQueue { settings: self.settings, profile, owner: None } }
    }
}

fn declare_ok(name: &str, ready: u64, consumers: u64) -> TopologyReply {
    let reply = DeclareOk {
        queue: ShortString::truncated(name),
        message_count: saturate(ready),
        consumer_count: saturate(consumers),
    };
    TopologyReply::Method(AMQPClass::Queue(AMQPMethod::DeclareOk(reply)))
}

fn random_name() -> Result<String, Failure> {
    Ok(format!("amq.gen-{:016x}{:016x}", random_id()?, random_id()?))
}

fn saturate(count: u64) -> u32 {
    count.try_into().unwrap_or(u32::MAX)
}

/// A create fails if another client was faster, and for good if a name differs only in case.
const CREATE_ATTEMPTS_MAX: usize = 4;
