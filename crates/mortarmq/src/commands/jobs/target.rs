//! The jobs that a command names, by their ids or by a position, and the requests about them.

use std::collections::BTreeMap;
use std::time::Duration;

use mortarmq_admin_api::{
    Committed, JobChanged, JobChanges, JobState, JobView, Message, MessageId, MessageLocation, MessagePage,
};
use mortarmq_wire::{ErrorCode, Subcode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::errors::Failure;
use crate::output::RowArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The job's id or SQS MessageId; or else its topic, partition and sequence, as printed by `pub`
    #[arg(value_name = "ID | TOPIC PARTITION SEQ", required = true)]
    words: Vec<String>,
    /// Offset instead of SEQ, as returned over HTTP; it is SEQ minus 1
    #[arg(long, value_name = "N")]
    offset: Option<u64>,
    /// Consumer group; without it, the topic's only group or `default`
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
    #[command(flatten)]
    pub(super) rows: RowArgs,
}

/// The arguments of a command that takes one job, only by its id.
#[derive(Debug, clap::Args)]
pub(super) struct IdArgs {
    /// The job's id
    id: String,
    /// Consumer group; without it, the topic's only group or `default`
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl IdArgs {
    pub(super) fn target(&self) -> Result<Target<'_>, Failure> {
        let group = self.group.as_deref().unwrap_or_default();
        Ok(Target {
            admin: Admin::new(&self.admin)?,
            path: vec!["jobs".to_owned(), self.id.clone()],
            topic: None,
            group,
        })
    }
}

/// The last segment of a change's route, and its body.
pub(super) struct Change {
    pub(super) verb: &'static str,
    pub(super) body: Value,
    /// The states of the jobs that it can change.
    pub(super) states: &'static [&'static str],
}

impl Change {
    /// Whether a conflict shows that the change is made. A repeated cancel or purge succeeds, because the first response may have been lost.
    pub(super) fn is_done(&self, job: &JobView) -> bool {
        (self.verb == "cancel" && job.state == JobState::Canceled) || (self.verb == "purge" && job.purged)
    }

    /// Changes many jobs, and returns one result for each.
    pub(super) fn send(&self, admin: &Admin, ids: &[String], group: &str) -> Result<Vec<JobChanged>, Failure> {
        let mut body = self.body.clone();
        body["ids"] = ids.into();

        let route = Route { path: &["v1", "jobs", self.verb], query: &[("group", group)] };
        Ok(admin.send::<JobChanges>(route, Method::Post(&body.to_string()))?.results)
    }
}

/// One job.
pub(super) struct Target<'a> {
    admin: Admin,
    path: Vec<String>,
    /// The topic, if the path names it.
    topic: Option<String>,
    group: &'a str,
}

impl<'a> Target<'a> {
    pub(super) fn new(args: &'a Args) -> Result<Self, Failure> {
        let position = args.position()?;
        let admin = Admin::new(&args.admin)?;
        let group = args.group.as_deref().unwrap_or_default();

        let Some(MessageLocation { topic, partition, sequence }) = position else {
            return Ok(Self { admin, path: vec!["jobs".to_owned(), args.words[0].clone()], topic: None, group });
        };
        let path = ["topics", &topic, "jobs", &partition.to_string(), &(sequence - 1).to_string()].map(str::to_owned);
        Ok(Self { admin, path: path.into(), topic: Some(topic), group })
    }

    /// The job's status, as soon as it has ended or else after `wait`.
    pub(super) fn status<T: DeserializeOwned>(&self, wait: Duration) -> Result<T, Failure> {
        let wait_text = format!("{}ms", wait.as_millis());
        let query = [("group", self.group), ("wait", wait_text.as_str())];
        let route = Route { path: &self.path(None), query: &query[..if wait.is_zero() { 1 } else { 2 }] };

        match &self.topic {
            Some(topic) => self.admin.get_of_topic(topic, route),
            None => self.admin.get(route),
        }
        .map_err(with_group_remedy)
    }

    /// Sends a request to a route below the job's own.
    pub(super) fn send<T: DeserializeOwned>(&self, route: Route<'_>, method: Method<'_>) -> Result<T, Failure> {
        let path = &[&self.path(None), route.path].concat();
        let query = &[&[("group", self.group)], route.query].concat();
        self.admin.send(Route { path, query }, method).map_err(with_group_remedy)
    }

    /// The job's saved value with this name, unless it has none, or the caller may not read it.
    pub(super) fn saved<T: DeserializeOwned>(&self, job: &JobView, name: &str) -> Option<T> {
        #[derive(Deserialize)]
        struct Saved<T> {
            values: BTreeMap<String, T>,
        }

        let path = &["v1", "jobs", job.id.as_ref()?, "saved"];
        let query = &[("group", job.group.as_str()), ("name", name)];
        self.admin.get::<Saved<T>>(Route { path, query }).ok()?.values.remove(name)
    }

    /// Those of these other jobs that have not ended. It leaves out the ones whose status cannot be read.
    pub(super) fn unfinished(&self, ids: &[String]) -> Vec<JobView> {
        let route = Route { path: &["v1", "jobs", "status"], query: &[] };
        let read = |ids| self.admin.send::<JobChanges>(route, Method::Post(&json!({"ids": ids}).to_string())).ok();

        let results = ids.chunks(IDS_MAX).filter_map(read).flat_map(|page| page.results);
        results.filter_map(|result| result.job).filter(|job| !job.has_ended()).collect()
    }

    /// The job's message, unless it is trimmed, or the caller may not read it.
    pub(super) fn message(&self, job: &JobView) -> Option<Message> {
        let partition = job.partition.to_string();
        let query = &[("partition", partition.as_str()), ("from", &job.sequence.to_string()), ("max", "1")];
        let mut page: MessagePage =
            self.admin.get(Route { path: &["v1", "topics", &job.topic, "peek"], query }).ok()?;
        page.messages.pop().filter(|message| message.id == job.id && !message.past_retention)
    }

    pub(super) fn change(&self, change: &Change) -> Result<Committed<JobView>, Failure> {
        let route = Route { path: &self.path(Some(change.verb)), query: &[("group", self.group)] };
        let result = match &self.topic {
            Some(topic) => self.admin.post_of_topic(topic, route, &change.body),
            None => self.admin.send(route, Method::Post(&change.body.to_string())),
        };

        match result.map_err(with_group_remedy) {
            Err(conflict) if conflict.code() == Some(ErrorCode::JobConflict) => {
                let status = self.status::<Committed<JobView>>(Duration::ZERO);
                status.ok().filter(|status| change.is_done(&status.view)).ok_or(conflict)
            }
            result => result,
        }
    }

    fn path(&self, verb: Option<&'static str>) -> Vec<&str> {
        ["v1"].into_iter().chain(self.path.iter().map(String::as_str)).chain(verb).collect()
    }
}

impl Args {
    pub(super) const fn is_given(&self) -> bool {
        !self.words.is_empty()
    }

    pub(super) const fn has_options(&self) -> bool {
        self.offset.is_some() || self.group.is_some()
    }

    /// The position that the arguments give; `None` for one id.
    fn position(&self) -> Result<Option<MessageLocation>, Failure> {
        let invalid = |what: &str| Failure::arguments(what, "name a job by its id, or as TOPIC PARTITION SEQ");
        let (topic, partition, sequence) = match (&self.words[..], self.offset) {
            ([id], None) if MessageId::parse(id).is_some() => return Ok(None),
            ([text], None) => {
                return Err(invalid(&format!("{text:?} is not a job id or an SQS MessageId from MortarMQ")));
            }
            ([topic, partition], Some(offset)) => (topic, partition, offset.saturating_add(1)),
            ([topic, partition, sequence], None) => match sequence.parse() {
                Ok(sequence @ 1..) => (topic, partition, sequence),
                _ => {
                    return Err(invalid(
                        "SEQ must be a number from 1; pass an offset, which counts from 0, as --offset N",
                    ));
                }
            },
            _ => return Err(invalid("expected one id, TOPIC PARTITION SEQ, or TOPIC PARTITION --offset N")),
        };

        let partition = partition.parse().map_err(|_| invalid("PARTITION must be a number"))?;
        Ok(Some(MessageLocation { topic: topic.clone(), partition, sequence }))
    }
}

/// Changes the jobs if the arguments are several ids, and returns one result for each.
pub(super) fn change_many(args: &Args, change: &Change) -> Result<Option<Vec<JobChanged>>, Failure> {
    // A topic can have a name that looks like an id, but a partition cannot.
    let is_many = args.offset.is_none() && args.words.get(1).is_some_and(|second| MessageId::parse(second).is_some());
    if !is_many {
        return Ok(None);
    }

    change.send(&Admin::new(&args.admin)?, &args.words, args.group.as_deref().unwrap_or_default()).map(Some)
}

fn with_group_remedy(failure: Failure) -> Failure {
    if failure.subcode() == Some(Subcode::GroupRequired) {
        return failure.with_remedy("run the command with --group NAME for each group".to_owned());
    }
    failure
}

/// The most ids in one request.
const IDS_MAX: usize = 1000;
