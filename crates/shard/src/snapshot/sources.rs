//! The section of a snapshot that holds the presets and the sources of settings. Versions 1 and 2 lack it.
//!
//! A list has one [`Source`] for each setting, by ascending number: 23 bytes, or 27 from version 4 on.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | defaults | 23 | the list of the cluster defaults | an explicit value taken for an unset one |
//! | topics | n × (1 + 23 + m) | flags, list and queue settings, by ascending incarnation | as above |
//! | groups | n × 23 | lists, by ascending id | a group that disagrees with its topic |
//!
//! Bits 0 and 1 of the flags are the preset. Bit 2 says that the partitions are priorities, and bit 3 that queue settings follow:
//! for each of [`Setting::OF_QUEUE`] that the version has, its value (8; all ones if unset), and then its text if it has one. Bit 4 says that the topic
//! has stored a message with a TTL. From version 4 on, bit 5 says that its creator named the preset, bit 6 that one of its groups has had a consumer,
//! and bit 7 that it may have stored a message with a key.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use super::section::{Body, put_text};
use super::{SnapshotError, StateSnapshot};
use crate::catalog::Listing;
use crate::settings::{Preset, Setting, SettingsPatch, Source, UNSET, Values};
use crate::state::State;

pub(super) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let version = snapshot.head.defaults.as_ref().map_or(0, |defaults| defaults.apply_version);
    let put_list = |out: &mut BytesMut, values: &Values| {
        out.extend(listed(Setting::ALL, version).map(|it| values.source(it) as u8))
    };

    if let Some(defaults) = &snapshot.head.defaults {
        put_list(out, &defaults.settings.values);
    }
    for topic in snapshot.topics.values() {
        let priorities = if topic.has_priorities() { FLAG_PRIORITIES } else { 0 };
        let queue = if topic.settings.queue.is_some() { FLAG_QUEUE } else { 0 };
        let ttl = if topic.has_ttl { FLAG_TTL } else { 0 };
        let named = if topic.settings.has_named_preset() { FLAG_NAMED } else { 0 };
        let read = if topic.has_read_group { FLAG_READ } else { 0 };
        let keys = if topic.has_keys { FLAG_KEYS } else { 0 };
        out.put_u8(topic.settings.preset() as u8 | priorities | queue | ttl | named | read | keys);
        put_list(out, &topic.settings.values);
        if let Some(queue) = &topic.settings.queue {
            put_queue(out, queue, version);
        }
    }
    for (_, saved) in &snapshot.groups {
        put_list(out, &saved.group.settings.values);
    }
}

/// Adds presets and sources to a state that has its values.
pub(super) fn take(body: &mut Body, state: &mut State) -> Result<(), SnapshotError> {
    let version = state.defaults().apply_version;
    if let Some(defaults) = &mut state.defaults {
        take_list(body, version, &mut defaults.settings.values, &[Source::Stored, Source::Cluster])?;
    }

    let of_version_4 = if version >= 4 { FLAG_NAMED | FLAG_READ | FLAG_KEYS } else { 0 };
    for topic in state.topics.values_mut() {
        let flags = body.u8()?;
        let preset = u64::from(flags & !(FLAG_PRIORITIES | FLAG_QUEUE | FLAG_TTL | of_version_4));
        if !Setting::Preset.accepts(preset) {
            return Err(body.wrong("preset", preset));
        }

        Arc::make_mut(topic).has_ttl = flags & FLAG_TTL != 0;
        Arc::make_mut(topic).has_read_group = flags & FLAG_READ != 0;
        if flags & FLAG_KEYS != 0 {
            Arc::make_mut(topic).note_first_key(&mut state.groups);
        }
        let values = &mut Arc::make_mut(topic).settings.values;
        values.set(Setting::Preset, preset, if flags & FLAG_NAMED != 0 { Source::Topic } else { Source::Stored });
        take_list(body, version, values, &SOURCES[..Source::Group as usize])?;

        if flags & FLAG_PRIORITIES != 0 {
            let partitions = values.get(Setting::Partitions);
            let Ok(max_priority @ 1..) = u8::try_from(partitions - 1) else {
                return Err(body.wrong("priorities", partitions));
            };
            values.set(Setting::MaxPriority, max_priority.into(), Source::Topic);
            if !topic.holds_dead_letters() {
                state.priorities_total += usize::from(max_priority);
            }
        }

        let (max_priority, is_task) = (topic.settings.max_priority(), topic.settings.preset() == Preset::Jobs);
        let listing = Listing::clone(state.catalog.topic(&topic.name).expect("listed when it was read"));
        Arc::make_mut(&mut state.catalog).list(topic.name.clone(), Listing { max_priority, is_task, ..listing });

        if flags & FLAG_QUEUE != 0 {
            let queue = take_queue(body, version)?;
            if queue.values.is_empty() || topic.holds_dead_letters() {
                return Err(body.wrong("flags", flags.into()));
            }
            Arc::make_mut(topic).settings.change_queue(&queue);
        }
    }

    if let Some((id, _)) = state.topics.iter().find(|(_, topic)| !state.has_valid_sizes(topic)) {
        return Err(body.wrong("sizes", id.get()));
    }

    for id in state.groups.keys().copied().collect::<Vec<_>>() {
        take_list(body, version, &mut state.group_mut(id).expect("listed above").settings.values, &SOURCES)?;

        let group = &state.groups[&id];
        if state.changed_settings(group, &SettingsPatch::default()) != group.settings {
            return Err(body.wrong("inherited settings", id.get()));
        }
    }
    Ok(())
}

/// Those of the settings that a snapshot of an apply version has.
fn listed(settings: &[Setting], apply_version: u32) -> impl Iterator<Item = Setting> {
    settings.iter().copied().filter(move |setting| setting.apply_version() <= apply_version.max(3))
}

fn take_list(
    body: &mut Body,
    apply_version: u32,
    values: &mut Values,
    allowed: &[Source],
) -> Result<(), SnapshotError> {
    for setting in listed(Setting::ALL, apply_version) {
        let number = body.u8()?;
        let mut sources =
            allowed.iter().map(|source| if *source == Source::Stored { setting.unrecorded_source() } else { *source });
        let Some(source) = sources.find(|source| *source as u8 == number) else {
            return Err(body.wrong("source", u64::from(number)));
        };
        values.set(setting, values.get(setting), source);
    }
    Ok(())
}

fn put_queue(out: &mut BytesMut, queue: &SettingsPatch, apply_version: u32) {
    for setting in listed(Setting::OF_QUEUE, apply_version) {
        out.put_u64(queue.get(setting).unwrap_or(UNSET));
        if let Some(text) = queue.text(setting) {
            put_text(out, text);
        }
    }
}

fn take_queue(body: &mut Body, apply_version: u32) -> Result<SettingsPatch, SnapshotError> {
    let mut queue = SettingsPatch::default();
    for setting in listed(Setting::OF_QUEUE, apply_version) {
        match body.u64()? {
            UNSET => {}
            value if !setting.accepts(value) => return Err(body.wrong(setting.key(), value)),
            value if !setting.is_text() => queue.add(setting, value),
            _ => {
                let text = body.text(setting.key())?;
                if !setting.range().accepts_text(&text) {
                    return Err(body.wrong(setting.key(), text.len() as u64));
                }
                queue.add_text(setting, &text);
            }
        }
    }
    Ok(queue)
}

const FLAG_PRIORITIES: u8 = 4;
const FLAG_QUEUE: u8 = 8;
const FLAG_TTL: u8 = 16;
const FLAG_NAMED: u8 = 32;
const FLAG_READ: u8 = 64;
const FLAG_KEYS: u8 = 128;
const SOURCES: [Source; 5] = [Source::Stored, Source::Preset, Source::Cluster, Source::Topic, Source::Group];
