//! The queries and changes of schedules.

use std::sync::Arc;

use mortarmq_admin_api::ScheduleStats;
use mortarmq_calendar::Occurrences;
use mortarmq_calls::refusal::{failure, unknown};
use mortarmq_calls::{Failure, QueryResponse, ScheduleChange, ScheduleList, ScheduleSelection, ScheduleStatus};
use mortarmq_shard::command::{Editor, Overdue, RecurringAction, RecurringCommand};
use mortarmq_shard::declaration::TASK_SCHEDULE;
use mortarmq_shard::recurring::{Definition, Recurring, RecurringError};
use mortarmq_shard::{Command, Outcome, Refusal, Topic};
use mortarmq_types::{TopicIncarnation, WallTime};
use mortarmq_wire::ErrorCode;

use super::publisher::obstacle;
use super::{calendar, message};
use crate::api::views::trace::message_id;
use crate::base::Base;
use crate::schedules::publisher::Publisher;
use crate::write::waiter::Change;

impl Publisher {
    /// The response to a change that apply has accepted, and that leaves the schedule in place.
    pub(crate) fn schedule_set(
        &self,
        base: &Base,
        topic: &str,
        name: &str,
        outcome: &Outcome,
    ) -> Result<QueryResponse, Failure> {
        let gone =
            || unknown(ErrorCode::UnknownSchedule, "the schedule was set, and another request deleted it at once");
        let stored = base.state().recurring.get(topic, name).ok_or_else(gone)?;

        let existed = matches!(outcome, Outcome::RecurringSet { existed: true });
        Ok(QueryResponse::ScheduleSet { status: self.schedule_status(base, stored), existed })
    }

    pub(crate) fn list_schedules(&self, base: &Base, selection: &ScheduleSelection) -> ScheduleList {
        let state = base.state();
        let mut start = selection.start.clone().max((selection.topic.clone().unwrap_or_default(), String::new()));

        let mut list = ScheduleList::default();
        let (mut bytes, mut visits) = (0, 0);
        // A topic at a time, so that a hidden one costs a single step.
        while let Some(first) = state.recurring.starting_at(start.clone()).next()
            && selection.topic.as_ref().is_none_or(|only| *only == first.topic)
        {
            let (id, topic) = state.topic_by_name(&first.topic).expect("recurring invariant 1");
            let is_visible = selection.visible.as_ref().is_none_or(|visible| visible.contains(&id));
            let of_topic = state.recurring.starting_at(start).take_while(|it| is_visible && it.topic == topic.name);

            for stored in of_topic {
                if list.schedules.len() >= selection.limit || bytes > PAGE_BYTES_MAX || visits == PAGE_VISITS_MAX {
                    list.next = Some((stored.topic.clone(), stored.name.clone()));
                    return list;
                }
                visits += 1;
                if !(selection.only_unvalidated && stored.is_validated(topic)) {
                    bytes += stored.definition.bytes();
                    list.schedules.push(self.schedule_status(base, stored));
                }
            }
            start = (format!("{}\0", topic.name), String::new());
        }
        list
    }

    /// Each row becomes a series of the metrics. So a topic with many schedules has rows only for its task's own and a few blocked ones.
    pub(crate) fn schedule_stats(&self, base: &Base, topic: &str) -> Vec<ScheduleStats> {
        let row = |stored: &Arc<Recurring>| ScheduleStats {
            name: stored.name.clone(),
            published: stored.published,
            missed: stored.missed,
            blocked: self.blocked_reason(base, stored),
        };
        let all = &base.state().recurring;
        let [of_topic, of_app] = all.usages.around(topic);
        if of_topic.count <= TOPIC_ROWS_MAX && of_app.count <= APP_ROWS_MAX {
            return all.of_topic(topic).map(row).collect();
        }

        let blocked = self.blocked(topic).iter().map(String::as_str).filter(|name| *name != TASK_SCHEDULE);
        [TASK_SCHEDULE].into_iter().chain(blocked).filter_map(|name| all.get(topic, name)).map(row).collect()
    }

    fn schedule_status(&self, base: &Base, stored: &Arc<Recurring>) -> ScheduleStatus {
        let state = base.state();
        let last = stored.last.zip(state.topic_by_name(&stored.topic));
        let last_id = last.and_then(|(last, (topic, _))| message_id(state, topic, last.partition, last.seq));

        ScheduleStatus { stored: Arc::clone(stored), blocked: self.blocked_reason(base, stored), last_id }
    }

    fn blocked_reason(&self, base: &Base, stored: &Recurring) -> Option<String> {
        if stored.is_paused {
            return None;
        }
        if let Some(behind_s) = stored.seconds_ahead(base.wall) {
            return Some(format!(
                "the leader's clock is {behind_s} s behind this schedule's last message or change; correct the clock, \
                 or if it was ahead before, run `mortarmq schedules reset`"
            ));
        }

        obstacle(base.state(), stored)
            .or_else(|| base.refusal_for_space().map(|failure| failure.message))
            .or_else(|| self.error(stored.turn))
    }
}

pub(crate) fn schedule_change(
    base: &Base,
    topic: TopicIncarnation,
    name: String,
    change: ScheduleChange,
) -> Result<(Command, Change), Failure> {
    let found = base.state().topics.get(&topic).ok_or_else(|| failure(&Refusal::UnknownTopic))?;
    let stored = base.state().recurring.get(&found.name, &name);
    let stored = stored.ok_or_else(|| failure(&RecurringError::Unknown(name.clone()).into()));
    let described = Change::Schedule { topic: found.name.clone(), name: name.clone() };

    let (action, change) = match change {
        ScheduleChange::Set { editor, definition, schema_version } => {
            (set_action(base, found, &name, editor, definition, schema_version)?, described)
        }
        ScheduleChange::Reset(editor) => {
            let stored = stored?;
            let first_at = first_after(&stored.definition, base.wall)?;
            (RecurringAction::Reset { editor, revision: stored.turn.revision, first_at }, described)
        }
        ScheduleChange::Pause(editor) => (RecurringAction::Pause(editor), described),
        ScheduleChange::Resume(editor) => {
            let stored = stored?;
            let start = stored.last.map(|last| last.at).unwrap_or_default().max(base.wall);
            let first_at = first_after(&stored.definition, start)?;
            (RecurringAction::Resume { editor, revision: stored.turn.revision, first_at }, described)
        }
        ScheduleChange::Delete(editor) => (RecurringAction::Delete(editor), Change::Other),
        ScheduleChange::Validate(revision, result) => (RecurringAction::Validate(revision, result), Change::Other),
    };

    Ok((Command::Recurring(RecurringCommand { topic, name, action }.into()), change))
}

/// The action that creates or replaces a schedule.
pub(crate) fn set_action(
    base: &Base,
    topic: &Topic,
    name: &str,
    editor: Editor,
    definition: Arc<Definition>,
    schema_version: u32,
) -> Result<RecurringAction, Failure> {
    let first_at = first_occurrence(base, topic, name, &definition)?;
    Ok(match overdue(base, topic, name, &definition) {
        Some(overdue) => RecurringAction::Retime { editor, definition, schema_version, first_at, overdue },
        None => RecurringAction::Set { editor, definition, schema_version, first_at },
    })
}

/// The occurrences without a message that a schedule leaves behind by getting another timing.
fn overdue(base: &Base, topic: &Topic, name: &str, definition: &Definition) -> Option<Overdue> {
    let stored = base.state().recurring.get(&topic.name, name)?;
    if stored.definition.timing == definition.timing || stored.turn.at > base.wall {
        return None;
    }

    let calendar = calendar(&stored.definition.timing).ok()?;
    let mut passed = Occurrences::starting_at(stored.turn.at.get());
    for _ in 0..OVERDUE_DAYS_MAX {
        if passed.next_ms <= base.wall.get() {
            calendar.advance(&mut passed, base.wall.get());
        }
    }
    Some(Overdue { first: stored.turn, count: passed.count })
}

/// Checks that a definition can be published, and returns when it first will be.
pub(crate) fn first_occurrence(
    base: &Base,
    topic: &Topic,
    name: &str,
    definition: &Arc<Definition>,
) -> Result<WallTime, Failure> {
    let state = base.state();
    let invalid = |text: String| Failure::new(ErrorCode::MalformedPayload, text);
    definition.check_target(topic).map_err(|refusal| failure(&refusal))?;

    let trial = Recurring {
        topic: topic.name.clone(),
        name: name.to_owned(),
        definition: Arc::clone(definition),
        ..Recurring::default()
    };
    let longest = Occurrences { count: u64::MAX, last_ms: u64::MAX, next_ms: u64::MAX };
    message::encode(state, &trial, longest).map_err(invalid)?;

    // The last message may come from a leader whose clock was ahead.
    let last = state.recurring.get(&topic.name, name).and_then(|stored| stored.last);
    first_after(definition, last.map(|last| last.at).unwrap_or_default().max(base.wall))
}

fn first_after(definition: &Definition, start: WallTime) -> Result<WallTime, Failure> {
    let first_ms = calendar(&definition.timing).and_then(|calendar| calendar.first_after(start.get()));
    first_ms.map(WallTime::new).map_err(|error| Failure::new(ErrorCode::MalformedPayload, error.to_string()))
}

const PAGE_BYTES_MAX: usize = 4 << 20;
const PAGE_VISITS_MAX: usize = 10_000;
const TOPIC_ROWS_MAX: usize = 1000;
const APP_ROWS_MAX: usize = 10_000;
/// Counting takes a step per day, on the event loop.
const OVERDUE_DAYS_MAX: usize = 4096;
