//! `Recurring`: sets, pauses or deletes a schedule, or publishes its message.
//!
//! A publish names the occurrence that it expects to be next, and replaces it. So however often it is proposed, and by whichever
//! leader, it stores one message.

use super::publish;
use crate::command::{Editor, Occurrence, Overdue, RecurringAction, RecurringCommand};
use crate::effect::Effect;
use crate::names;
use crate::outcome::{Outcome, Published, Refusal};
use crate::recurring::{self, LastMessage, Recurring, RecurringError, Turn, Validation};
use crate::rule::Rule;
use crate::state::State;
use mortarmq_types::mutant;

#[inline(never)]
pub(super) fn apply(
    state: &mut State,
    command: RecurringCommand,
    effects: &mut Vec<Effect>,
) -> Result<Outcome, Refusal> {
    let RecurringCommand { topic, name, action } = command;
    let topic = state.topics.get(&topic).ok_or(Refusal::UnknownTopic)?;
    let stored = state.recurring.get(&topic.name, &name).map(|found| Recurring::clone(found));

    let overdue = if let RecurringAction::Retime { overdue, .. } = action { overdue } else { Overdue::default() };

    match (action, stored) {
        (
            RecurringAction::Set { editor, definition, schema_version, first_at }
            | RecurringAction::Retime { editor, definition, schema_version, first_at, .. },
            stored,
        ) => {
            if state.has(Rule::SchedulesPerApp) {
                recurring::check_name(&name)?;
            } else {
                names::check_name(&name).map_err(Refusal::Name)?;
            }
            definition.check_target(topic)?;
            if schema_version != topic.schema_version {
                return Err(Refusal::SchemaVersion { found: schema_version, current: topic.schema_version });
            }

            let new = Recurring {
                topic: topic.name.clone(),
                name,
                definition,
                owner: editor.name.clone(),
                updated_at: state.wall,
                turn: Turn { at: first_at, revision: state.commit_index },
                validation: Validation { schema_version, is_valid: true },
                ..Recurring::default()
            };
            set(state, &editor, new, stored, overdue)
        }
        (_, None) => Err(RecurringError::Unknown(name).into()),
        (RecurringAction::Delete(editor), Some(stored)) => {
            stored.check_editor(&editor)?;

            state.recurring.remove(&stored.topic, &name);
            Ok(Outcome::Changed)
        }
        (RecurringAction::Reset { editor, revision, first_at }, Some(stored)) => {
            stored.check_editor(&editor)?;

            if revision == stored.turn.revision && stored.seconds_ahead(state.wall).is_some() {
                let turn = Turn { at: first_at, revision: state.commit_index };
                state.recurring.insert(Recurring { turn, last: None, updated_at: state.wall, ..stored });
            }
            Ok(Outcome::RecurringSet { existed: true })
        }
        (RecurringAction::Pause(editor), Some(stored)) => {
            stored.check_editor(&editor)?;

            state.recurring.insert(Recurring { is_paused: true, ..stored });
            Ok(Outcome::RecurringSet { existed: true })
        }
        (RecurringAction::Resume { editor, revision, first_at }, Some(stored)) => {
            stored.check_editor(&editor)?;
            resume(state, stored, Turn { at: first_at, revision })
        }
        (RecurringAction::Validate(revision, validation), Some(stored)) => {
            if revision != stored.turn.revision || validation.schema_version != topic.schema_version {
                return Err(RecurringError::Outdated.into());
            }

            state.recurring.insert(Recurring { validation, ..stored });
            Ok(Outcome::Changed)
        }
        (RecurringAction::Publish(occurrence), Some(stored)) => publish_once(state, stored, &occurrence, effects),
    }
}

fn set(
    state: &mut State,
    editor: &Editor,
    mut new: Recurring,
    old: Option<Recurring>,
    overdue: Overdue,
) -> Result<Outcome, Refusal> {
    let existed = old.is_some();
    if let Some(old) = old {
        // Otherwise the response would tell anybody whether they have guessed the message.
        if state.has(Rule::UnchangedScheduleChecksEditor) {
            old.check_editor(editor)?;
        }
        if old.definition == new.definition {
            state.recurring.insert(Recurring { validation: new.validation, ..old });
            return Ok(Outcome::RecurringSet { existed });
        }
        old.check_editor(editor)?;

        new.unreported = old.unreported;
        new.is_paused = old.is_paused;
        if old.definition.timing == new.definition.timing {
            new.turn.at = old.turn.at;
        } else if old.last.is_some_and(|last| new.turn.at <= last.at) {
            return Err(RecurringError::Outdated.into());
        } else if overdue.first == old.turn && !old.is_paused {
            new.unreported = new.unreported.saturating_add(overdue.count);
        }
        new = Recurring { owner: old.owner, last: old.last, published: old.published, missed: old.missed, ..new };
    }

    state.check_schedule_room(&new)?;
    state.recurring.insert(new);
    Ok(Outcome::RecurringSet { existed })
}

fn resume(state: &mut State, stored: Recurring, first: Turn) -> Result<Outcome, Refusal> {
    if stored.is_paused {
        if first.revision != stored.turn.revision || stored.last.is_some_and(|last| first.at <= last.at) {
            return Err(RecurringError::Outdated.into());
        }
        state.recurring.insert(Recurring { turn: first, is_paused: false, ..stored });
    }
    Ok(Outcome::RecurringSet { existed: true })
}

fn publish_once(
    state: &mut State,
    mut stored: Recurring,
    occurrence: &Occurrence,
    effects: &mut Vec<Effect>,
) -> Result<Outcome, Refusal> {
    let Occurrence { expected, at, missed, next_at, .. } = *occurrence;
    mutant!(OccurrenceRepeated, stored.turn = expected);
    let is_next = expected == stored.turn && (expected.at..next_at).contains(&at);
    if !is_next || !stored.validation.is_valid || stored.is_paused {
        return Err(RecurringError::Outdated.into());
    }

    let outcome = publish::apply(state, occurrence.publish().ok_or(RecurringError::Outdated)?, effects);
    if let Outcome::Published(Published { partition, seq, .. }) = outcome {
        stored.turn.at = next_at;
        stored.last = Some(LastMessage { at, partition, seq });
        stored.published = stored.published.saturating_add(1);
        stored.missed = stored.missed.saturating_add(missed).saturating_add(std::mem::take(&mut stored.unreported));
        state.recurring.insert(stored);
    }
    Ok(outcome)
}
