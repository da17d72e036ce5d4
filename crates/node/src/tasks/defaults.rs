//! The first leader of a cluster writes its initial values to the catalog.

use mortarmq_shard::defaults::PIN;
use mortarmq_shard::{Command, DefaultKey, DefaultsPatch, Rule, Setting};

use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

pub(crate) fn add_defaults(engine: &mut Engine) {
    if engine.writes.proposer().is_forced() && engine.base.state().defaults.is_none() {
        engine
            .writes
            .add_command(&Command::SetDefaults(Box::new(engine.base.config.initial.clone())), WaiterKind::Nobody);
    }
}

/// Marks the configured defaults that equal the built-in ones as explicit, as soon as the apply `version` can record that.
/// Also sets those that `SetDefaults` cannot hold.
pub(super) fn pin_initial_defaults(engine: &mut Engine, version: u32) {
    let mut values = Vec::new();
    let active = engine.base.state().defaults().apply_version;
    let is_new = |setting: &&Setting| {
        // The oldest settings got their sources together with presets.
        let rule = setting.rule().unwrap_or(Rule::Presets);
        rule.is_in_force(version) && !rule.is_in_force(active)
    };
    for &setting in Setting::ALL.iter().filter(is_new) {
        let key = DefaultKey::Setting(setting);
        if engine.base.config.initial_set.contains(&key)
            && engine.base.config.initial.get(key) == setting.default_value()
        {
            values.push((key, PIN));
        } else if engine.base.config.initial_set.contains(&key) && setting.rule().is_some() {
            values.push((key, engine.base.config.initial.get(key)));
        }
    }

    if !values.is_empty() {
        engine.writes.add_command(&Command::ChangeDefaults(DefaultsPatch { values }), WaiterKind::Nobody);
    }
}
