//! Two recurring schedules on a topic of their own. Each occurrence has one message, or the next message counts it as missed.

use std::collections::BTreeMap;
use std::sync::Arc;

use mortarmq_node::{CatalogChange, Output, ScheduleChange, SegmentWork, Settings};
use mortarmq_shard::Setting;
use mortarmq_shard::command::Editor;
use mortarmq_shard::record::open_record;
use mortarmq_shard::recurring::{Definition, Recurring, Timing};
use mortarmq_storage::SegmentRecord;
use mortarmq_types::Seq;
use mortarmq_wire::RecordBody;

use super::operator::changes::settings;
use super::value::header;
use crate::world::World;

/// The messages that the nodes have stored for the schedules.
#[derive(Default)]
pub(crate) struct Occurrences {
    messages: BTreeMap<Seq, Message>,
    /// The first occurrence of each schedule that was seen before it had a message.
    first_ms: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct Message {
    schedule: String,
    at_ms: u64,
    missed: u64,
    published_at_ms: u64,
}

impl Occurrences {
    /// Returns whether all messages that a schedule counts are written, or the rule that they break.
    fn check(&self, stored: &Recurring) -> Result<bool, String> {
        let period_ms = stored.definition.timing.interval_ms.unwrap_or(CRON_PERIOD_MS);
        let messages: Vec<_> = self.messages.values().filter(|message| message.schedule == stored.name).collect();
        if messages.len() as u64 != stored.published {
            return Ok(false);
        }

        let mut next_ms = self.first_ms.get(&stored.name).copied();
        for message in &messages {
            match next_ms {
                _ if message.published_at_ms < message.at_ms => return Err(format!("published early: {message:?}")),
                Some(next_ms) if message.at_ms < next_ms => return Err(format!("repeated an occurrence: {message:?}")),
                Some(next_ms) if message.at_ms != next_ms + message.missed * period_ms => {
                    return Err(format!("misreported the gap from {next_ms}: {message:?}"));
                }
                Some(_) | None => next_ms = Some(message.at_ms + period_ms),
            }
        }

        let missed: u64 = messages.iter().map(|message| message.missed).sum();
        if missed != stored.missed || next_ms.is_some_and(|next_ms| next_ms != stored.turn.at.get()) {
            return Err(format!("disagrees with its messages: {stored:?}"));
        }
        Ok(true)
    }
}

impl World {
    /// Creates the topic, or sets the schedules. Setting them again must change nothing.
    pub(crate) fn set_schedules(&mut self) {
        let Some((topic, _)) = self.newest_state().and_then(|state| state.topic_by_name(TOPIC)) else {
            return self.change_catalog(CatalogChange::CreateTopic {
                name: TOPIC.to_owned(),
                settings: settings([(Setting::Partitions, 1)]),
                queue: Settings::new(),
                omits_queue: true,
                owner: None,
                schema: None,
                link: None,
                profile: None,
                is_routed: false,
            });
        };

        let interval = Timing { interval_ms: Some(1300), ..Timing::default() };
        let cron = Timing { cron: Some("*/2 * * * * *".to_owned()), ..Timing::default() };
        for (name, timing) in [("interval", interval), ("cron", cron)] {
            let definition = Arc::new(Definition { timing, ..Definition::default() });
            let change = ScheduleChange::Set { editor: Editor::default(), definition, schema_version: 0 };
            self.change_catalog(CatalogChange::Schedule { topic, name: name.to_owned(), change });
        }
    }

    /// Notes the scheduled messages that a node writes.
    pub(crate) fn note_occurrences(&mut self, node: usize, output: &Output) {
        let Some(process) = &self.nodes[node].process else { return };
        let state = process.node.shard().state();
        for stored in state.recurring.all().filter(|stored| stored.published == 0) {
            self.occurrences.first_ms.entry(stored.name.clone()).or_insert(stored.turn.at.get());
        }

        let (Output::Segments { work, .. }, false) = (output, state.recurring.is_empty()) else { return };
        for item in work {
            if let SegmentWork::Append(record) = item
                && let Some(message) = parse(record)
            {
                self.tally.reach(if message.missed > 0 { "schedule reported a gap" } else { "schedule was on time" });
                self.occurrences.messages.insert(record.seq, message);
            }
        }
    }

    /// Checks the messages so far, and describes a schedule that has not caught up with the leader's clock.
    pub(crate) fn open_schedule(&mut self) -> Option<String> {
        let machine = &self.nodes[self.leader()?];
        let now = machine.clock.now(self.now_us).wall;
        let all: Vec<_> = machine.process.as_ref()?.node.shard().state().recurring.of_topic(TOPIC).cloned().collect();

        for stored in all {
            match self.occurrences.check(&stored) {
                Ok(true) if now < stored.turn.at.after_ms(CRON_PERIOD_MS) => {}
                Ok(_) => return Some(format!("schedule {} lacks a message", stored.name)),
                Err(fault) => self.fail(format!("a schedule {fault}")),
            }
        }
        None
    }
}

fn parse(stored: &SegmentRecord) -> Option<Message> {
    let record = open_record(&stored.record).ok()?;
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;

    Some(Message {
        schedule: header(&body, "mortarmq-schedule")?,
        at_ms: header(&body, "mortarmq-scheduled-at")?.parse().ok()?,
        missed: header(&body, "mortarmq-missed")?.parse().ok()?,
        published_at_ms: stored.published_at.get(),
    })
}

const TOPIC: &str = "ticks";
const CRON_PERIOD_MS: u64 = 2000;
