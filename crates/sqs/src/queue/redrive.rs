//! Redrive policies: where a queue's dead letters go, and which queues a dead-letter queue accepts them from.

use mortarmq_service::Caller;
use mortarmq_shard::Catalog;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::changes::TEXT_BYTES_MAX;
use crate::api::Api;
use crate::error::Error;
use crate::names::{in_arn, is_fifo, is_queue};
use crate::text::quoted;

/// The attribute `RedrivePolicy`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RedrivePolicy {
    /// The name of the dead-letter queue.
    pub(crate) target: String,
    pub(crate) max_receive_count: u64,
}

/// The attribute `RedriveAllowPolicy`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct AllowPolicy {
    redrive_permission: Permission,
    #[serde(default)]
    source_queue_arns: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Permission {
    AllowAll,
    DenyAll,
    ByQueue,
}

impl RedrivePolicy {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let invalid = || {
            Error::invalid(format!(
                "RedrivePolicy must be a JSON object with deadLetterTargetArn and an optional maxReceiveCount from 1 to {COUNT_MAX}"
            ))
        };
        if text.len() > TEXT_BYTES_MAX {
            return Err(invalid());
        }

        let mut policy: Map<String, Value> = serde_json::from_str(text).map_err(|_| invalid())?;
        let target = policy.remove("deadLetterTargetArn").unwrap_or_default();
        let count = policy.remove("maxReceiveCount").unwrap_or_else(|| COUNT_DEFAULT.into());
        if !policy.is_empty() {
            return Err(invalid());
        }

        let count = count.as_u64().or_else(|| count.as_str()?.parse().ok());
        Ok(Self {
            target: in_arn(target.as_str().ok_or_else(invalid)?)?.to_owned(),
            max_receive_count: count.filter(|count| (1..=COUNT_MAX).contains(count)).ok_or_else(invalid)?,
        })
    }

    pub(crate) fn to_json(&self, api: &Api) -> String {
        json!({"deadLetterTargetArn": api.arn(&self.target), "maxReceiveCount": self.max_receive_count}).to_string()
    }

    /// Checks that the caller may give `source` this policy.
    pub(crate) fn check(&self, caller: &Caller, catalog: &Catalog, source: &str) -> Result<(), Error> {
        let target = self.target.as_str();
        caller.require_move(source, target)?;
        let reason = match catalog.topic(target).filter(|_| is_queue(target)) {
            None => "does not exist",
            Some(_) if target == source => "is the queue itself",
            Some(_) if is_fifo(target) != is_fifo(source) => "must be a FIFO queue exactly if its source is one",
            Some(listing) => match listing.profile.allowed_sources() {
                Some(names) if !names.iter().any(|name| name == source) => {
                    "excludes this queue in its RedriveAllowPolicy"
                }
                Some(_) | None => return Ok(()),
            },
        };
        Err(Error::invalid(format!("invalid RedrivePolicy: the dead-letter queue {} {reason}", quoted(target))))
    }
}

impl AllowPolicy {
    pub(crate) const EXPECTED: &str =
        "a JSON object whose redrivePermission is allowAll, denyAll, or byQueue with 1 to 10 sourceQueueArns";

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let policy: Self = serde_json::from_str(text).ok().filter(|_| text.trim_start().starts_with('{'))?;
        let counts = match policy.redrive_permission {
            Permission::AllowAll | Permission::DenyAll => 0..=0,
            Permission::ByQueue => 1..=SOURCES_MAX,
        };
        let arns = &policy.source_queue_arns;
        (counts.contains(&arns.len()) && arns.iter().all(|arn| in_arn(arn).is_ok())).then_some(policy)
    }
}

const COUNT_DEFAULT: u64 = 10;
const COUNT_MAX: u64 = 1000;
const SOURCES_MAX: usize = 10;
