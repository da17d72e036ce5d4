//! A patch: the settings that one request names.

use serde_json::{Map, Value};

use super::{Scope, Setting, SettingError, TEXT, UNSET, nearest_of};
use crate::names::source_name;
use crate::queue::QueueSettingError;

/// The settings that a request specifies. Only these are compared and changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsPatch {
    /// Setting and value or [`UNSET`], in the order of the settings' numbers, each at most once.
    pub values: Vec<(Setting, u64)>,
    /// The dead-letter exchange and routing key, if `values` sets either. Boxed to keep commands small.
    texts: Option<Box<[String; 2]>>,
}

impl SettingsPatch {
    /// A patch without texts. The values must be in the order of the settings' numbers.
    #[must_use]
    pub const fn of(values: Vec<(Setting, u64)>) -> Self {
        Self { values, texts: None }
    }

    /// Reads a JSON object of settings.
    ///
    /// # Errors
    /// The first key that is unknown, misplaced or out of range.
    pub fn from_json(object: &Map<String, Value>, scope: Scope) -> Result<Self, SettingError> {
        Self::read(object, scope, |_| false)
    }

    /// Reads a change of settings, in which `null` unsets one.
    ///
    /// # Errors
    /// As [`Self::from_json`].
    pub fn change_from_json(object: &Map<String, Value>, scope: Scope) -> Result<Self, SettingError> {
        Self::read(object, scope, Setting::can_be_unset)
    }

    fn read(object: &Map<String, Value>, scope: Scope, takes_null: fn(Setting) -> bool) -> Result<Self, SettingError> {
        let mut patch = Self::default();
        for (key, value) in object {
            let setting = Setting::named(key).ok_or_else(|| {
                let in_scope = Setting::KEYS.iter().filter(|setting| scope == Scope::Topic || setting.scope() == scope);
                let known: Vec<&str> = in_scope.map(|setting| setting.key()).collect();
                let nearest = nearest_of(&known, key);
                SettingError::UnknownKey { key: key.clone(), nearest, known: known.join(", ") }
            })?;
            if scope == Scope::Group && setting.scope() == Scope::Topic {
                return Err(SettingError::NotHere { key: setting.key() });
            }

            if scope == Scope::Topic && setting.is_only_of_groups() {
                return Err(SettingError::NotInherited { key: setting.key() });
            }
            let range = if scope == Scope::Topic { setting.inherited_range() } else { setting.range() };
            let number = match range.read(setting.key(), value) {
                Err(error) if takes_null(setting) => error.unless_unset(value)?,
                read => read?,
            };
            if patch.entry(setting).is_some_and(|earlier| earlier != number) {
                return Err(SettingError::Twice { key: setting.key() });
            }
            match value.as_str() {
                Some(text) if setting.is_text() => patch.add_text(setting, text),
                Some(_) | None => patch.add(setting, number),
            }
        }

        let is_on = |setting| patch.get(setting).is_some_and(|value| value != 0);
        if is_on(Setting::MaxPriority) && is_on(Setting::Order) {
            Err(SettingError::OrderWithPriorities)
        } else {
            Ok(patch)
        }
    }

    /// The value of one setting, if the request sets it.
    #[must_use]
    pub fn get(&self, setting: Setting) -> Option<u64> {
        self.entry(setting).filter(|value| *value != UNSET)
    }

    /// The value of one setting or [`UNSET`], if the request names it.
    #[must_use]
    pub fn entry(&self, setting: Setting) -> Option<u64> {
        self.values.iter().find(|(named, _)| *named == setting).map(|(_, value)| *value)
    }

    /// The value of a [text setting](Setting::is_text), if the request sets it.
    #[must_use]
    pub fn text(&self, setting: Setting) -> Option<&str> {
        if !setting.is_text() {
            return None;
        }

        self.get(setting)?;
        Some(self.texts.as_ref().map_or("", |texts| &texts[text_slot(setting)]))
    }

    /// Checks the settings of a group against the name of its topic.
    ///
    /// # Errors
    /// If the group would drop a dead letter in favor of another.
    pub fn check_for_group_of(&self, topic: &str) -> Result<(), QueueSettingError> {
        let is_refused = source_name(topic).is_some() && self.get(Setting::KeepLatest) == Some(1);
        if is_refused { Err(QueueSettingError::LatestDeadLetter) } else { Ok(()) }
    }

    /// Whether it asks for an exclusive group.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.get(Setting::Type) == Some(1)
    }

    /// The group settings in the patch.
    pub fn of_groups(&self) -> impl Iterator<Item = (Setting, u64)> {
        self.values.iter().copied().filter(|(setting, _)| setting.scope() == Scope::Group)
    }

    /// Adds a setting, unless the patch already has a value for it.
    pub fn add(&mut self, setting: Setting, value: u64) {
        if self.entry(setting).is_none() {
            self.values.push((setting, value));
            self.values.sort_unstable_by_key(|(setting, _)| *setting);
        }
    }

    /// As [`Self::add`], for a text setting.
    pub fn add_text(&mut self, setting: Setting, text: &str) {
        if self.entry(setting).is_none() {
            self.add(setting, TEXT);
            text.clone_into(&mut self.texts.get_or_insert_default()[text_slot(setting)]);
        }
    }

    /// Adds a setting with the value that another patch gives it, if any.
    pub(super) fn add_from(&mut self, other: &Self, setting: Setting) {
        if let Some(text) = other.text(setting) {
            self.add_text(setting, text);
        } else if let Some(value) = other.get(setting) {
            self.add(setting, value);
        }
    }

    /// The settings that differ from the values in `have`, as text for a refusal.
    #[must_use]
    pub fn differences(&self, have: impl Fn(Setting) -> Value) -> Vec<String> {
        let mut differences = Vec::new();
        for &(setting, number) in &self.values {
            let current = have(setting);
            let wanted = self.text(setting).map_or_else(|| setting.show(number), Value::from);
            if current != wanted {
                let current = if current.is_null() { "unset".to_owned() } else { current.to_string() };
                differences.push(format!("{} is {current}, not {wanted}", setting.key()));
            }
        }
        differences
    }
}

fn text_slot(setting: Setting) -> usize {
    usize::from(setting == Setting::DeadLetterRoutingKey)
}
