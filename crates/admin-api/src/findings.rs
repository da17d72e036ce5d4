//! `GET /v1/findings`: what needs an operator now. The console and `doctor` both show this list.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::WorkerName;

/// The findings, most serious first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct FindingsView {
    /// Of each kind, the 20 that affect the most messages.
    pub findings: Vec<Finding>,
    /// The number of all findings of each kind; zeros are omitted.
    pub counts: BTreeMap<FindingKind, u64>,
}

/// A state that does not pass by itself.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Finding {
    /// The kind.
    pub kind: FindingKind,
    /// What is wrong, without the names of the topic and group.
    pub detail: String,
    /// What to do, with a command.
    pub remedy: String,
    /// The number of affected messages.
    pub messages: u64,
    /// For how many seconds it has lasted at least.
    pub age_s: u64,
    /// The topic. For dead letters, that of which they were messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The shard that lacks replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The partition of an old lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// The sequence of its message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// Its holder's member id, unless that polls for its messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// Its holder, if that uses HTTP, SQS or AMQP. Only admins and the topic's owner see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerName>,
    /// Whether it is about the jobs of a task; omitted if it is not, or without the parameter `tasks`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_task: bool,
    /// The job with the old lease, the stuck parent, or the job of a failing task that last had `error`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
    /// The commonest error of a failing task. It needs the `consume` grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The task of the child for which a stuck parent waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child_topic: Option<String>,
    /// The id of the child for which a stuck parent waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child_id: Option<String>,
}

/// The kinds of findings, most serious first. A later release may add kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, strum::Display, ToSchema)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum FindingKind {
    /// A shard has fewer working copies than it should.
    MissingReplicas,
    /// A fault, or a limit that no healthy group reaches, has stopped a partition.
    Blocked,
    /// A queue refuses messages, and its consumers do not make room.
    Full,
    /// Most of the recent jobs of a task fail.
    FailingTask,
    /// A worker holds a job for much longer than the group's jobs take.
    OldLease,
    /// Messages are ready, and nobody consumes them.
    NoConsumer,
    /// A job waits for a child that will not end without an operator.
    StuckParent,
    /// Requests need two topics in one shard, and neither could move.
    FailedMove,
    /// The schedule of a task adds jobs, and no worker declares the task.
    OrphanSchedule,
    /// Dead letters stay.
    DeadLetters,
    /// A group is paused.
    Paused,
    /// A kind of a later release. No broker sends this name.
    #[serde(other)]
    Unknown,
}

impl Finding {
    /// A finding about nothing in particular.
    #[must_use]
    pub const fn new(kind: FindingKind, detail: String, remedy: String) -> Self {
        Self {
            kind,
            detail,
            remedy,
            messages: 0,
            age_s: 0,
            topic: None,
            group: None,
            shard: None,
            partition: None,
            sequence: None,
            member: None,
            worker: None,
            is_task: false,
            job_id: None,
            error: None,
            child_topic: None,
            child_id: None,
        }
    }
}

impl FindingsView {
    /// Counts these findings, and keeps the most serious.
    #[must_use]
    pub fn of(findings: Vec<Finding>) -> Self {
        let mut counts = BTreeMap::new();
        for finding in &findings {
            *counts.entry(finding.kind).or_default() += 1;
        }

        let mut view = Self::default();
        view.add(Self { findings, counts });
        view
    }

    /// Adds other findings.
    pub fn add(&mut self, more: Self) {
        for (kind, count) in more.counts {
            *self.counts.entry(kind).or_default() += count;
        }

        self.findings.extend(more.findings);
        self.findings.sort_by_key(|finding| (finding.kind, Reverse(finding.messages)));
        let kinds = self.findings.chunk_by(|one, next| one.kind == next.kind);
        self.findings = kinds.flat_map(|kind| kind.iter().take(LISTED_MAX)).cloned().collect();
    }
}

const LISTED_MAX: usize = 20;
