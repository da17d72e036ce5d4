//! The operations on schedules, and the task that checks their messages against new schemas.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use mortarmq_calendar::{Calendar, DEFAULT_ZONE, cron_ambiguity};
use mortarmq_calls::refusal::{failure, unexpected_response};
use mortarmq_calls::{
    AdminOperation, Call, CatalogChange, Failure, FromResponse as _, Query, QueryResponse, ScheduleChange,
    ScheduleList, ScheduleSelection, ScheduleStatus, queries,
};
use mortarmq_shard::command::Editor;
use mortarmq_shard::recurring::{Definition, Recurring, RecurringError, Timing, Validation, check_name};
use mortarmq_shard::{Catalog, Listing, Times};
use mortarmq_wire::{ErrorCode, Outcome};
use serde_json::json;
use tokio::task::JoinSet;

use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::jobs::confirmed;
use crate::messages::Message;
use crate::queue::Queue;

impl Queue {
    /// Creates or replaces a schedule, and returns it and whether it existed. The caller needs `produce`. To change the schedule of
    /// another credential, it must also manage the topic.
    ///
    /// # Errors
    /// `MALFORMED_PAYLOAD` for an invalid timing, `QUOTA_EXCEEDED`, or the error that a publish of the message would get.
    pub async fn set_schedule(
        &self,
        caller: &Caller,
        topic: &str,
        name: &str,
        timing: Timing,
        message: Message,
    ) -> Result<(ScheduleStatus, bool), Failure> {
        caller.require(Action::Produce, topic)?;
        check_schedule_name(name)?;

        let timing = with_zone(timing);
        self.check_timing(topic, name, &timing).await?;
        let definition = &Arc::new(definition(caller, timing, &message)?);
        let editor = &self.editor(caller, topic).await?;

        // A repeat changes nothing. It confirms the message, so only a caller who may read that can repeat another's schedule.
        if !editor.is_manager
            && caller.rights.may(Action::Consume, topic)
            && let Some(status) = self.find_schedule(topic, name).await?
            && status.stored.check_editor(editor).is_err()
            && status.stored.definition == *definition
        {
            return Ok((status, true));
        }

        let attempt = |listing: Arc<Listing>| async move {
            let schema_version = self.validate_against(topic, &listing, vec![definition.value.clone()], false).await?;
            let change =
                ScheduleChange::Set { editor: editor.clone(), definition: Arc::clone(definition), schema_version };

            let details = json!({"schedule": name, "timing": definition.timing});
            let audit = Audit::new(&caller.rights, "set schedule", topic).with(&details);
            self.change_catalog(CatalogChange::Schedule { topic: listing.id, name: name.to_owned(), change }, audit)
                .await
        };
        let (_, QueryResponse::ScheduleSet { mut status, existed }) = self.with_listing(topic, attempt).await? else {
            return Err(unexpected_response());
        };

        hide_messages(caller, &self.catalog(), std::slice::from_mut(&mut status));
        Ok((status, existed))
    }

    /// Deletes a schedule. The caller must manage the topic, or have `produce` and be the schedule's creator.
    ///
    /// # Errors
    /// `UNKNOWN_SCHEDULE` if it does not exist.
    pub async fn delete_schedule(&self, caller: &Caller, topic: &str, name: String) -> Result<(), Failure> {
        self.edit_schedule(caller, topic, name, "delete schedule", ScheduleChange::Delete).await.map(drop)
    }

    /// Restarts a schedule that is ahead of the clock, and returns it. It needs the same rights as [`Self::delete_schedule`].
    ///
    /// # Errors
    /// `UNKNOWN_SCHEDULE` if it does not exist.
    pub async fn reset_schedule(&self, caller: &Caller, topic: &str, name: String) -> Result<ScheduleStatus, Failure> {
        shown(
            self.edit_schedule(caller, topic, name, "reset schedule", ScheduleChange::Reset).await?,
            caller,
            &self.catalog(),
        )
    }

    /// Pauses a schedule, and returns it. It needs the same rights as [`Self::delete_schedule`].
    ///
    /// # Errors
    /// `UNKNOWN_SCHEDULE` if it does not exist.
    pub async fn pause_schedule(&self, caller: &Caller, topic: &str, name: String) -> Result<ScheduleStatus, Failure> {
        shown(
            self.edit_schedule(caller, topic, name, "pause schedule", ScheduleChange::Pause).await?,
            caller,
            &self.catalog(),
        )
    }

    /// Continues a paused schedule from now, and returns it. It needs the same rights as [`Self::delete_schedule`].
    ///
    /// # Errors
    /// `UNKNOWN_SCHEDULE` if it does not exist.
    pub async fn resume_schedule(&self, caller: &Caller, topic: &str, name: String) -> Result<ScheduleStatus, Failure> {
        shown(
            self.edit_schedule(caller, topic, name, "resume schedule", ScheduleChange::Resume).await?,
            caller,
            &self.catalog(),
        )
    }

    /// The message of a schedule, for a caller that publishes it at once. It needs the same rights as [`Self::delete_schedule`].
    ///
    /// # Errors
    /// `UNKNOWN_SCHEDULE` if it does not exist.
    pub async fn scheduled_message(&self, caller: &Caller, topic: &str, name: &str) -> Result<Message, Failure> {
        caller.require(Action::Produce, topic)?;
        let editor = self.editor(caller, topic).await?;

        let refused = |error: RecurringError| failure(&error.into());
        let status = self.find_schedule(topic, name).await?;
        let stored = status.ok_or_else(|| refused(RecurringError::Unknown(name.to_owned())))?.stored;
        stored.check_editor(&editor).map_err(refused)?;

        let Definition { key, value, headers, partition, priority, ttl_ms, .. } = Definition::clone(&stored.definition);
        let headers = headers.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Ok(Message {
            key,
            value,
            headers,
            partition,
            priority,
            times: Times { delay_ms: 0, ttl_ms },
            ..Message::default()
        })
    }

    async fn edit_schedule(
        &self,
        caller: &Caller,
        topic: &str,
        name: String,
        operation: &'static str,
        change: fn(Editor) -> ScheduleChange,
    ) -> Result<QueryResponse, Failure> {
        caller.require_visible(topic)?;
        check_schedule_name(&name)?;

        let id = self.current_listing(topic).await?.id;
        let editor = self.editor(caller, topic).await?;
        if !editor.is_manager {
            caller.require(Action::Produce, topic)?;
        }

        let audit = Audit::new(&caller.rights, operation, topic).with(&json!({"schedule": name}));
        let change = CatalogChange::Schedule { topic: id, name, change: change(editor) };
        Ok(self.change_catalog(change, audit).await?.1)
    }

    /// Refuses a timing that is invalid, that never occurs, or that another scheduler would run on other days.
    pub(crate) async fn check_timing(&self, topic: &str, name: &str, timing: &Timing) -> Result<(), Failure> {
        // The search for an occurrence that never comes is too slow for a socket thread, or for the leader's loop.
        let searched = timing.clone();
        self.schemas.run(move || check_occurs(&searched)).await?;

        // A stored schedule keeps its meaning, and programs repeat theirs at every start.
        let Some(ambiguity) = timing.cron.as_deref().and_then(cron_ambiguity) else { return Ok(()) };
        match self.find_schedule(topic, name).await? {
            Some(status) if status.stored.definition.timing.cron == timing.cron => Ok(()),
            _ => Err(invalid(ambiguity)),
        }
    }

    async fn find_schedule(&self, topic: &str, name: &str) -> Result<Option<ScheduleStatus>, Failure> {
        let start = (topic.to_owned(), name.to_owned());
        let selection = ScheduleSelection { topic: Some(topic.to_owned()), start, limit: 1, ..Default::default() };
        let list = confirmed(self.run_query(queries::Schedules { selection }).await)?;
        Ok(list.schedules.into_iter().find(|status| status.stored.name == name))
    }

    async fn editor(&self, caller: &Caller, topic: &str) -> Result<Editor, Failure> {
        let catalog = self.current_catalog().await?;
        caller.check_lock(&catalog, topic)?;

        let is_manager = caller.manages(&catalog, topic);
        Ok(Editor { name: caller.rights.name().unwrap_or_default().to_owned(), is_manager })
    }

    /// Checks the messages of schedules whenever their topics get new schemas, until the node stops. Such a schedule waits for the
    /// result, because the state machine cannot validate. Every node runs this task, so that it survives the one that made the change.
    pub async fn revalidate_schedules(self: Arc<Self>) {
        let mut checked = Weak::new();
        while self.refuse_if_stopping().is_ok() {
            tokio::time::sleep(REVALIDATE_PERIOD).await;

            let catalog = self.catalog();
            let current = Arc::downgrade(&catalog);
            if catalog.has_schemas() && !checked.ptr_eq(&current) && matches!(self.revalidate_all().await, Ok(true)) {
                checked = current;
            }
        }
    }

    /// Returns whether every shard has answered.
    async fn revalidate_all(self: &Arc<Self>) -> Result<bool, Failure> {
        let mut is_complete = true;
        let mut next = Some(Default::default());
        while let Some(start) = next {
            let selection =
                ScheduleSelection { only_unvalidated: true, start, limit: REVALIDATE_PAGE, ..Default::default() };
            let reply = self.run_survey(Query::Schedules(selection), true).await;
            let page = ScheduleList::from_response(reply.result?)?;
            is_complete &= !reply.is_stale;

            // The results of one page share their commits.
            let mut calls = JoinSet::new();
            for status in &page.schedules {
                let call = Call::Admin(AdminOperation::Catalog(self.revalidate(&status.stored).await?));
                let queue = Arc::clone(self);
                calls.spawn(async move { queue.call(call, Outcome::Unknown).await.result });
            }
            while let Some(Ok(result)) = calls.join_next().await {
                result?;
            }
            next = page.next;
        }
        Ok(is_complete)
    }

    async fn revalidate(&self, stored: &Recurring) -> Result<CatalogChange, Failure> {
        let listing = self.listing(&stored.topic).await?;
        let is_valid =
            match self.validate_against(&stored.topic, &listing, vec![stored.definition.value.clone()], false).await {
                Ok(_) => true,
                Err(failure) if failure.code == ErrorCode::SchemaRefused => false,
                Err(failure) => return Err(failure),
            };

        let validation = Validation { schema_version: listing.schema_version(), is_valid };
        let change = ScheduleChange::Validate(stored.turn.revision, validation);
        Ok(CatalogChange::Schedule { topic: listing.id, name: stored.name.clone(), change })
    }
}

/// The schedule in the response to a change, as the caller may see it.
fn shown(response: QueryResponse, caller: &Caller, catalog: &Catalog) -> Result<ScheduleStatus, Failure> {
    let QueryResponse::ScheduleSet { mut status, .. } = response else { return Err(unexpected_response()) };

    hide_messages(caller, catalog, std::slice::from_mut(&mut status));
    Ok(status)
}

/// Empties the messages that the caller may not read, and removes their ids. A stored message is never empty.
pub(crate) fn hide_messages(caller: &Caller, catalog: &Catalog, schedules: &mut [ScheduleStatus]) {
    for ScheduleStatus { stored, last_id, .. } in schedules {
        if !caller.rights.may(Action::Read, &stored.topic) || caller.check_lock(catalog, &stored.topic).is_err() {
            *last_id = None;
            let timing = stored.definition.timing.clone();
            Arc::make_mut(stored).definition = Arc::new(Definition { timing, ..Definition::default() });
        }
    }
}

fn check_occurs(timing: &Timing) -> Result<(), Failure> {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 1000;
    Calendar::new(timing.cron.as_deref(), timing.time_zone.as_deref(), timing.interval_ms)
        .and_then(|calendar| calendar.first_after(now_ms))
        .map(drop)
        .map_err(|error| invalid(error.to_string()))
}

/// Gives a cron expression the default zone, unless it has one.
pub(crate) fn with_zone(mut timing: Timing) -> Timing {
    if timing.cron.is_some() {
        timing.time_zone.get_or_insert_with(|| DEFAULT_ZONE.to_owned());
    }
    timing
}

pub(crate) fn definition(caller: &Caller, timing: Timing, message: &Message) -> Result<Definition, Failure> {
    if message.times.delay_ms != 0 {
        return Err(invalid("a schedule's message cannot have delay_ms; schedule it for the later time"));
    }
    if message.idempotency_key.is_some() {
        return Err(invalid("a schedule's message cannot have an idempotency_key; each occurrence is published once"));
    }

    let message = message.stripped(&caller.rights).into_owned();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| invalid("headers must be UTF-8"));
    let mut headers = BTreeMap::new();
    for (name, value) in message.header_slices() {
        if headers.insert(text(name)?, text(value)?).is_some() {
            return Err(invalid(format!("the header {:?} is given twice", text(name)?)));
        }
    }

    let Message { key, value, partition, priority, times, .. } = message;
    Ok(Definition { timing, key, value, headers, partition, priority, ttl_ms: times.ttl_ms })
}

fn check_schedule_name(name: &str) -> Result<(), Failure> {
    check_name(name).map_err(|error| failure(&error.into()))
}

fn invalid(text: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::MalformedPayload, text)
}

/// Short enough that a new schema does not make a schedule of one per second miss an occurrence.
const REVALIDATE_PERIOD: Duration = Duration::from_millis(250);
const REVALIDATE_PAGE: usize = 100;
