//! `POST /v1/work`: a worker settles and renews the leases of several topics, and asks for its next jobs.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use mortarmq_admin_api::ErrorBody;
use mortarmq_calls::{Failure, Settlement};
use mortarmq_service::{LeaseChange, Offer, OfferedTopic, Postponed, Work, WorkDone};
use mortarmq_shard::SettleKind;
use mortarmq_shard::ledger::{TEXT_BYTES_MAX, longest_start};
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::settings::{AGE_MAX_MS, LEASE_MAX_MS, LEASE_MIN_MS};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::ack::outcome_of;
use super::ack_body::{Until, ack_with, ack_without_result, wake_of};
use super::handle;
use super::leased::{self, MESSAGES_MAX, PAYLOAD_BYTES_MAX, to_line};
use super::worker::identify_worker;
use crate::body::{self, Bounded, RawBody};
use crate::cross_site::names_its_client;
use crate::intake::Context;
use crate::parameters::Headers;
use crate::payload::{Encoding, Message};
use crate::refusal::Refusal;
use crate::response::{RouteResult, json};
use crate::wait::Wait;

/// The leases to change, and the jobs to ask for.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct WorkRequest<'a> {
    /// The consumer group in every topic; `default` if absent.
    group: Option<String>,
    /// Unless this is false, a dead-letter topic is read through its group `on_dead` instead.
    on_dead: Option<bool>,
    /// The leases, of any topics.
    #[serde(borrow)]
    #[schema(value_type = Option<Vec<WorkItem>>, max_items = 100)]
    settle: Option<Bounded<WorkItem<'a>, 100>>,
    #[serde(borrow)]
    receive: Option<WorkTerms<'a>>,
}

/// An action on one lease.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct WorkItem<'a> {
    topic: String,
    receipt_handle: String,
    action: LeaseAction,
    /// For `ack`: any JSON value of up to 1 MiB.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    result: Option<&'a RawValue>,
    /// For `ack`: why the job has no result, although it should.
    result_error: Option<String>,
    /// For `nack` and `dead`: the error text, of which 4096 bytes are kept.
    reason: Option<String>,
    /// For `postpone`, which needs it, and for `nack`.
    delay_ms: Option<u64>,
    /// For `extend`: the new duration, if not the group's.
    lease_ms: Option<u64>,
    /// For `postpone`: first pauses the group for `delay_ms`, which must then be at most 24 hours.
    #[serde(default)]
    pause: bool,
    /// For `postpone`: in a fair group, also pauses the job's key for `delay_ms`, with the same limit.
    #[serde(default)]
    pause_key: bool,
    /// For `postpone`: ends the delay once all these jobs have ended or are unknown.
    #[schema(value_type = Option<Vec<String>>, min_items = 1, max_items = 1000)]
    until: Option<Until>,
    /// For `postpone`: ends the delay at the job's next signal, or at once if one has come during this lease.
    #[serde(default)]
    on_signal: bool,
}

/// The same actions as those of an ack.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum LeaseAction {
    Ack,
    Nack,
    Release,
    Postpone,
    Dead,
    Extend,
}

/// The jobs that a worker asks for.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct WorkTerms<'a> {
    #[serde(borrow)]
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 10000)]
    topics: Bounded<Name<'a>, 10_000>,
    /// The worker's free slots.
    #[schema(minimum = 1, maximum = 100)]
    max: u32,
    /// The duration of the leases, if not that of their group.
    #[schema(minimum = 1000, maximum = 43_200_000)]
    lease_ms: Option<u32>,
    /// How long to wait for a job. A request that also changes leases cannot wait.
    #[serde(default)]
    wait_ms: u64,
    /// The number of jobs that the worker holds, by topic. Topics with fewer go first.
    #[serde(default)]
    running: BTreeMap<String, u32>,
    /// By topic, how many jobs beyond `max` may wait in the worker for a slot. A group that this could harm gives none.
    #[serde(default)]
    ahead: BTreeMap<String, u32>,
    /// `base64` returns every payload in Base64.
    payload_encoding: Option<String>,
}

/// A topic's name. It borrows from the body, because a busy worker sends all of them in every request.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// The results of a worker's request.
#[derive(Serialize, ToSchema)]
struct WorkResponse<'a> {
    /// One for each item of `settle`.
    results: &'a [WorkResult],
    /// The leased jobs, which are all of one topic.
    messages: Vec<Message<'a>>,
    /// A setting of their group that they would defeat if they waited in the worker, such as `rate_limit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<&'a str>,
    /// The topics of `receive` that could not be served.
    errors: &'a [TopicError<'a>],
}

/// The response that an ack with only this handle would get, except that a canceled job can still be extended.
#[derive(Serialize, ToSchema)]
struct WorkResult {
    status: u16,
    #[serde(flatten)]
    error: Option<ErrorBody>,
    /// Set if the job was canceled during this lease. The worker should stop it, and then release it.
    #[serde(skip_serializing_if = "Option::is_none")]
    canceled: Option<bool>,
}

/// The response that a request about only this topic would get.
#[derive(Serialize, ToSchema)]
pub(in crate::routes) struct TopicError<'a> {
    topic: &'a str,
    status: u16,
    #[serde(flatten)]
    error: ErrorBody,
}

/// Settle, renew and receive for many topics
///
/// The jobs of a response are all of one topic: the one of which the worker holds the fewest, and among equals the one whose turn it is.
#[utoipa::path(post, path = "/v1/work", tag = "queue",
    params(("X-Narad-Client" = String, Header, description = "Names the worker, as `PRODUCT INSTANCE`.")),
    request_body = WorkRequest,
    responses((status = 200, description = "The results, and any jobs.", body = WorkResponse)),
)]
pub(crate) async fn work(node: Context, body: RawBody, Headers(headers): Headers) -> RouteResult {
    if !names_its_client(&headers) {
        return Err(Refusal::parameter("a worker needs a non-empty X-Narad-Client header"));
    }
    let WorkRequest { group, on_dead, settle, receive } = body::parse(body.bytes()?)?;
    let items = settle.map(|items| items.0).unwrap_or_default();
    let group = group.as_deref().unwrap_or(QUEUE_GROUP);

    let topics = receive.as_ref().map(|terms| terms.check(!items.is_empty())).transpose()?;
    let encoding =
        Encoding::parse("payload_encoding", receive.as_ref().and_then(|terms| terms.payload_encoding.as_deref()))?;
    let wait = Wait::capped(&node, receive.as_ref().map_or(0, |terms| terms.wait_ms));
    let worker = identify_worker("http", &node.caller, &headers, node.port);
    let offer = receive.as_ref().zip(topics.as_deref()).map(|(terms, topics)| Offer {
        topics,
        max_messages: terms.max,
        max_bytes: PAYLOAD_BYTES_MAX,
        lease_ms: terms.lease_ms,
        wait_ms: wait.ms,
    });
    if offer.is_none() && items.is_empty() {
        return Err(Refusal::parameter("nothing to do: send settle, receive or both"));
    }

    let mut parsed: Vec<_> = items.iter().map(WorkItem::to_change).collect();
    for (item, result) in items.iter().zip(&mut parsed) {
        if let Some(wake) = wake_of(item.until.as_ref(), item.on_signal)
            && let (Some(delay_ms), Ok(change)) = (item.delay_ms, &mut *result)
        {
            match Box::pin(node.queue().wait_for(&node.caller, change.topic, delay_ms, wake)).await {
                Ok(kind) => change.kind = kind,
                Err(failure) => *result = Err(failure.into()),
            }
        }
    }
    let changes: Vec<_> = parsed.iter().flatten().cloned().collect();
    let work = Work { group, is_one_group: on_dead == Some(false), changes: &changes, offer, worker: &worker };
    let WorkDone { settlements, jobs, errors } = Box::pin(node.queue().work(&node.caller, work)).await?;

    let mut settlements = settlements.into_iter();
    let result_of = |(item, change): (&WorkItem<'_>, Result<LeaseChange<'_>, Refusal>)| match change {
        Ok(LeaseChange { topic, receipt, kind, .. }) => {
            let (result, group) = (settlements.next().expect("each change has a result"), work.group_in(topic));
            if let (Some(Until(ids)), Ok(settlement)) = (&item.until, &result) {
                node.api.queue.wake_after(
                    &node.caller,
                    Postponed { topic, group, receipt, kind: &kind },
                    *settlement,
                    ids,
                );
            }
            WorkResult::new(result, &kind, group)
        }
        Err(refusal) => WorkResult::refused(refusal),
    };
    let results = &items.iter().zip(parsed).map(result_of).collect::<Vec<_>>();
    let errors = &errors.into_iter().map(TopicError::new).collect::<Vec<_>>();

    Ok(wait.report(match jobs {
        None => json(&WorkResponse { results, messages: Vec::new(), limit: None, errors })?,
        Some((topic, mut jobs)) => {
            let limit = jobs.received.limit.take();
            leased::respond(&node, topic, jobs, encoding, |messages, line| {
                to_line(&WorkResponse { results, messages, limit: limit.as_deref(), errors }, line)
            })
        }
    }))
}

impl WorkTerms<'_> {
    /// Checks the terms, and returns each topic once.
    fn check(&self, has_changes: bool) -> Result<Vec<OfferedTopic<'_>>, Refusal> {
        let names: BTreeSet<&str> = self.topics.0.iter().map(|name| &*name.0).collect();
        if names.is_empty() {
            return Err(Refusal::parameter("topics required: send 1 to 10000"));
        }
        if !(1..=MESSAGES_MAX).contains(&u64::from(self.max)) {
            return Err(Refusal::parameter(format!("max must be from 1 to {MESSAGES_MAX}")));
        }
        if self.lease_ms.is_some_and(|lease_ms| !(LEASE_MIN_MS..=LEASE_MAX_MS).contains(&lease_ms.into())) {
            return Err(Refusal::parameter("lease_ms must be from 1 second to 12 hours"));
        }
        if has_changes && self.wait_ms > 0 {
            return Err(Refusal::parameter("a request that settles cannot wait: omit wait_ms, or send two requests"));
        }

        let room = u32::try_from(MESSAGES_MAX).expect("it is small") - self.max;
        let offer = |name| {
            let count = |counts: &BTreeMap<String, u32>| counts.get(name).copied().unwrap_or(0);
            OfferedTopic { name, running: count(&self.running), ahead: count(&self.ahead).min(room) }
        };
        Ok(names.into_iter().map(offer).collect())
    }
}

impl WorkItem<'_> {
    /// A field that the action would ignore is an error, because it suggests a mistake.
    fn to_change(&self) -> Result<LeaseChange<'_>, Refusal> {
        use LeaseAction::{Ack, Dead, Extend, Nack, Postpone, Release};

        let receipt =
            handle::parse(&self.receipt_handle).ok_or_else(|| Refusal::parameter("receipt handle is malformed"))?;
        let error = || longest_start(self.reason.as_deref().unwrap_or_default(), TEXT_BYTES_MAX).to_owned();
        let narrow = |ms: u64| u32::try_from(ms).expect("the pattern bounds it");

        let kind = match (self.action, self.result, &self.result_error, &self.reason, self.delay_ms, self.lease_ms) {
            (Ack, None, None, None, None, None) => SettleKind::Ack,
            (Ack, Some(result), None, None, None, None) => ack_with(result)?,
            (Ack, None, Some(text), None, None, None) => ack_without_result(text),
            (Nack, None, None, _, delay_ms @ (None | Some(..=LEASE_MAX_MS)), None) => {
                SettleKind::Nack { delay_ms: delay_ms.map_or(0, narrow), error: error() }
            }
            (Release, None, None, None, None, None) => SettleKind::Release,
            (Postpone, None, None, None, Some(delay_ms @ ..=AGE_MAX_MS), None) => SettleKind::Postpone { delay_ms },
            (Dead, None, None, _, None, None) => SettleKind::DeadLetter { error: error() },
            (Extend, None, None, None, None, None) => SettleKind::Extend,
            (Extend, None, None, None, None, Some(ms @ 1..=LEASE_MAX_MS)) => {
                SettleKind::ExtendFor { lease_ms: narrow(ms) }
            }
            (action, ..) => return Err(Refusal::parameter(action.usage())),
        };
        if (self.until.is_some() || self.on_signal) && !matches!(kind, SettleKind::Postpone { .. }) {
            return Err(Refusal::parameter("only a postpone takes until or on_signal"));
        }
        let kind = match kind {
            kind if !self.pause_key => kind,
            _ if self.until.is_some() || self.on_signal => {
                return Err(Refusal::parameter("a postpone that pauses its key takes neither until nor on_signal"));
            }
            SettleKind::Postpone { delay_ms: delay_ms @ ..=PAUSE_MAX_MS } if !self.pause => {
                SettleKind::PostponeKey { delay_ms }
            }
            _ => {
                return Err(Refusal::parameter(
                    "only a postpone of at most 24 hours, without pause, can pause its key",
                ));
            }
        };
        let pause_ms = match kind {
            _ if !self.pause => 0,
            SettleKind::Postpone { delay_ms: delay_ms @ ..=PAUSE_MAX_MS } => delay_ms,
            _ => return Err(Refusal::parameter("only a postpone of at most 24 hours can pause its group")),
        };
        Ok(LeaseChange { topic: &self.topic, receipt, kind, pause_ms })
    }
}

impl LeaseAction {
    const fn usage(self) -> &'static str {
        match self {
            Self::Ack => "ack takes only a result or a result_error",
            Self::Nack => "nack takes only a reason, and a delay_ms of at most 12 hours",
            Self::Release => "release takes no further field",
            Self::Postpone => {
                "postpone needs a delay_ms of at most 100 years, and takes only pause, until and on_signal besides"
            }
            Self::Dead => "dead takes only a reason",
            Self::Extend => "extend takes only a lease_ms, from 1 ms to 12 hours",
        }
    }
}

impl WorkResult {
    fn new(result: Result<Settlement, Failure>, kind: &SettleKind, group: &str) -> Self {
        let canceled = (result == Ok(Settlement::Canceled)).then_some(true);
        let outcome = match (result, kind) {
            (Ok(Settlement::Canceled), SettleKind::Extend | SettleKind::ExtendFor { .. }) => Ok(()),
            (Ok(settlement), _) => outcome_of(settlement, kind, group),
            (Err(failure), _) => Err(failure.into()),
        };

        let done = Self { status: StatusCode::NO_CONTENT.as_u16(), error: None, canceled: None };
        Self { canceled, ..outcome.map_or_else(Self::refused, |()| done) }
    }

    fn refused(refusal: Refusal) -> Self {
        let (status, error) = refusal.into_parts();
        Self { status: status.as_u16(), error: Some(error), canceled: None }
    }
}

impl<'a> TopicError<'a> {
    pub(in crate::routes) fn new((topic, failure): (&'a str, Failure)) -> Self {
        let (status, error) = Refusal::from(failure).into_parts();
        Self { topic, status: status.as_u16(), error }
    }
}

/// Bounds the harm of a job that misreads the response of a server.
const PAUSE_MAX_MS: u64 = 86_400_000;
