//! The background task that publishes the messages of due schedules.
//!
//! All progress is in the replicated state, and apply rejects a command for an occurrence that has its message. So nothing here waits
//! for an outcome: a schedule that is still due after a while is tried again. A pass visits all due schedules, in as many
//! bounded scans as that takes.

use std::collections::BTreeMap;

use mortarmq_calendar::Occurrences;
use mortarmq_shard::command::{Occurrence, RecurringAction, RecurringCommand};
use mortarmq_shard::recurring::{Recurring, Turn};
use mortarmq_shard::state::ready::Volume;
use mortarmq_shard::{Command, State};
use mortarmq_types::{CommitIndex, MonotonicTime, TopicIncarnation, WallTime, mutant};

use super::{calendar, message};
use crate::api::config::{Now, TICK_MS};
use crate::engine::Engine;
use crate::write::open_batch::BATCH_MAX_BYTES;
use crate::write::waiter::WaiterKind;

/// The leader's progress with the schedules that are due.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    next_scan_at: MonotonicTime,
    /// The last turn that was visited when it became due.
    newest: Turn,
    /// The next schedule of the current pass, and the time at which that began. Those that have become due since wait for the next.
    cursor: Option<(Turn, WallTime)>,
    current: Pass,
    /// The last complete pass, without the attempts that the current one has taken over.
    previous: Pass,
}

#[derive(Debug, Default)]
struct Pass {
    attempts: BTreeMap<Turn, Attempt>,
    /// The messages that wait for room in a queue.
    wanted_room: BTreeMap<TopicIncarnation, Volume>,
    /// The names of a few blocked schedules, by topic.
    blocked: BTreeMap<String, Vec<String>>,
}

#[derive(Debug)]
struct Attempt {
    /// The occurrences counted so far. After a long outage, that takes several scans.
    passed: Occurrences,
    not_before: MonotonicTime,
    /// The reason that the command could not be built, such as a zone that only a later release knows.
    error: Option<String>,
    /// Whether the topic would have rejected the message at the last check.
    is_blocked: bool,
    /// The topic that had no room at the last check, with the size of the message.
    full: Option<(TopicIncarnation, Volume)>,
}

/// The work that is left for one half of a scan.
struct Budget {
    visits: usize,
    steps: usize,
    bytes: usize,
}

impl Budget {
    const FULL: Self = Self { visits: SCAN_VISITS / 2, steps: SCAN_STEPS / 2, bytes: SCAN_BYTES / 2 };

    const fn is_spent(&self) -> bool {
        self.visits == 0 || self.steps == 0 || self.bytes == 0
    }
}

impl Publisher {
    pub(super) fn error(&self, turn: Turn) -> Option<String> {
        self.current.attempts.get(&turn).or_else(|| self.previous.attempts.get(&turn))?.error.clone()
    }

    /// The messages that wait for room in a queue.
    pub(crate) fn wanted_room(&self, state: &State) -> impl Iterator<Item = (TopicIncarnation, Volume)> {
        self.previous
            .wanted_room
            .iter()
            .filter(|_| !state.recurring.is_empty())
            .map(|(topic, volume)| (*topic, *volume))
    }

    /// A few schedules of a topic that could not publish in the last pass.
    pub(super) fn blocked(&self, topic: &str) -> &[String] {
        self.previous.blocked.get(topic).map_or(&[], Vec::as_slice)
    }

    /// Visits the schedules that have become due since the last scan, so that they do not wait behind many blocked ones.
    fn scan_new(&mut self, state: &State, now: Now, commands: &mut Vec<Command>) {
        let mut budget = Budget::FULL;
        // The clock may have been set back.
        self.newest = self.newest.min(Turn { at: now.wall, revision: CommitIndex::MAX });
        let seen = self.newest;

        for stored in state.recurring.due_from(seen, now.wall).filter(|stored| stored.turn != seen) {
            if budget.is_spent() {
                return;
            }
            self.visit(state, stored, now, &mut budget, commands);
            self.newest = stored.turn;
        }
    }

    fn continue_pass(&mut self, state: &State, now: Now, commands: &mut Vec<Command>) {
        let mut budget = Budget::FULL;
        let (first, began) = self.cursor.take().unwrap_or((Turn::default(), now.wall));
        for stored in state.recurring.due_from(first, began.min(now.wall)) {
            if budget.is_spent() {
                self.cursor = Some((stored.turn, began));
                return;
            }

            let attempt = self.visit(state, stored, now, &mut budget, commands);
            let (full, is_blocked) = (attempt.full, attempt.is_blocked || attempt.error.is_some());
            if let Some((topic, volume)) = full {
                let wanted = self.current.wanted_room.entry(topic).or_default();
                *wanted = wanted.plus(volume);
            }
            if is_blocked {
                let names = self.current.blocked.entry(stored.topic.clone()).or_default();
                names.extend((names.len() < BLOCKED_NAMES_MAX).then(|| stored.name.clone()));
            }
        }
        self.previous = std::mem::take(&mut self.current);
    }

    /// Adds the command of a due schedule, unless it is blocked or has just been tried.
    fn visit(
        &mut self,
        state: &State,
        stored: &Recurring,
        now: Now,
        budget: &mut Budget,
        commands: &mut Vec<Command>,
    ) -> &Attempt {
        budget.visits -= 1;
        let earlier =
            self.current.attempts.remove(&stored.turn).or_else(|| self.previous.attempts.remove(&stored.turn));
        // A count that is ahead of the clock starts again: the clock was set back.
        let resumed = earlier.filter(|attempt| attempt.passed.last_ms <= now.wall.get());
        let passed = Occurrences::starting_at(stored.turn.at.get());
        let mut attempt = resumed.unwrap_or(Attempt {
            passed,
            not_before: now.monotonic,
            error: None,
            is_blocked: false,
            full: None,
        });

        if attempt.not_before <= now.monotonic {
            attempt.not_before = now.monotonic.after_ms(RETRY_MS);
            mutant!(OccurrenceRepeated, attempt.not_before = now.monotonic);
            match attempt.advance(state, stored, now, budget) {
                Ok(command) => commands.extend(command),
                Err(error) => attempt.error = Some(error),
            }
        }
        self.current.attempts.entry(stored.turn).or_insert(attempt)
    }

    /// Adds the messages of due schedules. They may join a full batch, so that busy producers cannot starve them.
    pub(crate) fn add_scheduled_messages(&mut self, engine: &mut Engine, now: Now) {
        let state = engine.base.state();
        if state.recurring.is_empty()
            || !engine.base.is_ready()
            || now.monotonic < self.next_scan_at
            || engine.base.refusal_for_space().is_some()
            || engine.writes.batch().len() > 2 * BATCH_MAX_BYTES
            || !engine.writes.log_has_capacity(&engine.base, 2 * SCAN_BYTES)
        {
            return;
        }

        let mut commands = Vec::new();
        self.next_scan_at = now.monotonic.after_ms(TICK_MS / 2);
        self.scan_new(state, now, &mut commands);
        self.continue_pass(state, now, &mut commands);
        for command in commands {
            engine.writes.add_command(&command, WaiterKind::Nobody);
        }
    }
}

impl Attempt {
    /// Counts further occurrences, and returns the command once it covers all that are due.
    fn advance(
        &mut self,
        state: &State,
        stored: &Recurring,
        now: Now,
        budget: &mut Budget,
    ) -> Result<Option<Command>, String> {
        let (topic, found) = state.topic_by_name(&stored.topic).expect("recurring invariant 1");
        let size_bytes = message::size_bound(stored);
        let is_full = state.check_ready_room(topic, Volume::one(size_bytes)).is_err();
        let may_publish = fault(state, stored).is_none();

        self.full = (is_full && may_publish && found.can_hold(size_bytes)).then_some((topic, Volume::one(size_bytes)));
        self.is_blocked = !may_publish || lack_of_room(state, stored).is_some();
        if self.is_blocked {
            return Ok(None);
        }

        let calendar = calendar(&stored.definition.timing).map_err(|error| error.to_string())?;
        let least_steps = budget.steps.saturating_sub(SCHEDULE_STEPS);
        while self.passed.next_ms <= now.wall.get() {
            if budget.steps == least_steps {
                self.not_before = now.monotonic;
                return Ok(None);
            }
            budget.steps -= 1;
            calendar.advance(&mut self.passed, now.wall.get());
        }

        let command = message::encode(state, stored, self.passed)?;
        budget.bytes = budget.bytes.saturating_sub(command.len() + stored.name.len());

        let action = RecurringAction::Publish(Occurrence {
            expected: stored.turn,
            at: WallTime::new(self.passed.last_ms),
            missed: self.passed.count - 1,
            next_at: WallTime::new(self.passed.next_ms),
            command,
        });
        Ok(Some(Command::Recurring(RecurringCommand { topic, name: stored.name.clone(), action }.into())))
    }
}

/// The reason that the topic would reject a schedule's message. It never quotes the message.
pub(super) fn obstacle(state: &State, stored: &Recurring) -> Option<String> {
    fault(state, stored).or_else(|| lack_of_room(state, stored))
}

fn lack_of_room(state: &State, stored: &Recurring) -> Option<String> {
    let (topic, _) = state.topic_by_name(&stored.topic)?;
    let value_bytes = stored.definition.value.len() as u32;
    state.check_ready_room(topic, Volume::one(value_bytes)).err().map(|refusal| refusal.to_string())
}

fn fault(state: &State, stored: &Recurring) -> Option<String> {
    let (_, topic) = state.topic_by_name(&stored.topic)?;
    if !stored.is_validated(topic) {
        return Some("the message is being checked against the topic's new schema".to_owned());
    }
    if !stored.validation.is_valid {
        let version = stored.validation.schema_version;
        return Some(format!("the message does not match version {version} of the topic's schema; set one that does"));
    }

    stored.definition.check_target(topic).err().map(|refusal| refusal.to_string())
}

/// The schedules that one scan visits.
const SCAN_VISITS: usize = 1024;
/// The calendar steps of one scan. A schedule that is on time takes one, and a late one takes one per day.
const SCAN_STEPS: usize = 1024;
/// One schedule's share of them.
const SCHEDULE_STEPS: usize = 256;
/// A scan stops after this many bytes of messages. With the last ones and the commands' fields, it adds less than twice as many.
const SCAN_BYTES: usize = 512 << 10;
const BLOCKED_NAMES_MAX: usize = 10;
/// The wait after a proposal, and between the checks of a blocked schedule.
const RETRY_MS: u64 = 500;
