//! Admin operations on the catalog: builds the commands that create and change queues, links, move tasks and users.

use mortarmq_calls::refusal::{failure, unknown_topic};
use mortarmq_calls::{CatalogChange, Failure, QueueOperation, Settings};
use mortarmq_shard::command::members::{QueueAction, QueueCommand};
use mortarmq_shard::command::{OwnerAction, OwnerCommand};
use mortarmq_shard::profile::PROFILE_BYTES_MAX;
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{ChangeQueue, Command, CreateQueue, MoveTaskStatus, Profile, Refusal, Setting, SettingsPatch};
use mortarmq_wire::ErrorCode;

use crate::admin::groups::group_creation;
use crate::api::options;
use crate::base::Base;
use crate::consume::resume::secret_hash;
use crate::schedules::admin::schedule_change;
use crate::write::waiter::Change;

pub(crate) fn catalog_change(base: &Base, change: CatalogChange) -> Result<(Command, Change), Failure> {
    Ok(match change {
        CatalogChange::CreateTopic {
            name,
            settings,
            queue,
            omits_queue,
            owner,
            schema,
            link,
            profile,
            is_routed: _,
        } => {
            let mut settings = new_topic_settings(settings, profile.as_deref())?;
            if profile.is_some() {
                base.state().defaults().omit_overrides(&mut settings);
            }
            let queue = options::change(&queue, Scope::Group)?;
            (
                Command::CreateQueue(CreateQueue { name, settings, queue, omits_queue, owner, schema, link, profile }),
                Change::Create,
            )
        }
        CatalogChange::ChangeTopic { topic, settings, queue, schema, profile } => {
            let settings = topic_settings(settings, profile.as_deref(), |it| options::change(it, Scope::Topic))?;
            let queue = options::change(&queue, Scope::Group)?;
            (Command::ChangeQueue(ChangeQueue { topic, settings, queue, schema, profile }), Change::Topic { topic })
        }
        CatalogChange::CreateGroup { topic, group, options } => group_creation(base.state(), topic, group, options)?,
        CatalogChange::StartMoveTask(start) => (Command::StartMoveTask(start), Change::Other),
        CatalogChange::EndMoveTask(end) if end.status == MoveTaskStatus::Running => {
            return Err(Failure::new(ErrorCode::MalformedPayload, "a move task cannot end as running"));
        }
        CatalogChange::EndMoveTask(end) => (Command::EndMoveTask(end), Change::Other),
        CatalogChange::DeleteTopic { topic, name } => (Command::DeleteIncarnation { topic }, Change::Delete { name }),
        CatalogChange::Queue { secret, operation } => queue_change(base, secret_hash(secret), operation)?,
        CatalogChange::SetOwner { topic, owner } => {
            (Command::Owner(OwnerCommand { owner, action: OwnerAction::Transfer(topic) }), Change::Topic { topic })
        }
        CatalogChange::Attach { child, link } => {
            (Command::Attach { child, link }, Change::Topic { topic: link.parent })
        }
        CatalogChange::Detach { parent, child } => (Command::Detach { parent, child }, Change::Other),
        CatalogChange::Exchange(command) => {
            command.check().map_err(|refusal| failure(&refusal))?;
            (Command::Exchange(command), Change::Other)
        }
        CatalogChange::User(change) => (Command::ChangeUser(change), Change::Other),
        CatalogChange::Schedule { topic, name, change } => schedule_change(base, topic, name, change)?,
    })
}

fn queue_change(base: &Base, secret_hash: u64, operation: QueueOperation) -> Result<(Command, Change), Failure> {
    let (topic, action) = match operation {
        QueueOperation::Status(name) => {
            (base.state().topic_by_name(&name).ok_or_else(|| unknown_topic(&name))?.0, QueueAction::Touch)
        }
        QueueOperation::Purge(topic) => (topic, QueueAction::Purge { secret_hash }),
        QueueOperation::Delete(topic, conditions) => (topic, QueueAction::Delete { secret_hash, conditions }),
    };

    let change = if action == QueueAction::Touch { Change::Touch { topic } } else { Change::Other };
    Ok((Command::Queue(QueueCommand { topic, action }), change))
}

pub(crate) fn new_topic_settings(settings: Settings, profile: Option<&Profile>) -> Result<SettingsPatch, Failure> {
    topic_settings(settings, profile, |it| SettingsPatch::from_json(it, Scope::Topic).map_err(options::refused))
}

/// Reads topic settings. With a profile, `retention_ms` may be below its usual range, and the profile must fit into a command.
fn topic_settings(
    mut settings: Settings,
    profile: Option<&Profile>,
    read: impl Fn(&Settings) -> Result<SettingsPatch, Failure>,
) -> Result<SettingsPatch, Failure> {
    let Some(profile) = profile else { return read(&settings) };
    let mut texts = profile.attributes.iter().chain(&profile.tags).flat_map(|(name, value)| [name, value]);
    if profile.bytes() > PROFILE_BYTES_MAX || texts.any(|text| text.len() > usize::from(u16::MAX)) {
        return Err(failure(&Refusal::CatalogQuota {
            what: "bytes of attributes and tags per topic",
            limit: PROFILE_BYTES_MAX,
        }));
    }
    let retention = Setting::RetentionMs;
    let ms = settings.get(retention.key()).and_then(serde_json::Value::as_u64).filter(|ms| retention.accepts(*ms));
    let Some(ms) = ms else { return read(&settings) };
    settings.remove(retention.key());
    let mut patch = read(&settings)?;
    patch.add(retention, ms);
    Ok(patch)
}
