//! Every query of an operator. `node/src/node/queries.rs` serves them.

use std::collections::BTreeSet;

use mortarmq_admin_api::{
    self as api, BalanceView, ChildrenView, ClusterView, DefaultsView, ExchangeView, GroupsView, LeaderView,
    ShardsView, StatsView, SummaryView, TopicOrder, TopicView, TraceView,
};
use mortarmq_shard::family::Key;
use mortarmq_shard::overview::Changes;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::table::{Target, table};
use crate::{
    DeadLettersView, FamilyLoad, JobAddress, JobFilter, JobPositions, JobResponse, JobSummary, MetadataView,
    MoveResponse, PeekView, QueueView, SavedValues, ScheduleList, ScheduleSelection, TopicsView,
};

table! {
    /// An operator's query. The response is based on a read index of the current epoch.
    pub enum Query;
    /// A query whose type determines that of its response.
    pub trait TypedQuery;
    /// The callers that may run this query.
    pub fn audience(&self) -> Audience;

    /// Counters of all topics, or of one.
    Stats { topic: Option<String> } -> StatsView {
        target: Target::topic_or_all(topic.as_deref()), audience: Audience::AnyGrant
    }

    /// The balance of all groups, or of one topic's groups.
    Balance { topic: Option<String> } -> BalanceView {
        target: Target::topic_or_all(topic.as_deref()), audience: Audience::AnyGrant
    }

    /// Totals over the selected topics, and one page of them.
    Summary(selection: TopicSelection) -> SummaryView {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// The view of [`Query::TaskFindings`]. Only nodes of the previous release send this.
    Findings { visible: Option<BTreeSet<TopicIncarnation>> } -> api::FindingsView {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// What needs an operator in the topics that the caller may see, or in all.
    TaskFindings { visible: Option<BTreeSet<TopicIncarnation>> } -> crate::TaskFindings {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// Some of the jobs that have waited for long for a child among the `stalls`.
    WaitingParents { visible: Option<BTreeSet<TopicIncarnation>>, stalls: Vec<crate::Stall> } -> Vec<crate::WaitingParent> {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// Some of the cancels that no node has finished. Needs apply version 6.
    OpenCancels -> Vec<crate::OpenCancel> {
        target: Target::AllShards, audience: Audience::Admins
    }

    /// Totals over the selected tasks, and the first of them in each shard.
    Tasks(selection: crate::TaskSelection) -> api::TasksView {
        target: Target::topic_or_all(selection.name.as_deref()), audience: Audience::AnyGrant
    }

    /// The live workers of the visible tasks, once for each shard in which they have one. Each says whether it serves `task`.
    Workers { visible: Option<BTreeSet<TopicIncarnation>>, task: Option<String> } -> Vec<crate::WorkerPart> {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// A page of schedules.
    Schedules(selection: ScheduleSelection) -> ScheduleList {
        target: Target::topic_or_all(selection.topic.as_deref()), audience: Audience::AnyGrant
    }

    /// Exchanges with their counters. Those that do not exist are left out.
    Exchanges { names: Vec<String> } -> Vec<ExchangeView> {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// All topics.
    Topics -> TopicsView {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// One topic with its settings and partitions.
    Topic { name: String } -> TopicView {
        target: Target::Topic(name), audience: Audience::AnyGrant
    }

    /// The groups of one topic.
    Groups { topic: String } -> GroupsView {
        target: Target::Topic(topic), audience: Audience::AnyGrant
    }

    /// The demand of one group, which need not exist. It is never stale.
    Demand { topic: String, group: String } -> api::DemandView {
        target: Target::Topic(topic), audience: Audience::AnyGrant
    }
    /// The deepest keys of a fair group, without their text.
    Keys { topic: String, group: String } -> api::KeysView {
        target: Target::Topic(topic), audience: Audience::Readers
    }
    /// The children of one topic.
    Children { topic: String } -> ChildrenView {
        target: Target::Topic(topic), audience: Audience::AnyGrant
    }

    /// At most `max` messages from the sequence `from` on, without leasing any.
    Peek { topic: String, partition: Partition, from: Seq, max: u32 } -> PeekView {
        target: Target::Topic(topic), audience: Audience::Readers
    }

    /// A peek at the dead letters of the source topic `topic`. The sequence is that in the dead-letter topic.
    DeadLetters { topic: String, partition: Partition, from: Seq, max: u32 } -> DeadLettersView {
        target: Target::Topic(topic), audience: Audience::Readers
    }

    /// The progress of a redrive or purge of the dead letters of the source topic `topic`.
    DeadLetterProgress { topic: String } -> api::DeadLetterProgress {
        target: Target::Topic(topic), audience: Audience::AnyGrant
    }

    /// The history of one message.
    Trace { topic: String, partition: Partition, seq: Seq } -> TraceView {
        target: Target::Topic(topic), audience: Audience::AnyGrant
    }

    /// The status of one job.
    Job(job: JobAddress) -> Box<JobResponse> {
        target: Target::Topic(&job.topic), audience: Audience::AnyGrant
    }

    /// The status of one job, once it has ended. A stale response comes at once, whatever the job's state.
    JobEnd(job: JobAddress) -> Box<JobResponse> {
        target: Target::Topic(&job.topic), audience: Audience::AnyGrant
    }

    /// Those of some jobs that have ended or are unknown, found without a disk read. `of` names their topic and group. With `waits`,
    /// the response comes once there is one, unless it is stale.
    EndedJobs { of: JobAddress, jobs: Vec<(Partition, Seq)>, waits: bool } -> JobPositions {
        target: Target::Topic(&of.topic), audience: Audience::AnyGrant
    }

    /// The values that a job has saved, or the one of a name. The service checks the grant for that name.
    Saved {
        job: JobAddress,
        name: Option<String>,
        /// Limits the response to the newest values that fit. A leader of 0.5.0 ignores it.
        max_bytes: Option<u64> = "Option::is_none",
        /// Continues a read that `max_bytes` has cut short.
        before: Option<u64> = "Option::is_none",
    } -> SavedValues {
        target: Target::Topic(&job.topic), audience: Audience::AnyGrant
    }

    /// A job's signal of one name, or else its unused and latest signals without their values. Needs apply version 6.
    Signals { job: JobAddress, name: Option<String> } -> crate::JobSignals {
        target: Target::Topic(&job.topic), audience: Audience::Readers
    }

    /// A page of a job's events. With `waits`, the response comes once there is one, unless it is stale. The service checks the
    /// grant. Needs apply version 6.
    Events { job: JobAddress, after: Option<crate::EventId>, waits: bool } -> crate::JobEvents {
        target: Target::Topic(&job.topic), audience: Audience::AnyGrant
    }

    /// Up to `limit` jobs of a group, from the position of `first` on. The search stops after a bounded number of steps.
    JobList { first: JobAddress, filter: JobFilter, limit: usize } -> JobPositions {
        target: Target::Topic(&first.topic), audience: Audience::AnyGrant
    }

    /// One step of a search. Needs apply version 6.
    Search(search: Box<crate::Search>) -> Box<crate::SearchStep> {
        target: Target::Topic(&search.topic),
        audience: if search.needs_read() { Audience::Readers } else { Audience::AnyGrant }
    }

    /// Those of some jobs that may have been canceled, found without a disk read. `of` names their topic and group.
    MaybeCanceled { of: JobAddress, jobs: Vec<(Partition, Seq)> } -> JobPositions {
        target: Target::Topic(&of.topic), audience: Audience::AnyGrant
    }

    /// The states of consecutive jobs. Their number is capped as in a peek.
    Jobs { first: JobAddress, count: u32 } -> Vec<JobSummary> {
        target: Target::Topic(&first.topic), audience: Audience::AnyGrant
    }

    /// The cluster's default settings.
    Defaults -> DefaultsView {
        target: Target::Cluster, audience: Audience::Admins
    }

    /// The current leader. Any node that knows it responds; a follower reports the last leader that it heard from.
    Leader -> LeaderView {
        target: Target::Cluster, audience: Audience::AnyGrant
    }

    /// The nodes of the cluster and their status.
    Nodes as "Members" -> ClusterView {
        target: Target::Cluster, audience: Audience::AnyGrant
    }

    /// A topic's queue with its profile, counts and move tasks.
    Queue { topic: String } -> QueueView {
        target: Target::Topic(topic), audience: Audience::AnyGrant
    }

    /// Topics as a pipeline looks them up: those with these names, or all if there are none.
    Metadata { names: Vec<String> } -> MetadataView {
        target: Target::AllShards, audience: Audience::Admins
    }

    /// The shards, their replicas and the moves between them.
    Shards -> ShardsView {
        target: Target::AllShards, audience: Audience::AnyGrant
    }

    /// The changes of a shard's overview, for a node that mirrors it.
    Overview {
        /// The version that the node has; 0 for none.
        since: u64,
        /// Whether to respond only once there is a later version.
        waits: bool,
    } -> Box<Changes> {
        target: Target::Cluster, audience: Audience::Admins
    }

    /// The size of a family, for a host that is about to tie it.
    FamilySize(key: Key) -> MoveResponse {
        target: Target::Cluster, audience: Audience::Admins
    }

    /// The ties that may lead to another shard, for the controller.
    LooseTies -> MoveResponse {
        target: Target::Cluster, audience: Audience::Admins
    }

    /// The size and traffic of every family.
    Loads -> Vec<FamilyLoad> {
        target: Target::AllShards, audience: Audience::Admins
    }

    /// The names of the other topics with which a topic shares unsettled parents and their children. Needs apply version 6.
    Relatives(topic: String) -> Vec<String> {
        target: Target::Topic(topic), audience: Audience::Admins
    }

    /// The names of the topics in the family of one topic.
    Family(topic: String) -> Vec<String> {
        target: Target::Topic(topic), audience: Audience::AnyGrant
    }
}

/// The callers that may run a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Those with any grant on the query's topic. A query without a topic is open to all, and the service filters its response.
    AnyGrant,
    /// Those who may read the query's topic.
    Readers,
    /// Those with the `admin` grant.
    Admins,
}

/// The topics that a summary covers, and the page that it lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicSelection {
    /// The topics that the caller may see; `None` for all.
    pub visible: Option<BTreeSet<TopicIncarnation>>,
    /// Text that a name must contain, in any case.
    pub search: String,
    /// The order of the list.
    pub order: TopicOrder,
    /// The number of topics before the page.
    pub offset: usize,
    /// The most topics on the page.
    pub limit: usize,
}
