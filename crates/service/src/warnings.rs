//! Warnings about requests that are valid, but probably do not do what their caller meant.

use std::collections::BTreeMap;

use mortarmq_admin_api::{GroupView, TopicView, group_set_command};
use mortarmq_calls::{Settings, queries};
use mortarmq_shard::Setting;
use mortarmq_shard::settings::{Preset, Scope, Source};

use crate::queue::Queue;

impl Queue {
    /// Warns of the parts of a schema that check nothing. Returns no warning if the validation pool is full.
    pub async fn schema_warnings(&self, document: Option<String>) -> Vec<String> {
        let Some(document) = document else { return Vec::new() };
        self.schemas.run(move || Ok(mortarmq_schema::warnings(&document))).await.unwrap_or_default()
    }

    /// Names the groups that a change of their topic did not reach, each with the command to change it. It checks no grant.
    pub async fn override_warnings(&self, topic: &TopicView, given: &Settings) -> Vec<String> {
        let is_given = |setting| given.keys().any(|key| Setting::named(key) == Some(setting));
        let changed: Vec<_> = Setting::ALL
            .iter()
            .copied()
            .filter(|setting| setting.scope() == Scope::Group && is_given(*setting))
            .collect();
        if changed.is_empty() {
            return Vec::new();
        }

        let reply = self.run_query(queries::Groups { topic: topic.summary.name.clone() }).await;
        let Ok(view) = reply.result else {
            return vec!["could not list the groups; those that set their own value keep it".to_owned()];
        };
        view.groups.iter().filter_map(|group| override_warning(topic, group, &changed)).collect()
    }
}

/// Warns if the `given` settings leave the backoff's base above its maximum. `current` has the values that apply otherwise, as far as
/// they are known.
#[must_use]
pub fn backoff_warning(given: &Settings, current: &Settings) -> Option<String> {
    let base = Setting::RetryBackoffBaseMs.key();
    let max = Setting::RetryBackoffMaxMs.key();
    if !given.contains_key(base) && !given.contains_key(max) {
        return None;
    }

    let value = |key: &str| given.get(key).filter(|value| !value.is_null()).or(current.get(key))?.as_u64();
    let base_ms = value(base)?;
    let (max_ms, condition) = match value(max) {
        Some(max_ms) => (max_ms, ""),
        None => (Preset::Jobs.value_of(Setting::RetryBackoffMaxMs), ", unless another maximum is inherited"),
    };
    (base_ms > max_ms)
        .then(|| format!("{base} ({base_ms}) is above {max}, so a retry waits at most {max_ms} ms{condition}"))
}

/// Warns if the `given` settings limit attempts where the preset has no backoff.
#[must_use]
pub fn attempts_warning(given: &Settings, current: &Settings, sources: &BTreeMap<String, String>) -> Option<String> {
    let base = Setting::RetryBackoffBaseMs.key();
    let attempts = given.get(Setting::MaxAttempts.key())?.as_u64()?;
    let lacks_backoff = *current.get(base)? == 0 && sources.get(base)? == Source::Preset.name();

    (attempts > 1 && lacks_backoff).then(|| {
        format!("the preset simple has no backoff, so a brief failure can use up all {attempts} attempts; set {base}")
    })
}

/// Warns if the `given` settings about keys do less than they seem to. `current` has the values after the change.
#[must_use]
pub fn fairness_warning(given: &Settings, current: &Settings, has_priorities: bool) -> Option<String> {
    let is_on =
        |settings: &Settings, key: &str| settings.get(key).is_some_and(|it| *it == true || it.as_u64() > Some(0));
    let limits = [Setting::MaxLeasesPerKey, Setting::KeyIntervalMs, Setting::KeepLatest].map(Setting::key);

    if given.get(Setting::Fair.key()).is_some_and(|fair| *fair == false)
        && let Some(key) = limits.iter().find(|key| is_on(current, key))
    {
        return Some(format!("keys still take turns, because {key} implies fair"));
    }
    let order = Setting::Order.key();
    let is_ordered = given.get(order).is_some_and(|it| *it == "key");
    let key =
        limits.into_iter().find(|key| is_on(given, key)).or(is_ordered.then_some(order)).filter(|_| has_priorities)?;
    Some(format!("this topic has priorities, and {key} applies to each priority of a key separately"))
}

fn override_warning(topic: &TopicView, group: &GroupView, changed: &[Setting]) -> Option<String> {
    let pair = |key: &str, settings: &Settings| Some(format!("{key}={}", settings.get(key)?).replace('"', ""));

    let mut kept = Vec::new();
    let mut remedies = Vec::new();
    for &setting in changed {
        let key = setting.key();
        let source = group.sources.get(key).map_or("", String::as_str);
        let is_own = source == Source::Group.name() || source == Source::Stored.name();
        let can_inherit = !source.is_empty();
        if group.settings.get(key) == topic.settings.get(key) || (can_inherit && !is_own) {
            continue;
        }

        kept.push(pair(key, &group.settings)?);
        remedies.push(if can_inherit { format!("{key}=unset") } else { pair(key, &topic.settings)? });
    }

    let name = &group.stats.group;
    let command = group_set_command(&topic.summary.name, name, &remedies);
    (!kept.is_empty()).then(|| format!("group {name} keeps {}; to change that: {command}", kept.join(" ")))
}
