//! The section of a snapshot that holds the presets and the sources of settings. Only version 3 has it.
//!
//! A list has one [`Source`] for each setting, by ascending number.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | defaults | 22 | the list of the cluster defaults | an explicit value taken for an unset one |
//! | topics | n × (1 + 22) | flags (bit 0: the preset, bit 1: the partitions are priorities) and list, by ascending incarnation | as above |
//! | paths | n × 22 | lists, by ascending id | a group that disagrees with its topic |

use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use super::section::Body;
use super::{SnapshotError, StateSnapshot};
use crate::catalog::Listing;
use crate::settings::{Setting, SettingsPatch, Source, Values};
use crate::state::State;

pub(super) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    if let Some(defaults) = &snapshot.head.defaults {
        put_list(out, &defaults.settings.0);
    }
    for topic in snapshot.topics.values() {
        let priorities = if topic.has_priorities() { FLAG_PRIORITIES } else { 0 };
        out.put_u8(u8::from(topic.settings.get(Setting::Preset) != 0) | priorities);
        put_list(out, &topic.settings.0);
    }
    for (_, group) in &snapshot.paths {
        put_list(out, &group.path.settings.0);
    }
}

/// Adds presets and sources to a state that has its values.
pub(super) fn take(body: &mut Body, state: &mut State) -> Result<(), SnapshotError> {
    if let Some(defaults) = &mut state.defaults {
        take_list(body, &mut defaults.settings.0, &[Source::Stored, Source::Cluster])?;
    }

    for topic in state.topics.values_mut() {
        let flags = body.u8()?;
        let preset = u64::from(flags & !FLAG_PRIORITIES);
        if !Setting::Preset.accepts(preset) {
            return Err(body.wrong("preset", preset));
        }

        let values = &mut Arc::make_mut(topic).settings.0;
        values.set(Setting::Preset, preset, Source::Stored);
        take_list(body, values, &SOURCES[..Source::Group as usize])?;

        if flags & FLAG_PRIORITIES != 0 {
            let partitions = values.get(Setting::Partitions);
            let Ok(max_priority @ 1..) = u8::try_from(partitions - 1) else {
                return Err(body.wrong("priorities", partitions));
            };
            values.set(Setting::MaxPriority, max_priority.into(), Source::Topic);

            let listing = Listing::clone(state.catalog.topic(&topic.name).expect("listed when it was read"));
            Arc::make_mut(&mut state.catalog).list(topic.name.clone(), Listing { max_priority, ..listing });
        }
    }

    for id in state.paths.keys().copied().collect::<Vec<_>>() {
        take_list(body, &mut state.path_mut(id).expect("listed above").settings.0, &SOURCES)?;

        let path = &state.paths[&id];
        if state.changed_settings(path, &SettingsPatch::default()) != path.settings {
            return Err(body.wrong("inherited settings", id.get()));
        }
    }
    Ok(())
}

fn put_list(out: &mut BytesMut, values: &Values) {
    out.extend(Setting::ALL.iter().map(|setting| values.source(*setting) as u8));
}

fn take_list(body: &mut Body, values: &mut Values, allowed: &[Source]) -> Result<(), SnapshotError> {
    for &setting in Setting::ALL {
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

const FLAG_PRIORITIES: u8 = 2;
const SOURCES: [Source; 5] = [Source::Stored, Source::Preset, Source::Cluster, Source::Topic, Source::Group];
