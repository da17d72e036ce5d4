//! Encoding and decoding of commands. Decoding checks every length and range and never panics.

use super::batch::{
    KIND_ATTACH, KIND_AUTO_RESUME, KIND_CHANGE_DEFAULTS, KIND_CHANGE_GROUP, KIND_CHANGE_JOB, KIND_CHANGE_QUEUE,
    KIND_CHANGE_TOPIC, KIND_CHANGE_USER, KIND_CREATE_GROUP, KIND_CREATE_QUEUE, KIND_CREATE_TOPIC, KIND_DELETE_GROUP,
    KIND_DELETE_INCARNATION, KIND_DELETE_TOPIC, KIND_DELIVER, KIND_DETACH, KIND_DROP_DEAD, KIND_END_MEMBER,
    KIND_END_MOVE, KIND_END_REVOCATION, KIND_EVICT, KIND_EXCHANGE, KIND_FEED, KIND_FORWARD, KIND_JOIN_GROUP,
    KIND_MOVE_MESSAGES, KIND_OWNER, KIND_PLACEMENT, KIND_PUBLISH, KIND_PUBLISH_BATCH, KIND_PURGE_PATH,
    KIND_RAISE_APPLY_VERSION, KIND_RECURRING, KIND_REDRIVE, KIND_RESTORED, KIND_RESUME_MEMBER, KIND_ROUTE,
    KIND_SEEK_PATH, KIND_SET_CLUSTER_ID, KIND_SET_DEFAULTS, KIND_SET_NODES, KIND_SET_PAUSED, KIND_SETTLE,
    KIND_START_MOVE, KIND_TRANSACTION, KIND_TRIM, close_command, open_command,
};
use super::batch::{KIND_FAMILY, KIND_MEMBER, KIND_QUEUE};
use super::deliver::{get_deliver, put_deliver};
use super::evict::Evict;
use super::job::ChangeJob;
use super::members::{MemberCommand, QueueCommand};
use super::pause::SetPaused;
use super::settle::{get_settle, put_settle};
use super::transaction::get_transaction;
use super::{
    ChangeGroup, ChangeTopic, Command, CreateGroup, CreateTopic, EndMember, EndRevocation, ITEMS_MAX, JoinGroup,
    OwnerCommand, ResumeMember, SeekTarget, StartPolicy, Trim, catalog, dead_letters, links, move_tasks, publish,
};
use crate::defaults::{Defaults, DefaultsPatch};
use crate::nodes::NodeTable;
use crate::settings::{LEASE_MAX_MS, Setting, SettingsPatch, TopicSettings, UNSET};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{CommitIndex, MemberId, Partition, PathId, Seq, TopicIncarnation};

/// An error decoding a batch or a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The bytes end inside a field.
    #[error("the command is truncated")]
    TooShort,
    /// Bytes follow the last field.
    #[error("the command has trailing bytes")]
    TrailingBytes,
    /// This build does not know the format version.
    #[error("unsupported batch version {found}")]
    UnknownVersion {
        /// The version found.
        found: u8,
    },
    /// This build does not know the command kind.
    #[error("unknown command kind {found}")]
    UnknownKind {
        /// The kind found.
        found: u8,
    },
    /// A field has an invalid value.
    #[error("invalid value {found} in field {field}")]
    Field {
        field: &'static str,
        /// The value found.
        found: u64,
    },
}

/// Appends one command with its length and kind.
pub(super) fn encode(out: &mut BytesMut, command: &Command) {
    match command {
        Command::Publish(_) | Command::PublishBatch(_) | Command::Transaction(_) => {
            panic!("a publish is added as a run")
        }
        Command::Route(route) => route.encode(out),
        Command::Commit(commit) => framed(out, super::batch::KIND_COMMIT, |out| commit.encode(out)),
        Command::Exchange(command) => framed(out, KIND_EXCHANGE, |out| command.encode(out)),
        Command::Family(command) => framed(out, KIND_FAMILY, |out| command.encode(out)),
        Command::Placement(command) => framed(out, KIND_PLACEMENT, |out| super::placement::pack(out, command)),
        Command::SetDefaults(defaults) => framed(out, KIND_SET_DEFAULTS, |out| put_defaults(out, defaults)),
        Command::CreateTopic(create) => framed(out, KIND_CREATE_TOPIC, |out| {
            put_text(out, &create.name);
            put_settings(out, &create.settings);
        }),
        Command::DeleteTopic { name } => framed(out, KIND_DELETE_TOPIC, |out| put_text(out, name)),
        Command::JoinGroup(join) => framed(out, KIND_JOIN_GROUP, |out| put_join(out, join)),
        Command::EndMember(end) => framed(out, KIND_END_MEMBER, |out| put_end_member(out, end)),
        Command::Deliver(deliver) => framed(out, KIND_DELIVER, |out| put_deliver(out, deliver)),
        Command::Settle(settle) => framed(out, KIND_SETTLE, |out| put_settle(out, settle)),
        Command::PurgePath { path } => framed(out, KIND_PURGE_PATH, |out| out.put_u64(path.get())),
        Command::SeekPath { path, target } => framed(out, KIND_SEEK_PATH, |out| {
            out.put_u64(path.get());
            put_target(out, target);
        }),
        Command::DeleteGroup { path } => framed(out, KIND_DELETE_GROUP, |out| out.put_u64(path.get())),
        Command::ResumeMember(resume) => framed(out, resume_kind(resume), |out| put_resume(out, resume)),
        Command::Trim(trim) => framed(out, KIND_TRIM, |out| put_trim(out, trim)),
        Command::Redrive(redrive) => framed(out, KIND_REDRIVE, |out| dead_letters::put_redrive(out, redrive)),
        Command::ChangeJob(change) => framed(out, KIND_CHANGE_JOB, |out| change.encode(out)),
        Command::DropDead(drop) => framed(out, KIND_DROP_DEAD, |out| dead_letters::put_drop_dead(out, drop)),
        Command::ChangeTopic(change) => framed(out, KIND_CHANGE_TOPIC, |out| {
            out.put_u64(change.topic.get());
            put_settings(out, &change.settings);
        }),
        Command::ChangeGroup(change) => framed(out, KIND_CHANGE_GROUP, |out| {
            out.put_u64(change.path.get());
            put_settings(out, &change.settings);
        }),
        Command::Member(command) => framed(out, KIND_MEMBER, |out| command.encode(out)),
        Command::Queue(command) => framed(out, KIND_QUEUE, |out| command.encode(out)),
        Command::Evict(evict) => framed(out, KIND_EVICT, |out| evict.encode(out)),
        Command::SetPaused(command) => framed(out, KIND_SET_PAUSED, |out| command.encode(out)),
        Command::ChangeDefaults(patch) => framed(out, KIND_CHANGE_DEFAULTS, |out| put_defaults_patch(out, patch)),
        Command::RaiseApplyVersion { version } => framed(out, KIND_RAISE_APPLY_VERSION, |out| out.put_u32(*version)),
        Command::CreateGroup(create) => framed(out, KIND_CREATE_GROUP, |out| {
            put_group(out, create.topic, &create.group, &create.settings, &create.start);
        }),
        Command::CreateQueue(create) => framed(out, KIND_CREATE_QUEUE, |out| catalog::put_create_queue(out, create)),
        Command::ChangeQueue(change) => framed(out, KIND_CHANGE_QUEUE, |out| catalog::put_change_queue(out, change)),
        Command::DeleteIncarnation { topic } => framed(out, KIND_DELETE_INCARNATION, |out| out.put_u64(topic.get())),
        Command::Owner(command) => framed(out, KIND_OWNER, |out| command.encode(out)),
        Command::ChangeUser(change) => framed(out, KIND_CHANGE_USER, |out| catalog::put_change_user(out, change)),
        Command::Attach { child, link } => framed(out, KIND_ATTACH, |out| {
            out.put_u64(child.get());
            links::put_new_link(out, link);
        }),
        Command::Detach { parent, child } => framed(out, KIND_DETACH, |out| {
            [parent, child].into_iter().for_each(|topic| out.put_u64(topic.get()));
        }),
        Command::Feed(feed) => framed(out, KIND_FEED, |out| links::put_feed(out, feed)),
        Command::StartMove(start) => framed(out, KIND_START_MOVE, |out| move_tasks::put_start(out, start)),
        Command::MoveMessages(next) => framed(out, KIND_MOVE_MESSAGES, |out| move_tasks::put_messages(out, next)),
        Command::EndMove(end) => framed(out, KIND_END_MOVE, |out| move_tasks::put_end(out, end)),
        Command::Forward(next) => framed(out, KIND_FORWARD, |out| super::forward::put(out, next)),
        Command::Recurring(command) => framed(out, KIND_RECURRING, |out| command.encode(out)),
        Command::SetNodes(table) => framed(out, KIND_SET_NODES, |out| table.encode(out)),
        Command::Restored => framed(out, KIND_RESTORED, |_| ()),
        Command::SetClusterId(id) => framed(out, KIND_SET_CLUSTER_ID, |out| out.put_slice(id)),
        Command::EndRevocation(end) => framed(out, KIND_END_REVOCATION, |out| put_end_revocation(out, end)),
    }
}

fn put_end_revocation(out: &mut BytesMut, end: &EndRevocation) {
    out.put_u64(end.path.get());
    out.put_u64(end.member.get());
    out.put_u64(end.ownership_epoch);
}

fn put_end_member(out: &mut BytesMut, end: &EndMember) {
    out.put_u64(end.path.get());
    out.put_u64(end.member.get());
    out.put_u8(u8::from(end.lost));
}

fn put_trim(out: &mut BytesMut, trim: &Trim) {
    out.put_u64(trim.topic.get());
    out.put_u16(trim.partition.get());
    out.put_u64(trim.below.get());
}

const fn resume_kind(resume: &ResumeMember) -> u8 {
    if resume.subscribed_at.is_some() { KIND_AUTO_RESUME } else { KIND_RESUME_MEMBER }
}

fn put_resume(out: &mut BytesMut, resume: &ResumeMember) {
    out.put_u64(resume.topic.get());
    put_text(out, &resume.group);
    out.put_u64(resume.member.get());
    out.put_u64(resume.secret_hash);
    if let Some(index) = resume.subscribed_at {
        out.put_u64(index.get());
    }
}

fn get_resume(fields: &mut Fields, kind: u8) -> Result<ResumeMember, CommandError> {
    Ok(ResumeMember {
        topic: fields.topic()?,
        group: fields.text()?,
        member: MemberId::new(fields.u64()?),
        secret_hash: fields.u64()?,
        subscribed_at: if kind == KIND_AUTO_RESUME { Some(CommitIndex::new(fields.u64()?)) } else { None },
    })
}

/// Reads one command, without its length.
pub(super) fn decode(bytes: Bytes) -> Result<Command, CommandError> {
    let mut fields = Fields::new(bytes);
    let command = match fields.u8()? {
        KIND_SET_DEFAULTS => Command::SetDefaults(Box::new(get_defaults(&mut fields)?)),
        KIND_CREATE_TOPIC => Command::CreateTopic(get_topic(&mut fields)?),
        KIND_DELETE_TOPIC => Command::DeleteTopic { name: fields.text()? },
        KIND_PUBLISH => Command::Publish(publish::decode_publish(&mut fields)?),
        KIND_PUBLISH_BATCH => Command::PublishBatch(publish::decode_publish_batch(&mut fields)?),
        KIND_ROUTE => Command::Route(super::Route::decode(&mut fields)?),
        KIND_EXCHANGE => Command::Exchange(super::ExchangeCommand::decode(&mut fields)?.into()),
        KIND_PLACEMENT => Command::Placement(super::PlacementCommand::decode(&fields.take_rest())?.into()),
        KIND_FAMILY => Command::Family(super::FamilyCommand::decode(&mut fields)?.into()),
        KIND_JOIN_GROUP => Command::JoinGroup(get_join(&mut fields)?),
        KIND_END_MEMBER => Command::EndMember(EndMember {
            path: PathId::new(fields.u64()?),
            member: MemberId::new(fields.u64()?),
            lost: fields.flag("lost")?,
        }),
        KIND_DELIVER => Command::Deliver(get_deliver(&mut fields)?),
        KIND_SETTLE => Command::Settle(get_settle(&mut fields)?),
        KIND_PURGE_PATH => Command::PurgePath { path: PathId::new(fields.u64()?) },
        KIND_SEEK_PATH => Command::SeekPath { path: PathId::new(fields.u64()?), target: get_target(&mut fields)? },
        KIND_DELETE_GROUP => Command::DeleteGroup { path: PathId::new(fields.u64()?) },
        kind @ (KIND_RESUME_MEMBER | KIND_AUTO_RESUME) => Command::ResumeMember(get_resume(&mut fields, kind)?),
        KIND_TRIM => Command::Trim(Trim {
            topic: fields.topic()?,
            partition: Partition::new(fields.u16()?),
            below: Seq::new(fields.u64()?),
        }),
        KIND_REDRIVE => Command::Redrive(dead_letters::get_redrive(&mut fields)?),
        KIND_CHANGE_JOB => Command::ChangeJob(ChangeJob::decode(&mut fields)?),
        KIND_DROP_DEAD => Command::DropDead(dead_letters::get_drop_dead(&mut fields)?),
        KIND_CHANGE_TOPIC => {
            Command::ChangeTopic(ChangeTopic { topic: fields.topic()?, settings: get_settings(&mut fields)? })
        }
        KIND_CHANGE_GROUP => {
            Command::ChangeGroup(ChangeGroup { path: PathId::new(fields.u64()?), settings: get_settings(&mut fields)? })
        }
        KIND_MEMBER => Command::Member(MemberCommand::decode(&mut fields)?),
        KIND_QUEUE => Command::Queue(QueueCommand::decode(&mut fields)?),
        KIND_EVICT => Command::Evict(Evict::decode(&mut fields)?),
        KIND_SET_PAUSED => Command::SetPaused(SetPaused::decode(&mut fields)?),
        KIND_CHANGE_DEFAULTS => Command::ChangeDefaults(get_defaults_patch(&mut fields)?),
        KIND_RAISE_APPLY_VERSION => Command::RaiseApplyVersion { version: fields.u32()? },
        KIND_CREATE_GROUP => Command::CreateGroup(get_group(&mut fields)?),
        KIND_CREATE_QUEUE => Command::CreateQueue(catalog::get_create_queue(&mut fields)?),
        KIND_CHANGE_QUEUE => Command::ChangeQueue(catalog::get_change_queue(&mut fields)?),
        KIND_DELETE_INCARNATION => Command::DeleteIncarnation { topic: fields.topic()? },
        KIND_OWNER => Command::Owner(OwnerCommand::decode(&mut fields)?),
        KIND_CHANGE_USER => Command::ChangeUser(catalog::get_change_user(&mut fields)?),
        KIND_ATTACH => Command::Attach { child: fields.topic()?, link: links::get_new_link(&mut fields)? },
        KIND_DETACH => Command::Detach { parent: fields.topic()?, child: fields.topic()? },
        KIND_FEED => Command::Feed(links::get_feed(&mut fields)?),
        KIND_START_MOVE => Command::StartMove(move_tasks::get_start(&mut fields)?),
        KIND_MOVE_MESSAGES => Command::MoveMessages(move_tasks::get_messages(&mut fields)?),
        KIND_END_MOVE => Command::EndMove(move_tasks::get_end(&mut fields)?),
        KIND_FORWARD => Command::Forward(Box::new(super::forward::get(&mut fields)?)),
        KIND_RECURRING => Command::Recurring(super::RecurringCommand::decode(&mut fields)?.into()),
        KIND_SET_NODES => {
            let table = NodeTable::decode(&fields.take_rest());
            Command::SetNodes(table.ok_or(CommandError::Field { field: "nodes", found: 0 })?)
        }
        KIND_RESTORED => Command::Restored,
        KIND_SET_CLUSTER_ID => Command::SetClusterId(fields.u128()?.to_be_bytes()),
        super::batch::KIND_COMMIT => Command::Commit(super::Commit::decode(&mut fields)?.into()),
        KIND_TRANSACTION => Command::Transaction(Box::new(get_transaction(&mut fields)?)),
        KIND_END_REVOCATION => Command::EndRevocation(get_end_revocation(&mut fields)?),
        found => return Err(CommandError::UnknownKind { found }),
    };
    if fields.is_empty() { Ok(command) } else { Err(CommandError::TrailingBytes) }
}

/// A bounds-checked, zero-copy field reader.
#[derive(Debug)]
pub(super) struct Fields {
    bytes: Bytes,
}

impl Fields {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn take_rest(&mut self) -> Bytes {
        std::mem::take(&mut self.bytes)
    }

    pub(super) fn u8(&mut self) -> Result<u8, CommandError> {
        self.bytes.try_get_u8().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u16(&mut self) -> Result<u16, CommandError> {
        self.bytes.try_get_u16().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u32(&mut self) -> Result<u32, CommandError> {
        self.bytes.try_get_u32().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u64(&mut self) -> Result<u64, CommandError> {
        self.bytes.try_get_u64().map_err(|_| CommandError::TooShort)
    }

    pub(super) fn u128(&mut self) -> Result<u128, CommandError> {
        Ok(u128::from(self.u64()?) << 64 | u128::from(self.u64()?))
    }

    pub(super) fn topic(&mut self) -> Result<TopicIncarnation, CommandError> {
        self.u64().map(TopicIncarnation::new)
    }

    pub(super) fn flag(&mut self, field: &'static str) -> Result<bool, CommandError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(CommandError::Field { field, found: u64::from(found) }),
        }
    }

    pub(super) fn lease_ms(&mut self) -> Result<u32, CommandError> {
        let lease_ms = self.u32()?;
        let found = u64::from(lease_ms);
        if found > LEASE_MAX_MS { Err(CommandError::Field { field: "lease_ms", found }) } else { Ok(lease_ms) }
    }

    /// Reads bytes with a u32 length prefix. They share the batch's memory.
    pub(super) fn long_bytes(&mut self) -> Result<Bytes, CommandError> {
        let length = self.u32()? as usize;
        if length > self.bytes.len() {
            return Err(CommandError::TooShort);
        }
        Ok(self.bytes.split_to(length))
    }

    /// Reads UTF-8 text with a u16 length prefix.
    pub(super) fn text(&mut self) -> Result<String, CommandError> {
        let length = usize::from(self.u16()?);
        if length > self.bytes.len() {
            return Err(CommandError::TooShort);
        }
        let bytes = self.bytes.split_to(length);
        String::from_utf8(bytes.to_vec())
            .map_err(|error| CommandError::Field { field: "text", found: error.utf8_error().valid_up_to() as u64 })
    }

    pub(super) fn count(&mut self, field: &'static str, most: usize) -> Result<usize, CommandError> {
        let count = usize::from(self.u16()?);
        if count > most { Err(CommandError::Field { field, found: count as u64 }) } else { Ok(count) }
    }
}

fn framed(out: &mut BytesMut, kind: u8, fill: impl FnOnce(&mut BytesMut)) {
    let start = open_command(out, kind);
    fill(out);
    close_command(out, start);
}

/// Apply validates names, so text of any length must be encodable. It is truncated to the wire protocol's limit.
pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    let mut end = text.len().min(usize::from(u16::MAX));
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    out.put_u16(u16::try_from(end).expect("truncated to 16 bits"));
    out.put_slice(&text.as_bytes()[..end]);
}

pub(super) fn put_settings(out: &mut BytesMut, patch: &SettingsPatch) {
    out.put_u8(u8::try_from(patch.values.len()).expect("each setting is named at most once"));
    for (setting, value) in &patch.values {
        out.put_u8(*setting as u8);
        out.put_u64(*value);
        if let Some(text) = patch.text(*setting) {
            put_text(out, text);
        }
    }
}

pub(super) fn get_settings(fields: &mut Fields) -> Result<SettingsPatch, CommandError> {
    let count = usize::from(fields.u8()?);
    let mut patch = SettingsPatch::default();
    for _ in 0..count {
        let number = fields.u8()?;
        let setting =
            Setting::from_number(number).ok_or(CommandError::Field { field: "setting", found: u64::from(number) })?;
        let value = fields.u64()?;
        let is_valid = setting.accepts(value) || (value == UNSET && setting.can_be_unset());
        if !is_valid || patch.entry(setting).is_some() {
            return Err(CommandError::Field { field: setting.key(), found: value });
        }

        if setting.is_text() && value != UNSET {
            let text = fields.text()?;
            if !setting.range().accepts_text(&text) {
                return Err(CommandError::Field { field: setting.key(), found: text.len() as u64 });
            }
            patch.add_text(setting, &text);
        } else {
            patch.add(setting, value);
        }
    }
    Ok(patch)
}

fn put_defaults(out: &mut BytesMut, defaults: &Defaults) {
    out.put_u32(defaults.apply_version);
    out.put_u32(defaults.producer_window);
    out.put_u64(defaults.producer_idle_ms);
    out.put_u64(defaults.state_entries_max);
    out.put_u64(defaults.segment_max_bytes);
    out.put_u64(defaults.max_delayed_per_partition);
    out.put_u64(defaults.idempotency_window_ms);

    // Every build must be able to decode this command. `ChangeDefaults` sets the newer settings.
    let settings = Setting::ALL.iter().filter(|setting| !setting.is_of_version_3());
    let of_all = settings.map(|setting| (*setting, defaults.settings.get(*setting)));
    put_settings(out, &SettingsPatch::of(of_all.collect()));
}

fn get_defaults(fields: &mut Fields) -> Result<Defaults, CommandError> {
    Ok(Defaults {
        apply_version: fields.u32()?,
        producer_window: fields.u32()?,
        producer_idle_ms: fields.u64()?,
        state_entries_max: fields.u64()?,
        segment_max_bytes: fields.u64()?,
        max_delayed_per_partition: fields.u64()?,
        idempotency_window_ms: fields.u64()?,
        settings: TopicSettings::new(&TopicSettings::BUILD, &get_initial_settings(fields)?),
    })
}

fn get_initial_settings(fields: &mut Fields) -> Result<SettingsPatch, CommandError> {
    let patch = get_settings(fields)?;
    match patch.values.iter().find(|(setting, _)| setting.is_of_version_3()) {
        Some((setting, _)) => Err(CommandError::Field { field: "setting", found: *setting as u64 }),
        None => Ok(patch),
    }
}

fn put_defaults_patch(out: &mut BytesMut, patch: &DefaultsPatch) {
    out.put_u8(u8::try_from(patch.values.len()).expect("each key is named at most once"));
    for (key, value) in &patch.values {
        out.put_u8(key.number());
        out.put_u64(*value);
    }
}

fn get_topic(fields: &mut Fields) -> Result<CreateTopic, CommandError> {
    Ok(CreateTopic { name: fields.text()?, settings: get_settings(fields)? })
}

fn get_defaults_patch(fields: &mut Fields) -> Result<DefaultsPatch, CommandError> {
    let numbers: Result<Vec<_>, CommandError> = (0..fields.u8()?).map(|_| Ok((fields.u8()?, fields.u64()?))).collect();
    numbers?.try_into()
}

fn put_group(out: &mut BytesMut, topic: TopicIncarnation, group: &str, settings: &SettingsPatch, start: &StartPolicy) {
    out.put_u64(topic.get());
    put_text(out, group);
    put_settings(out, settings);
    match start {
        StartPolicy::Earliest => out.put_u8(0),
        StartPolicy::Latest => out.put_u8(1),
        StartPolicy::At(places) => {
            out.put_u8(2);
            put_places(out, places);
        }
    }
}

fn get_group(fields: &mut Fields) -> Result<CreateGroup, CommandError> {
    let topic = fields.topic()?;
    let group = fields.text()?;
    let settings = get_settings(fields)?;
    let start = match fields.u8()? {
        0 => StartPolicy::Earliest,
        1 => StartPolicy::Latest,
        2 => StartPolicy::At(get_places(fields, "start")?),
        found => return Err(CommandError::Field { field: "start", found: u64::from(found) }),
    };
    Ok(CreateGroup { topic, group, settings, start })
}

fn put_join(out: &mut BytesMut, join: &JoinGroup) {
    put_group(out, join.topic, &join.group, &join.settings, &join.start);
    out.put_u64(join.member.get());
    out.put_u64(join.secret_hash);
}

fn get_join(fields: &mut Fields) -> Result<JoinGroup, CommandError> {
    let CreateGroup { topic, group, settings, start } = get_group(fields)?;
    Ok(JoinGroup { topic, group, settings, start, member: MemberId::new(fields.u64()?), secret_hash: fields.u64()? })
}

fn get_end_revocation(fields: &mut Fields) -> Result<EndRevocation, CommandError> {
    let (path, member) = (PathId::new(fields.u64()?), MemberId::new(fields.u64()?));
    Ok(EndRevocation { path, member, ownership_epoch: fields.u64()? })
}

fn put_target(out: &mut BytesMut, target: &SeekTarget) {
    match target {
        SeekTarget::Earliest => out.put_u8(0),
        SeekTarget::Latest => out.put_u8(1),
        SeekTarget::At(places) => {
            out.put_u8(2);
            put_places(out, places);
        }
    }
}

fn get_target(fields: &mut Fields) -> Result<SeekTarget, CommandError> {
    match fields.u8()? {
        0 => Ok(SeekTarget::Earliest),
        1 => Ok(SeekTarget::Latest),
        2 => Ok(SeekTarget::At(get_places(fields, "target")?)),
        found => Err(CommandError::Field { field: "target", found: u64::from(found) }),
    }
}

/// Encodes at most `ITEMS_MAX` positions, because no topic has more partitions.
fn put_places(out: &mut BytesMut, places: &[(Partition, Seq)]) {
    out.put_u16(u16::try_from(places.len().min(ITEMS_MAX)).expect("truncated to ITEMS_MAX"));
    for (partition, seq) in places.iter().take(ITEMS_MAX) {
        out.put_u16(partition.get());
        out.put_u64(seq.get());
    }
}

fn get_places(fields: &mut Fields, field: &'static str) -> Result<Vec<(Partition, Seq)>, CommandError> {
    let count = fields.count(field, ITEMS_MAX)?;
    (0..count).map(|_| Ok((Partition::new(fields.u16()?), Seq::new(fields.u64()?)))).collect()
}

#[cfg(test)]
mod tests;
