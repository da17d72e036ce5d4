//! The apply version that each command needs.

use super::{
    ChangeGroup, ChangeQueue, ChangeTopic, Command, CreateGroup, CreateQueue, CreateTopic, Deliver, ExchangeCommand,
    FamilyCommand, Grant, Import, JoinGroup, LeaseStyle, MoveStep, PublishRecord, RecurringAction, SettleKind, Take,
};
use crate::defaults::{DefaultKey, DefaultsPatch, PIN};
use crate::settings::{Preset, Setting, SettingsPatch, UNSET};

impl Command {
    /// The apply version that introduced this command. A leader must not propose it before that version is in force, because
    /// older builds cannot decode it.
    #[must_use]
    pub fn apply_version(&self) -> u32 {
        self.version_of_kind().max(self.version_of_fields())
    }

    /// The apply version that the values of the fields need, which can be later than that of the command's kind.
    fn version_of_fields(&self) -> u32 {
        if let Self::ChangeJob(change) = self {
            change.action.apply_version()
        } else if let Self::Settle(settle) = self {
            settle.items.iter().map(|item| item.kind.apply_version()).max().unwrap_or(1)
        } else if let Self::Transaction(both) = self
            && both.acks.items.iter().any(|item| !item.kind.is_ack())
        {
            6
        } else if let Self::Deliver(Deliver { grant: Grant::Take(Take { style: LeaseStyle::Heads, .. }), .. }) = self {
            6
        } else if self.has_settings_of_version_6() {
            6
        } else if self.has_fields_of_version_5() {
            5
        } else if self.has_fields_of_version_4() {
            4
        } else if self.has_fields_of_version_3() {
            3
        } else if self.has_fields_of_version_2() {
            2
        } else {
            1
        }
    }

    fn has_fields_of_version_2(&self) -> bool {
        match self {
            Self::Publish(publish) => publish.record.is_of_version_2(),
            Self::PublishBatch(batch) => batch.records.iter().any(PublishRecord::is_of_version_2),
            Self::Deliver(Deliver { grant, .. }) => matches!(grant, Grant::Take(_)),
            Self::JoinGroup(join) => join.settings.is_exclusive(),
            _ => false,
        }
    }

    fn has_settings_of_version_6(&self) -> bool {
        match self {
            Self::CreateTopic(CreateTopic { settings, .. })
            | Self::ChangeTopic(ChangeTopic { settings, .. })
            | Self::CreateQueue(CreateQueue { settings, .. })
            | Self::ChangeQueue(ChangeQueue { settings, .. }) => settings.is_of_version_6(),
            Self::Declare(declare) => {
                declare.settings.is_of_version_6()
                    || declare.declarations.0.iter().any(|it| !it.terms.is_empty() || it.settings.is_of_version_6())
            }
            _ => false,
        }
    }

    fn has_fields_of_version_5(&self) -> bool {
        match self {
            Self::Transaction(both) => both.acks.items.iter().any(|item| item.kind != SettleKind::Ack),
            Self::Exchange(command) => match &**command {
                ExchangeCommand::Bind { binding, .. }
                | ExchangeCommand::Unbind { binding, .. }
                | ExchangeCommand::Variant { binding, .. } => binding.has_long_value(),
                ExchangeCommand::Create(_) | ExchangeCommand::Delete { .. } => false,
            },
            _ => false,
        }
    }

    fn has_fields_of_version_4(&self) -> bool {
        match self {
            Self::Route(route) => route.is_partial,
            Self::Redrive(redrive) => redrive.is_sized(),
            Self::Family(command) => {
                matches!(**command, FamilyCommand::Move(_, MoveStep::Import(Import { state: Some(_), .. })))
            }
            Self::SetNodes(table) => table.rows.values().any(|row| row.had_no_replica),
            Self::Exchange(command) => matches!(**command, ExchangeCommand::Variant { .. }),
            Self::Recurring(command) => {
                use RecurringAction::{Pause, Reset, Resume, Retime};
                matches!(command.action, Retime { .. } | Reset { .. } | Pause(_) | Resume { .. })
            }
            Self::CreateTopic(CreateTopic { settings, .. })
            | Self::ChangeTopic(ChangeTopic { settings, .. })
            | Self::CreateGroup(CreateGroup { settings, .. })
            | Self::JoinGroup(JoinGroup { settings, .. })
            | Self::ChangeGroup(ChangeGroup { settings, .. }) => settings.is_of_version_4(),
            Self::CreateQueue(CreateQueue { settings, queue, .. })
            | Self::ChangeQueue(ChangeQueue { settings, queue, .. }) => {
                settings.is_of_version_4() || queue.is_of_version_4()
            }
            Self::ChangeDefaults(patch) => patch.is_of_version_4(),
            _ => false,
        }
    }

    fn has_fields_of_version_3(&self) -> bool {
        match self {
            Self::Publish(publish) => publish.record.alternate_key.is_some(),
            Self::PublishBatch(batch) => batch.records.iter().any(|record| record.alternate_key.is_some()),
            Self::CreateTopic(CreateTopic { settings, .. })
            | Self::ChangeTopic(ChangeTopic { settings, .. })
            | Self::CreateGroup(CreateGroup { settings, .. })
            | Self::JoinGroup(JoinGroup { settings, .. })
            | Self::ChangeGroup(ChangeGroup { settings, .. }) => settings.is_of_version_3(),
            Self::CreateQueue(CreateQueue { omits_queue: true, .. }) => true,
            Self::CreateQueue(CreateQueue { settings, queue, .. })
            | Self::ChangeQueue(ChangeQueue { settings, queue, .. }) => {
                settings.is_of_version_3() || queue.is_of_version_3()
            }
            Self::ChangeDefaults(patch) => patch.is_of_version_3(),
            Self::ResumeMember(resume) => resume.subscribed_at.is_some(),
            Self::SetNodes(table) => table.has_nodes_without_replica(),
            _ => false,
        }
    }
}

impl SettingsPatch {
    /// Whether the patch unsets a setting, or names one that older apply versions lack.
    fn is_of_version_3(&self) -> bool {
        self.values.iter().any(|(setting, value)| setting.apply_version() >= 3 || *value == UNSET)
    }

    fn is_of_version_6(&self) -> bool {
        self.values.iter().any(|(setting, _)| setting.apply_version() >= 6)
    }

    /// Whether the patch has a value that needs apply version 4.
    fn is_of_version_4(&self) -> bool {
        self.get(Setting::Preset) == Some(Preset::Jobs as u64)
            || self.values.iter().any(|(setting, _)| setting.apply_version() >= 4)
    }
}

impl DefaultsPatch {
    /// Whether the patch unsets or pins a default, or names one that older apply versions lack.
    fn is_of_version_3(&self) -> bool {
        let is_new = |key| matches!(key, DefaultKey::Setting(setting) if setting.apply_version() >= 3);
        self.values.iter().any(|(key, value)| is_new(*key) || matches!(*value, UNSET | PIN))
    }

    /// Whether the patch names a default that needs apply version 4.
    fn is_of_version_4(&self) -> bool {
        self.values.iter().any(|(key, _)| matches!(key, DefaultKey::Setting(setting) if setting.apply_version() >= 4))
    }
}
