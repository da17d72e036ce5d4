//! Acks, nacks and extends leases over HTTP, and records every attempt.

use mortarmq_history::{Extend, Nack, NackTo, Outcome, Record, Settle};
use serde::Deserialize;
use serde_json::Value;

use super::Operation;
use super::client::{HttpClient, Request, Response};
use crate::workload::Result;
use crate::workload::mix::LEASE_MS;

/// A delivery that a consumer holds.
pub(super) struct Lease {
    pub(super) group: &'static str,
    pub(super) msg: String,
    pub(super) delivery_id: u64,
    pub(super) handle: String,
    /// Until this time on the history's clock, only a settle can end the lease.
    pub(super) live_until: u64,
}

/// The change that a consumer makes to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Ack,
    Nack,
    Release,
    DeadLetter,
    /// Without a duration, the group's applies.
    Extend {
        lease_ms: Option<u64>,
    },
}

#[derive(Deserialize)]
struct Results {
    results: Vec<Value>,
}

/// Applies `action` to leases of one group, with a batch request if there are several. Retries through the other nodes
/// until each handle gets 204 or 410.
///
/// # Errors
/// A response that the API does not allow, such as 410 for a live lease.
pub(super) async fn settle(client: &mut HttpClient, leases: &[Lease], action: Action) -> Result {
    let mut open: Vec<&Lease> = leases.iter().collect();
    let mut may_be_settled = false;
    loop {
        let responses = per_handle(client.send(&request(&open, action)).await, open.len())?;
        let operation = if open.len() > 1 { Operation::BatchAck } else { action.operation() };
        let mut retries = Vec::new();
        let was_unknown = may_be_settled;
        for (lease, response) in open.into_iter().zip(&responses) {
            let is_gone = response.status == Some(410);
            let outcome = if is_gone { Outcome::Refused } else { response.outcome(&[204])? };
            if outcome == Outcome::Ok && is_retried_by_node(response) {
                record(client, lease, action, response, Outcome::Unknown)?;
            }
            record(client, lease, action, response, outcome)?;
            may_be_settled |= outcome == Outcome::Unknown;

            let is_repeat = is_gone && was_unknown && may_be_repeat(action, response);
            if action == Action::Ack && (outcome == Outcome::Ok || is_repeat) {
                client.http.tally.record_ack(&client.http.workload.path(lease.group), &lease.msg);
            }
            if outcome == Outcome::Ok {
                client.http.succeeded(operation);
            } else if !is_gone {
                retries.push(lease);
            } else if response.ret < lease.live_until && !is_repeat {
                return Err(format!("P5: the lease of {} was still live, but {response}", lease.msg).into());
            }
        }
        if retries.is_empty() {
            return Ok(());
        }
        open = retries;
        client.fail_over().await;
    }
}

impl Action {
    const fn operation(self) -> Operation {
        match self {
            Self::Ack => Operation::Ack,
            Self::Nack => Operation::Nack,
            Self::Release => Operation::Release,
            Self::DeadLetter => Operation::DeadLetter,
            Self::Extend { .. } => Operation::Extend,
        }
    }
}

fn request(leases: &[&Lease], action: Action) -> Request {
    let query = match action {
        Action::Ack => String::new(),
        Action::Nack => "&extend=0".to_owned(),
        Action::Release => "&settle=release".to_owned(),
        Action::DeadLetter => "&settle=dead&reason=unusable".to_owned(),
        Action::Extend { lease_ms: None } => "&extend=true".to_owned(),
        Action::Extend { lease_ms: Some(lease_ms) } => format!("&extend=true&lease_ms={lease_ms}"),
    };
    let target = format!("ack?group={}{query}", leases[0].group);
    if let [lease] = leases {
        return Request::post(format!("{target}&receipt_handle={}", lease.handle), Vec::new());
    }
    let handles: Vec<&str> = leases.iter().map(|lease| lease.handle.as_str()).collect();
    Request::post(target, serde_json::json!({"receipt_handles": handles}).to_string().into_bytes())
}

/// Whether the node may have sent the settle to a leader twice. The response then has the position of the second
/// attempt, although the first may have taken effect.
fn is_retried_by_node(response: &Response) -> bool {
    response.header("mortar-deduplicated") == Ok(true)
}

/// Whether a 410 can be the result of an earlier attempt of the same action.
fn may_be_repeat(action: Action, response: &Response) -> bool {
    match action {
        Action::Ack => response.json::<Value>().is_ok_and(|body| body["acked"] == true),
        Action::Nack | Action::Release | Action::DeadLetter => true,
        Action::Extend { .. } => false,
    }
}

/// Returns one response per handle: its result in a batch, or else the response to the whole request.
fn per_handle(response: Response, handles: usize) -> Result<Vec<Response>, String> {
    if handles == 1 || response.outcome(&[200])? != Outcome::Ok {
        return Ok(vec![response; handles]);
    }
    let Results { results } = response.json()?;
    if results.len() != handles {
        return Err(format!("expected {handles} results, but {response}"));
    }
    Ok(results.iter().map(|result| response.with_result(result)).collect())
}

fn record(
    client: &HttpClient,
    lease: &Lease,
    action: Action,
    response: &Response,
    outcome: Outcome,
) -> Result<(), String> {
    let (commit, epoch) = (outcome == Outcome::Ok).then(|| response.position()).transpose()?.unzip();
    let settle = Settle {
        client: Some(client.name.as_str().into()),
        path: client.http.workload.path(lease.group).into(),
        msg: lease.msg.as_str().into(),
        delivery_id: Some(lease.delivery_id),
        call: response.call,
        ret: (outcome != Outcome::Unknown).then_some(response.ret),
        outcome,
        commit,
        epoch,
        txn: None,
        visibility: None,
    };
    client.http.history.record(&match action {
        Action::Ack => Record::Ack(settle),
        Action::Nack => Record::Nack(Nack { settle, to: NackTo::Retry }),
        Action::Release => Record::Nack(Nack { settle, to: NackTo::Release }),
        Action::DeadLetter => Record::Nack(Nack { settle, to: NackTo::Dead }),
        Action::Extend { lease_ms } => Record::Extend(Extend { settle, lease_ms: lease_ms.or(Some(LEASE_MS)) }),
    });
    Ok(())
}
