//! Refuses commands that an older node of the cluster could not decode.

use mortarmq_calls::Failure;
use mortarmq_calls::refusal::upgrade_required;
use mortarmq_shard::{Command, Rule, Setting, SettingsPatch};
use mortarmq_wire::ErrorCode;

use crate::base::Base;

impl Base {
    /// Rejects a request that needs a rule which is not in force yet.
    pub(crate) fn require(&self, rule: Rule) -> Result<(), Failure> {
        let defaults = self.state().defaults();
        if defaults.has(rule) { Ok(()) } else { Err(upgrade_required(rule.version(), defaults.apply_version)) }
    }

    /// Rejects a command whose apply version is not in force yet.
    pub(crate) fn check_apply_version(&self, command: &Command) -> Result<(), Failure> {
        let needed = command.apply_version();
        let active = self.state().defaults().apply_version;
        if needed > active { Err(upgrade_required(needed, active)) } else { Ok(()) }
    }

    /// Rejects a preset or priorities before their apply version. Version 0.2.0 responds with the same code and quoted key, so that
    /// clients need only one fallback.
    pub(crate) fn check_preset(&self, settings: &SettingsPatch) -> Result<(), Failure> {
        for setting in [Setting::MaxPriority, Setting::Preset] {
            if settings.get(setting).is_some() && !self.state().defaults().has_presets() {
                let needed = Rule::Presets.version();
                let text = format!("{:?} needs apply_version {needed}; upgrade every node first", setting.key());
                return Err(Failure::new(ErrorCode::InvalidTopic, text));
            }
        }
        Ok(())
    }
}
