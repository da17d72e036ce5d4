//! The settings of a new queue before [`Rule::Presets`](crate::Rule::Presets).

use crate::settings::{Setting, SettingsPatch, TopicSettings};

/// Completes the settings of a new queue at apply version 2. It inherits only values other than the built-in ones.
pub(crate) fn complete_v2(topic: &TopicSettings, mut given: SettingsPatch) -> SettingsPatch {
    // Either backoff setting alone would have no effect with the other at 0.
    let is_set = |setting: Setting| given.get(setting).is_some() || topic.get(setting) != setting.default_value();
    let backs_off = is_set(Setting::RetryBackoffBaseMs) || is_set(Setting::RetryBackoffMaxMs);
    for (setting, value) in DEFAULTS_V2 {
        let is_inherited = match setting {
            Setting::RetryBackoffBaseMs | Setting::RetryBackoffMaxMs => backs_off,
            Setting::ExpireIdleMs => false,
            _ => topic.get(setting) != setting.default_value(),
        };
        if !is_inherited {
            given.add(setting, value);
        }
    }
    given
}

/// The settings in which a queue differs from other groups at apply version 2.
const DEFAULTS_V2: [(Setting, u64); 6] = [
    (Setting::RetryBackoffBaseMs, 0),
    (Setting::RetryBackoffMaxMs, 0),
    (Setting::Order, 0),
    (Setting::MaxAckedAhead, 1024),
    (Setting::MaxInFlight, 1024),
    (Setting::ExpireIdleMs, 0),
];
