//! Builds `GET /v1/defaults` from the state: the cluster's default settings. Also lists the sources of any settings.

use std::collections::BTreeMap;

use mortarmq_admin_api::DefaultsView;
use mortarmq_calls::Settings;
use mortarmq_shard::settings::{Preset, Source};
use mortarmq_shard::{DefaultKey, Setting, State};

pub(crate) fn view(state: &State) -> DefaultsView {
    let defaults = state.defaults();
    let is_supported = |key: &DefaultKey| !matches!(key, DefaultKey::Setting(setting) if !defaults.supports(*setting));
    let value = |key| match key {
        DefaultKey::Setting(setting) if defaults.explicit(setting).is_none() => {
            defaults.preset_value(Preset::Standard, setting)
        }
        _ => defaults.get(key),
    };
    let shown =
        DefaultKey::all().filter(is_supported).map(|key| (key.key().to_owned(), key.show(value(key)))).collect();
    let source = |setting| if defaults.explicit(setting).is_some() { Source::Cluster } else { Source::Preset };
    DefaultsView { sources: sources(&shown, source), defaults: shown }
}

/// The source of each setting in `shown`.
pub(crate) fn sources(shown: &Settings, source: impl Fn(Setting) -> Source) -> BTreeMap<String, String> {
    let mut sources = BTreeMap::new();
    for &setting in Setting::ALL.iter().chain([&Setting::MaxPriority]).chain(Setting::OF_QUEUE) {
        let key = [setting.key(), DefaultKey::Setting(setting).key()].into_iter().find(|key| shown.contains_key(*key));
        if let Some(key) = key {
            sources.insert(key.to_owned(), source(setting).name().to_owned());
        }
    }
    sources
}
