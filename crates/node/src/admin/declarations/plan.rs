//! Decides which declarations a topic keeps after a worker's request, and how its settings and schedule change as a result.
//!
//! A setting changes when its declared value does, so an operator's change lasts until then.

use mortarmq_admin_api::{Notice, NoticeLevel, group_command};
use mortarmq_calls::refusal::{back_pressure, failure, other_priorities};
use mortarmq_calls::{DeclareTask, Failure, NewDeclaration};
use mortarmq_shard::command::{Declare, Editor, RecurringAction};
use mortarmq_shard::dead_letter::ON_DEAD_GROUP;
use mortarmq_shard::declaration::{
    DECLARATIONS_MAX, Declaration, Declarations, TASK_LIMITS, TASK_SCHEDULE, TASK_SETTINGS,
};
use mortarmq_shard::names::dead_letter_name;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::recurring::{Recurring, Timing};
use mortarmq_shard::settings::{Preset, Scope, Source, UNSET};
use mortarmq_shard::{Listing, Refusal, Setting, SettingsPatch, Topic};
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::ErrorCode;

use crate::api::options;
use crate::base::Base;
use crate::consume::heartbeats::Heartbeats;
use crate::schedules::admin::{first_occurrence, set_action};

pub(super) struct Plan<'a> {
    base: &'a Base,
    id: TopicIncarnation,
    topic: &'a Topic,
    /// The task's schedule as it is now.
    schedule: Option<&'a Recurring>,
    request: &'a DeclareTask,
    notices: Vec<Notice>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(base: &'a Base, id: TopicIncarnation, request: &'a DeclareTask) -> Self {
        let topic = &base.state().topics[&id];
        let schedule = base.state().recurring.get(&topic.name, TASK_SCHEDULE).map(|schedule| &**schedule);
        Self { base, id, topic, schedule, request, notices: Vec::new() }
    }

    /// Returns the command, unless nothing changes, and the lines for the worker's log.
    pub(super) fn build(mut self, heartbeats: &Heartbeats) -> Result<(Option<Declare>, Vec<Notice>), Failure> {
        let own = self.request.declaration.as_ref().map(|declaration| self.allowed_part(declaration)).transpose()?;
        let declarations = self.next_declarations(heartbeats, own.as_ref())?;

        let own = own.unwrap_or_default();
        let mut settings = self.settings_change(&declarations);
        self.add_priorities(&mut settings)?;
        let schedule = self.schedule_change(&declarations, &own)?;
        self.check_on_dead(&declarations);
        self.check_keep_latest();
        let lacks_group = declarations.has_on_dead() && self.base.state().on_dead_group(self.id).is_none();

        let stored = &self.topic.declarations;
        let has_change = declarations != *stored || !settings.values.is_empty() || schedule.is_some() || lacks_group;
        let command = Declare { topic: self.id, replaces: stored.ids(), declarations, settings, schedule };
        Ok((has_change.then_some(command), self.notices))
    }

    /// The declaration without the parts that the worker's rights do not allow.
    fn allowed_part(&mut self, declared: &NewDeclaration) -> Result<Declaration, Failure> {
        let DeclareTask { app, rights, schema_version, .. } = self.request;
        let mut own = Declaration {
            id: declared.id(app, rights),
            app: app.clone(),
            source: declared.source.clone(),
            settings: task_settings(declared)?,
            schedule: declared.schedule.clone(),
            schema_version: *schema_version,
            has_on_dead: declared.has_on_dead,
            terms: declared.terms.clone(),
        };

        self.check_project(&own)?;
        // Its dead letters would never reach the worker.
        if own.has_on_dead && self.listing().profile.dead_letter_topic.is_some() {
            let text = "on_dead cannot see the dead jobs of a queue with an SQS redrive policy: remove either";
            return Err(Failure::new(ErrorCode::InvalidTopic, text));
        }

        if !self.may_configure() {
            let wanted = std::mem::take(&mut own.settings);
            let differences = wanted.differences(|it| it.show(self.actual(it)));
            if !differences.is_empty() {
                let text = format!("runs without its settings ({}): {SETTINGS_REMEDY}", differences.join("; "));
                let is_missing =
                    |limit| wanted.get(limit).is_some_and(|value| value != 0 && value != self.actual(limit));
                let lacks_limit = TASK_LIMITS.into_iter().any(is_missing);
                self.notices.push(Notice { lacks_limit, ..Notice::new(&self.topic.name, NoticeLevel::Error, text) });
            }
        }
        if !self.may_schedule()
            && let Some(definition) = own.schedule.take()
            && self.schedule.is_none_or(|schedule| schedule.definition != definition)
        {
            self.notify(NoticeLevel::Error, format!("its schedule differs from its cron option: {SCHEDULE_REMEDY}"));
        }

        // It is stored even if a newer one is in force, and must be valid when its turn comes.
        if let Some(definition) = &own.schedule {
            first_occurrence(self.base, self.topic, TASK_SCHEDULE, definition)?;
        }
        Ok(own)
    }

    /// Two projects without a name would run each other's jobs, even if only one has a worker now.
    fn check_project(&self, own: &Declaration) -> Result<(), Failure> {
        let is_project = |it: &Declaration| it.app.is_empty() && !it.origin().is_empty();
        let mut others = self.topic.declarations.0.iter().filter(|other| is_project(own) && is_project(other));
        let Some(other) = others.find(|other| other.origin() != own.origin()) else { return Ok(()) };

        let text = format!(
            "an app without a name in {} has declared this task; to share its jobs, write App(name=None), or in TypeScript \
             name: null; a name gives this app its own topics, and leaves waiting jobs behind",
            other.origin()
        );
        Err(Failure::new(ErrorCode::TopicExistsMismatch, text))
    }

    fn next_declarations(&self, heartbeats: &Heartbeats, own: Option<&Declaration>) -> Result<Declarations, Failure> {
        let is_removed = |other: &Declaration| {
            // An app that gets a name takes over the declarations that it has made without one.
            let is_of_app = other.app == self.request.app || (own.is_some() && other.app.is_empty());
            let is_concerned = is_of_app && own.is_none_or(|own| own.id != other.id);
            is_concerned && heartbeats.is_dead(self.id, other.id) && self.may_remove(other)
        };
        let mut next: Vec<_> = self.topic.declarations.0.iter().filter(|other| !is_removed(other)).cloned().collect();
        let Some(own) = own else { return Ok(Declarations(next)) };

        // A version that restarts keeps its place, so that it does not overrule a newer one during a deploy.
        if let Some(stored) = next.iter_mut().find(|stored| stored.id == own.id) {
            stored.clone_from(own);
            return Ok(Declarations(next));
        }

        if next.len() == DECLARATIONS_MAX {
            // Those that need no rights go first, so that a consumer cannot push out the others.
            let removable = next.iter().enumerate().filter(|(_, other)| self.may_remove(other));
            let oldest =
                removable.min_by_key(|(_, other)| !other.settings.values.is_empty() || other.schedule.is_some());
            let full = Refusal::CatalogQuota { what: "versions of one task", limit: DECLARATIONS_MAX };
            next.remove(oldest.ok_or_else(|| failure(&full))?.0);
        }
        next.push(own.clone());
        Ok(Declarations(next))
    }

    fn settings_change(&mut self, next: &Declarations) -> SettingsPatch {
        let mut patch = SettingsPatch::default();
        for setting in TASK_SETTINGS {
            let (old, new) = (self.topic.declarations.setting(setting), next.setting(setting));
            let is_explicit = self.topic.settings.source(setting) == Source::Topic;
            let (key, actual) = (setting.key(), setting.show(self.actual(setting)));

            match (old, new) {
                (_, Some(value)) if old != new && value != self.actual(setting) => {
                    patch.add(setting, value);
                    self.notify(NoticeLevel::Info, format!("changed {key} from {actual} to {}", setting.show(value)));
                }
                // The group has this value already, but the topic's would show once the group's is gone.
                (_, Some(value)) if old != new && value != self.topic.settings.get(setting) => {
                    patch.add(setting, value)
                }
                (_, Some(value)) if self.request.is_starting && value != self.actual(setting) => {
                    let text =
                        format!("keeps {key}={actual}, which an operator has set in place of {}", setting.show(value));
                    self.notify(NoticeLevel::Warning, text);
                }
                // Another value is an operator's.
                (Some(value), None) if is_explicit && value == self.topic.settings.get(setting) => {
                    patch.add(setting, UNSET);
                    self.notify(
                        NoticeLevel::Info,
                        format!("reset {key}={}, which no worker declares any more", setting.show(value)),
                    );
                }
                (_, None) if is_explicit && self.request.is_starting && !self.is_in_code(setting) => {
                    self.notify(NoticeLevel::Info, format!("keeps {key}={actual}, which no worker has set"));
                }
                _ => {}
            }
        }
        patch
    }

    /// A producer without the task's code creates its topic with one partition, which can still become that of priority 0.
    fn add_priorities(&mut self, patch: &mut SettingsPatch) -> Result<(), Failure> {
        let actual = self.topic.settings.max_priority();
        let Some(wanted) = self.request.max_priority.filter(|wanted| *wanted != actual) else { return Ok(()) };
        if !self.may_configure() || !self.base.state().can_gain_priorities(self.id) {
            return Err(other_priorities(&self.topic.name, actual, wanted));
        }

        patch.add(Setting::MaxPriority, wanted.into());
        self.notify(NoticeLevel::Info, format!("changed max_priority from 0 to {wanted}"));
        Ok(())
    }

    fn schedule_change(&mut self, next: &Declarations, own: &Declaration) -> Result<Option<RecurringAction>, Failure> {
        if !self.may_schedule() {
            return Ok(None);
        }
        let old = self.topic.declarations.schedule().map(|(definition, _)| definition);
        let editor = Editor { is_manager: true, ..self.request.rights.editor.clone() };

        let Some((definition, schema_version)) = next.schedule() else {
            // Old data has schedules of tasks without a declaration.
            let Some(schedule) = self.schedule.filter(|_| old.is_some() || self.request.is_starting) else {
                return Ok(None);
            };

            // It publishes nothing, and a rollback must find it paused.
            if schedule.is_paused {
                return Ok(None);
            }

            let timing = timing_text(&schedule.definition.timing);
            self.notify(
                NoticeLevel::Warning,
                format!("deleted its schedule {timing}, which no worker declares any more"),
            );
            return Ok(Some(RecurringAction::Delete(editor)));
        };

        let is_own = own.schedule.as_ref() == Some(definition);
        match self.schedule {
            Some(schedule) if schedule.definition == *definition => return Ok(None),
            Some(schedule) if old == Some(definition) => {
                if self.request.is_starting {
                    let timing = timing_text(&schedule.definition.timing);
                    self.notify(
                        NoticeLevel::Warning,
                        format!("keeps the schedule {timing}, which an operator has set"),
                    );
                }
                return Ok(None);
            }
            None if old == Some(definition) && !is_own => return Ok(None),
            Some(_) | None => {}
        }

        // The task's settings must apply even if its schedule cannot. Each heartbeat tries a missing one again.
        let (topic, name) = (self.topic.name.clone(), TASK_SCHEDULE.to_owned());
        let trial = Recurring { topic, name, definition: definition.clone(), ..Recurring::default() };
        if let (Err(refusal), None) = (self.base.state().check_schedule_room(&trial), self.schedule) {
            self.notify(NoticeLevel::Error, format!("runs without its schedule: {refusal}"));
            return Ok(None);
        }

        let schema_version = if is_own { own.schema_version } else { schema_version };
        if schema_version != self.listing().schema_version() {
            return Err(back_pressure("a worker has yet to check its schedule against the topic's new schema: retry"));
        }
        self.notify(NoticeLevel::Info, format!("set its schedule to {}", timing_text(&definition.timing)));
        set_action(self.base, self.topic, TASK_SCHEDULE, editor, definition.clone(), schema_version).map(Some)
    }

    /// Warns if the last handler of dead jobs goes before it has seen them all.
    fn check_on_dead(&mut self, next: &Declarations) {
        let state = self.base.state();
        let unseen = state.on_dead_group(self.id).map_or(0, |group| state.counters(&state.groups[&group]).depth);
        if unseen > 0 && self.topic.declarations.has_on_dead() && !next.has_on_dead() {
            let command = group_command("delete", &dead_letter_name(&self.topic.name), ON_DEAD_GROUP);
            let text = format!(
                "no worker has on_dead any more, so its {unseen} waiting calls are kept; to drop them: {command}"
            );
            self.notify(NoticeLevel::Warning, text);
        }
    }

    /// Whether the worker's code has a setting, even if its rights do not let it declare that.
    fn is_in_code(&self, setting: Setting) -> bool {
        self.request.declaration.as_ref().is_some_and(|declared| declared.settings.contains_key(setting.key()))
    }

    /// Changes nothing, because an operator may rely on the setting.
    fn check_keep_latest(&mut self) {
        let has_group = self.topic.groups.contains_key(QUEUE_GROUP);
        if self.request.is_starting && has_group && self.actual(Setting::KeepLatest) != 0 {
            let command = group_command("set", &self.topic.name, QUEUE_GROUP);
            let text = format!(
                "its group has keep_latest, so jobs of one key run one at a time, and those of other producers supersede each other; \
                 to end that, run `{command} keep_latest=false`"
            );
            self.notify(NoticeLevel::Warning, text);
        }
    }

    /// The value of a setting that governs the task's jobs.
    fn actual(&self, setting: Setting) -> u64 {
        match self.topic.groups.get(QUEUE_GROUP).filter(|_| setting.scope() == Scope::Group) {
            Some(group) => self.base.state().groups[group].settings.get(setting),
            None => self.topic.settings.get(setting),
        }
    }

    /// A worker that could have created a task's topic may configure it, so it does not matter which process was first.
    fn may_configure(&self) -> bool {
        let rights = &self.request.rights;
        rights.editor.is_manager || (rights.may_create && self.topic.settings.preset() == Preset::Jobs)
    }

    fn may_schedule(&self) -> bool {
        let rights = &self.request.rights;
        let is_own = self.schedule.is_none_or(|schedule| schedule.check_editor(&rights.editor).is_ok());
        rights.may_schedule && (self.may_configure() || is_own)
    }

    /// A worker removes only a declaration that it could have stored.
    fn may_remove(&self, declaration: &Declaration) -> bool {
        (declaration.settings.values.is_empty() || self.may_configure())
            && (declaration.schedule.is_none() || self.may_schedule())
    }

    fn listing(&self) -> &'a Listing {
        self.base.state().catalog.topic(&self.topic.name).expect("catalog invariant 1: every topic is listed")
    }

    fn notify(&mut self, level: NoticeLevel, text: String) {
        self.notices.push(Notice::new(&self.topic.name, level, text));
    }
}

fn task_settings(declared: &NewDeclaration) -> Result<SettingsPatch, Failure> {
    let settings = SettingsPatch::from_json(&declared.settings, Scope::Topic).map_err(options::refused)?;
    let Some((other, _)) = settings.values.iter().find(|(setting, _)| !TASK_SETTINGS.contains(setting)) else {
        return Ok(settings);
    };

    let text = format!("a task cannot declare {}, only {}", other.key(), TASK_SETTINGS.map(Setting::key).join(", "));
    Err(Failure::new(ErrorCode::InvalidTopic, text))
}

fn timing_text(timing: &Timing) -> String {
    match &timing.cron {
        Some(cron) => format!("{cron:?} in {}", timing.time_zone.as_deref().unwrap_or_default()),
        None => format!("every {} ms", timing.interval_ms.unwrap_or_default()),
    }
}

const SETTINGS_REMEDY: &str =
    "to apply them, a worker must own the topic, or have the grant create on one of the preset jobs";
const SCHEDULE_REMEDY: &str =
    "to set it, a worker needs the grant produce, and to replace that of another credential also create";
