//! Refuses commands that an older node of the cluster could not decode.

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::upgrade_required;
use mortarmq_shard::command::OwnerCommand;
use mortarmq_shard::{Command, Setting, SettingsPatch};
use mortarmq_wire::ErrorCode;

use crate::base::Base;

impl Base {
    pub(crate) fn supports_calls(&self) -> bool {
        self.state().defaults().apply_version >= 2
    }

    /// The error for a request that needs apply version 2 while that is not in force.
    pub(crate) fn refusal_for_version(&self) -> Option<Failure> {
        self.require_version(2).err()
    }

    /// The error for an [`OwnerCommand`] before every node supports it.
    pub(crate) fn refusal_for_owners(&self) -> Option<Failure> {
        self.require_version(OwnerCommand::APPLY_VERSION).err()
    }

    pub(crate) fn check_apply_version(&self, command: &Command) -> Result<(), Failure> {
        self.require_version(command.apply_version())
    }

    pub(crate) fn require_version(&self, needed: u32) -> Result<(), Failure> {
        let active = self.state().defaults().apply_version;
        if needed > active { Err(upgrade_required(needed, active)) } else { Ok(()) }
    }

    /// Rejects a preset or priorities before their apply version. Version 0.2.0 responds with the same code and quoted key, so that
    /// clients need only one fallback.
    pub(crate) fn check_preset(&self, settings: &SettingsPatch) -> Result<(), Failure> {
        for setting in [Setting::MaxPriority, Setting::Preset] {
            if settings.get(setting).is_some() && !self.state().defaults().has_presets() {
                let text = format!("{:?} needs apply_version 3; upgrade every node first", setting.key());
                return Err(Failure::new(ErrorCode::InvalidTopic, text));
            }
        }
        Ok(())
    }
}
