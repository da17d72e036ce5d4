//! The apply version that each command needs.

use super::{
    ChangeGroup, ChangeQueue, ChangeTopic, Command, CreateGroup, CreateQueue, CreateTopic, Deliver, Grant, JoinGroup,
    OwnerCommand, PublishRecord, ResumeMember, SettleKind,
};

impl Command {
    /// The apply version that introduced this command. A leader must not propose it before that version is in force, because
    /// older builds cannot decode it.
    #[must_use]
    pub fn apply_version(&self) -> u32 {
        match self {
            _ if self.has_settings_of_version_3() => 3,
            Self::CreateQueue(create) if create.omits_queue => 3,
            Self::Member(_) | Self::Queue(_) | Self::Forward(_) | Self::Family(_) | Self::Placement(_) => 3,
            Self::SetNodes(table) if table.has_nodes_without_replica() => 3,
            Self::CreateGroup(_)
            | Self::CreateQueue(_)
            | Self::ChangeQueue(_)
            | Self::DeleteIncarnation { .. }
            | Self::ChangeUser(_)
            | Self::Attach { .. }
            | Self::Detach { .. }
            | Self::Feed(_)
            | Self::StartMove(_)
            | Self::MoveMessages(_)
            | Self::EndMove(_)
            | Self::SetNodes(_)
            | Self::Restored
            | Self::Transaction(_)
            | Self::EndRevocation(_)
            | Self::Deliver(Deliver { grant: Grant::Take(_), .. }) => 2,
            Self::Route(_) | Self::Exchange(_) | Self::Commit(_) => crate::exchange::APPLY_VERSION,
            Self::Owner(_) => OwnerCommand::APPLY_VERSION,
            Self::SetClusterId(_) | Self::SetPaused(_) | Self::Recurring(_) => 3,
            Self::Publish(publish) if publish.record.alternate_key.is_some() => 3,
            Self::PublishBatch(batch) if batch.records.iter().any(|record| record.alternate_key.is_some()) => 3,
            Self::Evict(_) | Self::ChangeJob(_) | Self::ResumeMember(ResumeMember { subscribed_at: Some(_), .. }) => 3,
            Self::Settle(settle)
                if settle.items.iter().any(|item| matches!(item.kind, SettleKind::Postpone { .. })) =>
            {
                3
            }
            Self::JoinGroup(join) if join.settings.is_exclusive() => 2,
            Self::Publish(publish) if publish.record.is_of_version_2() => 2,
            Self::PublishBatch(batch) if batch.records.iter().any(PublishRecord::is_of_version_2) => 2,
            Self::Settle(settle) if settle.items.iter().any(|item| item.kind.is_of_version_2()) => 2,
            Self::SetDefaults(_)
            | Self::CreateTopic(_)
            | Self::DeleteTopic { .. }
            | Self::Publish(_)
            | Self::PublishBatch(_)
            | Self::JoinGroup(_)
            | Self::EndMember(_)
            | Self::Deliver(_)
            | Self::Settle(_)
            | Self::PurgePath { .. }
            | Self::SeekPath { .. }
            | Self::DeleteGroup { .. }
            | Self::ResumeMember(_)
            | Self::Trim(_)
            | Self::Redrive(_)
            | Self::DropDead(_)
            | Self::ChangeTopic(_)
            | Self::ChangeGroup(_)
            | Self::ChangeDefaults(_)
            | Self::RaiseApplyVersion { .. } => 1,
        }
    }

    fn has_settings_of_version_3(&self) -> bool {
        match self {
            Self::CreateTopic(CreateTopic { settings, .. })
            | Self::ChangeTopic(ChangeTopic { settings, .. })
            | Self::CreateGroup(CreateGroup { settings, .. })
            | Self::JoinGroup(JoinGroup { settings, .. })
            | Self::ChangeGroup(ChangeGroup { settings, .. }) => settings.is_of_version_3(),
            Self::CreateQueue(CreateQueue { settings, queue, .. })
            | Self::ChangeQueue(ChangeQueue { settings, queue, .. }) => {
                settings.is_of_version_3() || queue.is_of_version_3()
            }
            Self::ChangeDefaults(patch) => patch.is_of_version_3(),
            _ => false,
        }
    }
}
